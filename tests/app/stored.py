"""Reading the store of an application beside its engine."""

from typing import Any

from dura import Dura
from support.stores.stores import rows


def stored(app: Dura, sql: str) -> list[tuple[Any, ...]]:
    """What the store of an application holds."""
    return rows(app.engine.db_path, sql)
