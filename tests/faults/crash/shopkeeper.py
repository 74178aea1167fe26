"""A program that keeps a store open, carries out each line of its input, and prints a line about it."""

import ctypes
import os
import shutil
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from dura import Dura, StoreError

path = Path(sys.argv[1])
app = Dura(path)
pool = ExitStack()


@app.task
def job(): ...


def spawn():
    return job.spawn().task_id


def work():
    pool.enter_context(app.workers(1))


def close():
    pool.close()
    app.engine.close()


def archive():
    with tempfile.TemporaryDirectory() as folder:
        shutil.make_archive(f"{folder}/data", "zip", path.parent)


def report():
    import apsw

    connection = apsw.Connection(str(path))
    connection.execute("SELECT count(*) FROM tasks").fetchall()
    connection.close()


def daemonize():
    """Fork as uWSGI does, without Python's hooks."""
    if ctypes.PyDLL(None).fork():
        os._exit(0)


def outlive_parent():
    """The same, but the parent closes the store after the child's first write."""
    reading, writing = os.pipe()
    if ctypes.PyDLL(None).fork():
        os.read(reading, 1)
        close()
        os._exit(0)
    app.engine.database._next_log_check = 0.0  # A real first request comes later than this.
    app.engine.set_state(namespace="server", key="is_up", value=True)
    os.write(writing, b".")


def pid():
    return os.getpid()


for line in sys.stdin:
    try:
        said = globals()[line.strip()]()
    except StoreError as error:
        said = f"refused: {error}"
    os.write(1, f"{said}\n".encode())
pool.close()
