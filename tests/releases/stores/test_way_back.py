"""The manual's steps for an upgrade of a file, and for going back, work as they are written."""

import json
import os
import sqlite3
import subprocess
from contextlib import closing

import pytest

from docs.support.pages import BIN, DOCS, blocks
from dura import Dura, StoreNeedsUpgrade
from releases.programs.command_lines import run
from releases.stores.dumps import dump_file, restore


def follow(text, folder):
    [script] = [block.text for block in blocks(DOCS / "howto" / "upgrade.md") if text in block.text]
    script = script.replace("&& sync", "&& sync shop.db")  # Do not wait for all disks of a busy machine.
    environment = {**os.environ, "PATH": f"{BIN}:{os.environ['PATH']}"}
    return subprocess.check_output(["sh", "-ec", script], cwd=folder, env=environment, text=True, timeout=120)


@pytest.fixture
def store(tmp_path):
    restore("store-2.1.0-dev", file := tmp_path / "shop.db")
    return file


def test_an_application_that_must_not_upgrade_leaves_the_store_alone(store):
    before = dump_file(store)
    with pytest.raises(StoreNeedsUpgrade, match=r"dura upgrade.*add `--backup FILE`"):
        _ = Dura(store, upgrade=False).engine
    assert dump_file(store) == before
    Dura(store.with_name("new.db"), upgrade=False).engine.close()


def test_going_back_gives_exactly_the_store_of_the_old_release(store, tmp_path):
    store.chmod(0o660)
    # A program that was killed has left its last commit in the log.
    killed = "import os, sqlite3, sys; sqlite3.connect(sys.argv[1], isolation_level=None).execute(sys.argv[2]); os._exit(0)"
    change = "UPDATE tasks SET queue = 'late'"
    restore("store-2.1.0-dev", expected := tmp_path / "expected.db")
    for file in (store, expected):
        subprocess.run([BIN / "python", "-c", killed, file, change], check=True)
    assert "shop-before.db" in follow("--backup", tmp_path)
    with closing(Dura(store, upgrade=False).engine) as engine:
        engine.spawn_task(name="newcomer", params=None)
    follow("mkdir", tmp_path)
    assert dump_file(store) == dump_file(expected)
    assert store.stat().st_mode & 0o607 == 0o600
    assert "newcomer" in follow("dura tasks", tmp_path)


@pytest.mark.parametrize("copy", ["shop.db", "taken", "missing/copy.db"])
def test_without_the_copy_nothing_is_upgraded(store, tmp_path, copy):
    (tmp_path / "taken").write_text("the last way back")
    before = dump_file(store)
    assert run("dura", "upgrade", str(store), "--backup", str(tmp_path / copy))[0] == 3
    assert (dump_file(store), (tmp_path / "taken").read_text()) == (before, "the last way back")
    assert sorted(each.name for each in tmp_path.iterdir()) == ["shop.db", "taken"]


def test_the_command_can_be_repeated_after_the_store_was_locked(store, tmp_path):
    line = ["dura", "upgrade", str(store), "--backup", copy := str(tmp_path / "copy.db"), "--json"]
    with closing(sqlite3.connect(store, isolation_level=None)) as writer:
        writer.execute("BEGIN IMMEDIATE")
        assert run(*line, "--lock-timeout", "0.05s")[0] != 0
    code, printed = run(*line)
    assert (code, json.loads(printed)["backup"]) == (0, copy)
