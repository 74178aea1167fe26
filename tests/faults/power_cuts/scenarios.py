"""What programs do while they are recorded. The power may fail from the note "begin" on.

As a program, this calls the function that its first argument names, with the other arguments.
"""

import gzip
import os
import re
import runpy
import signal
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

from docs.support.pages import DOCS, ROOT, blocks
from dura import DurableEngine
from faults.power_cuts.shop import PATIENCE, STORE, app, buy, column, note, open_shop, run_dura, stored, trade

FIXTURES = ROOT / "tests" / "fixtures"


def creation():
    note("begin")
    buy("plain-first-0")
    open_shop()
    app.engine.close()
    buy("using-second-0")


def adoption():
    column("CREATE TABLE users AS SELECT 'ada' AS name")
    subprocess.run(["sync", "."], check=True)
    stored("users", "name = 'ada'")
    creation()


def processes():
    begin()
    wait(start(trade, "a"), start(trade, "b"))


def wal_checkpoints():
    """dura checkpoints a long log, also beside an old reader. A compaction then truncates the file."""
    begin()
    buy("plain-a-0")
    with closing(sqlite3.connect(STORE, timeout=PATIENCE)) as reader:
        for n in range(14):
            app.engine.set_state(namespace="shop", key="bulk", value=f"{n:02}" * 200_000)
            app.engine.set_state(namespace="shop", key=f"bulk{n}", value=n)
            stored("state", f"key = 'bulk{n}'")
            if n == 2:
                reader.executescript("BEGIN; SELECT count(*) FROM state")
            elif n == 11:
                reader.rollback()
            time.sleep(0.03)  # dura looks at the log's length every 20 ms.
    app.engine.delete_state(namespace="shop", key="bulk")
    app.engine.compact()
    buy("plain-b-0")


def migration(fixture):
    if fixture.endswith(".db"):
        Path(STORE).write_bytes((FIXTURES / fixture).read_bytes())
    else:
        with closing(sqlite3.connect(STORE)) as connection:
            connection.executescript(gzip.decompress((FIXTURES / f"{fixture}.gz").read_bytes()).decode())
    for table in "tasks", "checkpoints":
        for task_id in column(f"SELECT DISTINCT task_id FROM {table}"):
            stored(table, f"task_id = '{task_id}'")
    subprocess.run(["sync", STORE, "."], check=True)
    note("begin")
    run_dura("upgrade", STORE, "--backup", "before.db", "--compact")
    note("backup", "before.db")
    note("opened")
    buy("plain-a-0")


def killed_beside_others():
    """A process dies between the write and the sync of a spawn, and another one repeats the spawn."""
    begin()
    with app.workers():
        for key in "plain-a-0", "plain-a-1":
            wait(start(die_before_sync, key), code=-signal.SIGKILL)
            buy(key).result(timeout=PATIENCE)


def killed_alone():
    """The only process dies between the write and the sync of a spawn, and its successor repeats the spawn."""
    wait(start(begin))
    wait(start(die_before_sync, "plain-a-0"), code=-signal.SIGKILL)
    buy("plain-a-0")


def backup():
    open_shop()
    buy("plain-a-0")
    shell(block_with("VACUUM INTO", "backups.md"))
    note("backup", "copy.db")
    note("begin")
    buy("plain-b-0")


def backup_task():
    """The guide's task may lose its rename, which leaves a `.part` file. A copy with its final name is sound."""
    open_shop()
    buy("plain-a-0")
    Path("backups.py").write_text(blocks(DOCS / "howto" / "backups.md", "python")[0].text, "utf-8")
    guide = runpy.run_path("backups.py")
    note("begin")
    with guide["app"].workers(queues=["backups"]):
        guide["back_up"].options(queue="backups").spawn().result(timeout=PATIENCE)


def restore(omitted=""):
    """The copy is made with `.backup`, so it is in WAL mode already, and opening it does not sync it."""
    guide = (DOCS / "howto" / "backups.md").read_text("utf-8")
    open_shop()
    buy("plain-a-0")
    shell(re.search(r"`(\(umask [^`]*\.backup .*?)`", guide)[1])
    app.engine.close()
    shell("mkdir old; mv shop.db* old; sync")
    shell(re.search(r"Run `(cp .*?)`", guide)[1].removesuffix(omitted))
    note("begin")
    wait(start(buy, "plain-b-0"))


def way_back():
    """The guide's commands undo an upgrade."""
    Path(STORE).write_bytes((FIXTURES / "store-1.3.0.db").read_bytes())
    [count] = column("SELECT count(*) FROM tasks")
    shell(block_with("--backup", "upgrade.md"))
    app.engine.spawn_task(name="newcomer", params=None)
    app.engine.close()
    shell(block_with("mkdir", "upgrade.md"))
    note("stored", f"SELECT count(*) = {count} FROM tasks")
    note("begin")
    os._exit(0)


def unsynced_restore():
    restore(omitted="&& sync")


def unsynced_checkpoint():
    begin()
    buy("plain-a-0")
    with closing(sqlite3.connect(STORE, timeout=PATIENCE)) as connection:
        connection.executescript("PRAGMA synchronous=OFF; PRAGMA wal_checkpoint(TRUNCATE)")
    buy("plain-b-0")


def unsynced_commits():
    open_shop()
    handle = buy("plain-a-0")
    app.engine.close()
    app.use(DurableEngine(STORE, synchronous="NORMAL"))
    note("begin")
    with app.workers():
        handle.result(timeout=PATIENCE)
    os._exit(0)  # Closing the store would sync it.


def begin():
    open_shop()
    note("begin")


def die_before_sync(key):
    app.engine.set_state(namespace="shop", key="warm", value=key)
    os.environ["CUT_KILL"] = "1"
    buy(key)


def start(function, *args):
    return subprocess.Popen([sys.executable, "-m", "faults.power_cuts.scenarios", function.__name__, *args])


def wait(*programs, code=0):
    assert {program.wait() for program in programs} == {code}


def block_with(text, guide):
    [script] = [block.text for block in blocks(DOCS / "howto" / guide, "sh") if text in block.text]
    return script


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)


if __name__ == "__main__":
    note("started")
    globals()[sys.argv[1]](*sys.argv[2:])
    app.engine.close()
