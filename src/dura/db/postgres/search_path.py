"""Detects when the store's tables, such as `tasks`, could be mistaken for the application's.

PostgreSQL looks up a table in the schemas of `search_path`, by default `"$user", public`, and creates tables
in the first of them. It skips schemas that do not exist, or that the role may not use.

A store is "in the way" if its schema is in a role's path, unless it comes last, after another usable schema.
That causes a warning. Creating the store is only refused if it would hide an existing table.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final, NamedTuple

from dura.db.postgres.connection import ServerConnection
from dura.db.postgres.server import Server
from dura.errors import StoreError

_PATHS: Final = """
    WITH own AS (SELECT setting, source, boot_val FROM pg_settings WHERE name = 'search_path')
    SELECT rolname::text, quote_ident(rolname), quote_ident(datname), rolname = current_user
        AND source = 'client', COALESCE(
        CASE WHEN rolname = current_user THEN setting END,
        (SELECT substr(entry, length('search_path=') + 1) FROM pg_db_role_setting, unnest(setconfig) entry
         WHERE starts_with(entry, 'search_path=') AND setrole IN (0, r.oid) AND setdatabase IN (0, d.oid)
         ORDER BY setrole DESC, setdatabase DESC LIMIT 1),
        CASE WHEN source IN ('configuration file', 'command line') THEN setting ELSE boot_val END)
    FROM own, pg_roles r, pg_database d, pg_namespace n
    WHERE datname = current_database() AND nspname = ? AND has_schema_privilege(r.oid, n.oid, 'USAGE')
      AND (rolname = current_user OR rolcanlogin AND has_database_privilege(r.oid, d.oid, 'CONNECT'))
    ORDER BY rolname != current_user, rolname
"""
"""Selects the `search_path` of this session, and of every other login role that may use the schema."""

_USABLE: Final = """
    SELECT quote_ident(nspname) FROM pg_namespace n, pg_roles r
    WHERE nspname = ? AND rolname = ? AND has_schema_privilege(r.oid, n.oid, 'USAGE')
        AND NOT starts_with(nspname, 'pg_')
"""

_RELATIONS: Final = """
    SELECT nspname::text, relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE nspname = ? ORDER BY 2
"""

_NAME: Final = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')


class _Shadow(NamedTuple):
    problem: str
    remedy: str
    later: list[str]
    """The schemas that follow the store's schema in the `search_path`."""


def is_in_the_way(connection: ServerConnection, server: Server) -> bool:
    """Whether the store's schema could hide the application's tables for any role. The schema must exist."""
    return bool(_shadows(connection, server.schema))


def refusal(connection: ServerConnection, server: Server, tables: Collection[str]) -> StoreError | None:
    """Return an error if creating `tables` in the store's schema would hide existing tables, or else None.

    The schema must exist, and dura must not have changed the session's `search_path` yet.
    """
    for shadow in _shadows(connection, server.schema):
        found = [row for later in shadow.later for row in connection.execute(_RELATIONS, (later,))]
        if not (hidden := [f"{schema}.{name}" for schema, name in found if name in tables]):
            continue
        place, _, options = server.path.partition("?")
        kept = [each for each in options.split("&") if each and not each.startswith("schema=")]
        other = "&".join([*kept, f"schema={server.schema[:50]}_store"])
        return StoreError(
            f"{server.path}: no store was created, since {shadow.problem}. The store would hide "
            f"{', '.join(hidden)}. If this user may not create schemas, an administrator must create "
            "the new schema, with AUTHORIZATION for this user. Use another schema in all your "
            f"programs and commands: {place}?{other}",
            path=server.path,
        )
    return None


def notes(connection: ServerConnection, server: Server) -> tuple[str, ...]:
    """Return a warning for each role whose `search_path` lets the store hide the application's tables.

    Call this before dura changes the session's `search_path`.
    """
    return tuple(
        f"{server.path}: {shadow.problem}. {shadow.remedy}" for shadow in _shadows(connection, server.schema)
    )


def _shadows(connection: ServerConnection, schema: str) -> list[_Shadow]:
    shadows = []
    for role, role_in_sql, database, in_options, path in connection.execute(_PATHS, (schema,)).fetchall():
        written = [quoted.replace('""', '"') or bare.lower() for quoted, bare in _NAME.findall(path)]
        names = list(dict.fromkeys(role if name == "$user" else name for name in written))
        if schema not in names:
            continue
        *others, own = usable = _usable(
            connection, role, [name for name in names if name != schema] + [schema]
        )
        if others and _usable(connection, role, names) == usable:
            continue
        # Keep the store's schema in the suggested path, since it may contain tables of the application by
        # now.
        better = ",".join([*(others or ["app" if schema == "public" else "public"]), own])
        remedy = (
            f"Set `search_path={better}` in the options of the URL, or in PGOPTIONS"
            if in_options
            else f"Run `ALTER ROLE {role_in_sql} IN DATABASE {database} SET search_path = {better}`"
        )
        if not others and schema == "public":
            remedy = f"Run `CREATE SCHEMA IF NOT EXISTS app AUTHORIZATION {role_in_sql}`. {remedy}"
        shadows.append(
            _Shadow(
                f"the schema {schema!r} is in the search_path of the role {role!r} ({path}), where "
                "dura's tables, such as `tasks` and `events`, can be mistaken for the application's, "
                "and new tables can end up among them",
                f"{remedy}, and restart that role's programs.",
                names[names.index(schema) + 1 :],
            )
        )
    return shadows


def _usable(connection: ServerConnection, role: str, names: list[str]) -> list[str]:
    """Return the schemas among `names` that exist and that the role may use, quoted for SQL."""
    found = [connection.execute(_USABLE, (name, role)) for name in names]
    return [name for rows in found for (name,) in rows]
