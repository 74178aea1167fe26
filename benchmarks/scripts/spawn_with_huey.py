"""Spawns one task in the store that the first argument names."""

import sys

from huey import SqliteHuey  # type: ignore[import-not-found]

app = SqliteHuey(filename=sys.argv[1], fsync=True)


@app.task()  # type: ignore[untyped-decorator]
def plain(params: int) -> None:
    pass


plain(0)
