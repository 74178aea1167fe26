"""Builds dura's model of the newest schema once per process.

dura runs all migrations on a database in memory whenever it creates a store, and at each read of an older one.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing

from dura.store.core import schema_version
from dura.store.sqlite import versions


def cache_newest_schema() -> None:
    build = versions.newest_schema
    built: dict[object, bytes] = {}

    def copy() -> sqlite3.Connection:
        key = versions.SCRIPTS, schema_version.VERSION  # Tests of upgrades change both.
        if key not in built:
            with closing(build()) as model:
                built[key] = model.serialize()
        connection = sqlite3.connect(":memory:")
        connection.deserialize(built[key])
        return connection

    versions.newest_schema = copy
