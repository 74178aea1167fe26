"""Commands on a file: those that read change no byte, others adopt and compact it, and none crashes on damage."""

import os
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from cli.program.shop import Command, Shop, run_command, stock
from cli.reading.reading_commands import LOOKS
from dura.base.text.shell_quoting import quoted_path
from support.stores.stores import dump, plain, rows
from tui.support.without_textual import run


@pytest.fixture
def dura(capsys: pytest.CaptureFixture[str]) -> Command:
    return partial(run_command, capsys)


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Shop:
    return stock(tmp_path_factory.mktemp("shop") / "store.db")


@pytest.fixture
def shop(template: Shop, path: Path) -> Shop:
    shutil.copy(template.path, path)
    return replace(template, path=path)


@pytest.mark.parametrize("look", LOOKS)
def test_a_look_changes_no_byte_and_leaves_nothing_beside_the_file(
    dura: Command, shop: Shop, look: str
) -> None:
    before = shop.path.read_bytes()
    for form in ([], ["--json"]):
        assert dura(look, shop.path, *form).code == 0
    assert shop.path.read_bytes() == before
    assert os.listdir(shop.path.parent) == [shop.path.name]


def test_a_damaged_file_causes_no_traceback(dura: Command, shop: Shop) -> None:
    whole = shop.path.read_bytes()
    shop.path.write_bytes(whole[:8192] + b"\x5a" * 40_000 + whole[48_192:])
    for command in ("check", "status", "tasks"):
        done = dura(command, shop.path)
        assert (done.code, done.out) == (3, "")
        assert f"{shop.path} is damaged" in done.err
        assert "If it cannot, restore a backup" in done.err, "`dura check` must not just recommend itself"


def test_an_applications_database_becomes_a_store_when_asked(dura: Command, path: Path) -> None:
    with plain(path) as application:
        application.executescript("CREATE TABLE users (name); INSERT INTO users VALUES ('ana')")
    for command in ("status", "check", "upgrade"):
        done = dura(command, path)
        assert (done.code, done.out) == (3, "")
        assert f"dura upgrade --adopt {quoted_path(str(path))}" in done.err
    assert "added dura's tables" in dura("upgrade", path, "--adopt").out
    assert "nothing to upgrade" in dura("upgrade", path, "--adopt").out
    assert "sound" in dura("check", path).out
    assert dura("status", path).code == 0
    assert rows(path, "SELECT * FROM users") == [("ana",)]


def test_compacting_gives_back_what_cleanup_freed(dura: Command, shop: Shop) -> None:
    with plain(shop.path) as connection:
        connection.execute("PRAGMA auto_vacuum=NONE")
        connection.execute("VACUUM")
        connection.execute(
            "UPDATE tasks SET params = json_array(hex(zeroblob(400000))) WHERE state = 'completed'"
        )
    assert dura("cleanup", shop.path, "--older-than", "0").code == 0
    before = dump(shop.path)
    sizes = dura("upgrade", shop.path, "--compact", "--json").json["compacted"]
    assert sizes["size_after"] < sizes["size_before"]
    assert sizes["size_after"] == shop.path.stat().st_size
    assert dump(shop.path) == before
    assert "compacted" in dura("upgrade", shop.path, "--compact").out


def test_a_look_leaves_the_file_as_it_was(path: Path, shop: Shop) -> None:
    before = {file.name: file.read_bytes() for file in path.parent.iterdir()}
    run(str(path), "--once")
    assert {file.name: file.read_bytes() for file in path.parent.iterdir()} == before
