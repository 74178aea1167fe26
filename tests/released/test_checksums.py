"""A store never runs a script twice, so an edit would make stores of the same version differ."""

from __future__ import annotations

import pytest

from dura.store.core.schema_version import VERSION
from released import checksums

pytestmark = pytest.mark.core


def test_migrations_and_functions_change_only_with_a_new_version() -> None:
    recorded, present = checksums.recorded(), checksums.present()
    changed = [
        f"{script} (version {version})"
        for version, scripts in present.items()
        for script, checksum in scripts.items()
        if recorded.get(version, {}).get(script) != checksum
    ]
    assert not changed, (
        f"Changed: {', '.join(changed)}. Put the change into a new migration. Only if version {VERSION} has not landed yet, "
        f"record it: PYTHONPATH=src:tests .venv/bin/python -m released.record checksums {VERSION}"
    )
    assert recorded.keys() == present.keys()
