"""Engines of SQLAlchemy on the database of a store, for each driver that dura does not use itself."""

import asyncio
from uuid import uuid4

from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

_FOR_PGBOUNCER = {
    "asyncpg": {
        "statement_cache_size": 0,
        "prepared_statement_cache_size": 0,
        "prepared_statement_name_func": lambda: uuid4().hex,
    },
    "psycopg": {"prepare_threshold": None},
}


def engine_on(driver, path, **options):
    """A server is named only in `connect_args`, so that dura cannot rely on the URL."""
    if driver == "aiosqlite":
        return create_async_engine(f"sqlite+aiosqlite:///{path}?timeout=60", poolclass=NullPool, **options)
    from psycopg.conninfo import conninfo_to_dict

    given = conninfo_to_dict(path.partition("&schema=")[0])
    arguments = {"host": given["host"], "port": int(given.get("port", 5432)), "user": given["user"]}
    if arguments["port"] == 6432:
        arguments |= _FOR_PGBOUNCER.get(driver, {})
    create = create_engine if driver == "psycopg2" else create_async_engine
    url = f"postgresql+{driver}:///{given['dbname']}"
    return create(url, connect_args=arguments, **{"poolclass": NullPool, **options})


def in_session(engine, function):
    """Call an ordinary function with a `Session`, inside `run_sync` if the driver is async."""
    if not engine.dialect.is_async:
        with Session(engine) as session:
            return function(session)
    return in_async_session(engine, lambda session: session.run_sync(function))


def in_async_session(engine, function):
    """Await a function with an `AsyncSession`."""

    async def main():
        try:
            async with AsyncSession(engine) as session:
                return await function(session)
        finally:
            await engine.dispose()

    return asyncio.run(main())
