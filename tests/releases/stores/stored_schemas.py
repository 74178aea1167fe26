"""The names of the releases' stores, and their schemas after an upgrade."""

import re
from pathlib import Path
from typing import Any

from dura import DurableEngine
from support.postgres.server import LocalServer
from support.stores.stores import Address, rows

_CATALOG = """
    WITH own AS (SELECT * FROM pg_class WHERE relnamespace = to_regnamespace(current_schema()))
    SELECT concat_ws(' ', relname, relpersistence, reloptions, pg_get_indexdef(oid), pg_get_viewdef(oid)) FROM own
    UNION ALL SELECT concat_ws(' ', table_name, column_name, data_type, collation_name, is_nullable, column_default)
        FROM information_schema.columns WHERE table_schema = current_schema()
    UNION ALL SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid IN (SELECT oid FROM own)
    UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid IN (SELECT oid FROM own)
    UNION ALL SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = to_regnamespace(current_schema())
"""


def schema_after_opening(address: Address) -> set[Any]:
    DurableEngine(address).close()
    if isinstance(address, Path):
        return set(rows(address, "SELECT name, sql FROM sqlite_master"))
    return {re.sub(r"store_\d+\.", "", text) for (text,) in rows(address, _CATALOG)}


def store_of(release: str, server: LocalServer | None) -> str:
    return f"store-{release}" if server is None else f"store-{release}-postgres"
