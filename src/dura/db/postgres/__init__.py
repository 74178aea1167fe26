"""The PostgreSQL backend.

This package and psycopg are only imported when a PostgreSQL URL is opened. Begin at `database`.
"""

from dura.errors import StoreError

try:
    import psycopg  # noqa: F401
except ImportError as error:
    raise StoreError(
        f"a store on PostgreSQL needs psycopg 3, which cannot be imported ({error}). Install dura's "
        '`postgres` extra: run pip install ".[postgres]" in a checkout of dura.'
    ) from error
