"""Saved filters: the file is replaced as a whole, and a damaged one is reported and not changed."""

import json
import os
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from dura_tui.settings import bookmarks
from dura_tui.settings.bookmarks import MAX_FILTERS, Bookmark, SavedFiltersError

MINE = Bookmark("tasks", "state:failed", "-age", name="mine")
OTHER = Bookmark("failures", "name:import_*", name="Älter [x]")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "not yet" / "filters.json"


def test_filters_are_kept_replaced_and_forgotten(path: Path) -> None:
    assert bookmarks.load(path) == ()
    bookmarks.save(path, OTHER)
    bookmarks.save(path, MINE)
    assert bookmarks.load(path) == (MINE, OTHER)
    again = Bookmark("audit", "actor:ann", name="mine")
    bookmarks.save(path, again)
    assert bookmarks.load(path) == (again, OTHER)
    bookmarks.delete(path, "mine")
    bookmarks.delete(path, "nobody")
    assert bookmarks.load(path) == (OTHER,)
    assert os.listdir(path.parent) == ["filters.json"]
    assert sys.platform == "win32" or path.stat().st_mode & 0o077 == 0


def test_a_file_is_replaced_although_a_reader_has_it_open_at_first(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bookmarks.save(path, MINE)
    with path.open("rb") as reader:
        monkeypatch.setattr(
            "dura.base.system.files.user_files.time", SimpleNamespace(sleep=lambda _: reader.close())
        )
        bookmarks.save(path, OTHER)
    assert bookmarks.load(path) == (MINE, OTHER)
    assert os.listdir(path.parent) == ["filters.json"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_a_file_that_was_edited_on_windows_is_read(path: Path, encoding: str) -> None:
    bookmarks.save(path, OTHER)
    path.write_text(path.read_text().replace("\\u00c4", "Ä"), encoding, newline="\r\n")
    assert bookmarks.load(path) == (OTHER,)


@pytest.mark.posix(reason="on Windows, only privileged users make symbolic links")
def test_a_link_to_the_file_stays_a_link(path: Path, tmp_path: Path) -> None:
    real = tmp_path / "dotfiles.json"
    path.parent.mkdir()
    path.symlink_to(real)
    bookmarks.save(path, MINE)
    assert path.is_symlink()
    assert bookmarks.load(real) == (MINE,)


ENTRY = {"name": "a", "view": "tasks", "filter": "x", "sort": ""}

DAMAGED = (
    ("", "is damaged: it is empty"),
    ("[1]", "not a list of filters"),
    ('{"version": 1, "filters": {}}', "not a list of filters"),
    ('{"version": 2, "filters": []}', "has version 2, which this dura-tui cannot read"),
    ('{"version": true, "filters": []}', "has version True, which this dura-tui cannot read"),
    ('{"version": 1.0, "filters": []}', "has version 1.0, which this dura-tui cannot read"),
    (
        json.dumps({"version": 1, "filters": [ENTRY, {"name": "b"}]}),
        "filter 2 must have exactly these string fields",
    ),
    (
        json.dumps({"version": 1, "filters": [{**ENTRY, "sort": 7}]}),
        "filter 1 must have exactly these string fields",
    ),
    (json.dumps({"version": 1, "filters": [ENTRY, ENTRY]}), "the same name as an earlier filter: 'a'"),
    ("[" * 100_000, "is damaged"),
    ("\udcff", "is damaged"),
    (" " * 1_000_001, "larger than 1,000,000 bytes"),
)


@pytest.mark.parametrize(("text", "words"), DAMAGED, ids=[str(place) for place in range(len(DAMAGED))])
def test_a_damaged_file_is_reported_and_never_written_over(path: Path, text: str, words: str) -> None:
    path.parent.mkdir()
    content = text.encode("utf-8", "surrogateescape")
    path.write_bytes(content)
    for attempt in (
        lambda: bookmarks.load(path),
        lambda: bookmarks.save(path, MINE),
        lambda: bookmarks.delete(path, "a"),
    ):
        with pytest.raises(SavedFiltersError, match=words) as lost:
            attempt()
        assert str(path) in str(lost.value)
    assert path.read_bytes() == content


@pytest.mark.posix(reason="Windows has no named pipes in its folders")
def test_a_pipe_without_a_writer_is_not_waited_for(path: Path) -> None:
    path.parent.mkdir()
    os.mkfifo(path)
    with pytest.raises(SavedFiltersError, match="is damaged"):
        bookmarks.load(path)


def test_a_file_that_is_full_or_cannot_be_reached_is_reported(path: Path, tmp_path: Path) -> None:
    path.parent.mkdir()
    entries = [{**ENTRY, "name": str(place)} for place in range(MAX_FILTERS)]
    path.write_text(json.dumps({"version": 1, "filters": entries}))
    with pytest.raises(SavedFiltersError, match="delete one first"):
        bookmarks.save(path, MINE)
    bookmarks.save(path, Bookmark("tasks", "y", name="7"))
    with pytest.raises(SavedFiltersError, match="cannot be read"):
        bookmarks.load(tmp_path)
    below = tmp_path / "file"
    below.write_text("")
    with pytest.raises(SavedFiltersError, match="cannot be"):
        bookmarks.save(below / "filters.json", MINE)
