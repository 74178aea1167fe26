"""Spawns one task in the store that the first argument names."""

import sys

from dura import Dura

app = Dura(sys.argv[1])


@app.task
def plain(params: int) -> None:
    pass


plain.spawn(0)
