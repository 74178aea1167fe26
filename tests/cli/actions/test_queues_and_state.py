"""`dura cleanup`, `check` and `upgrade`: their effects, output and exit codes."""

import re
import sqlite3
from datetime import UTC, datetime

import pytest

from cli.program.shop import Command, Shop
from dura.base.store_address import is_server
from support.processes.shells import split
from support.stores.stores import dump, plain, rows

pytestmark = [pytest.mark.core, pytest.mark.server]


def test_cleanup_removes_what_ended_longer_ago_and_nothing_else(dura: Command, shop: Shop) -> None:
    before = rows(shop.path, "SELECT * FROM tasks")
    young = dura("cleanup", shop.path)
    assert (young.code, young.err) == (0, "")
    assert "no task ended more than 30d ago" in young.out
    assert rows(shop.path, "SELECT * FROM tasks") == before
    done = dura("cleanup", shop.path, "--older-than", "0", "--json")
    assert (done.code, done.json) == (0, {"removed": 3, "older_than_seconds": 0.0, "before": None})
    left = {task for (task,) in rows(shop.path, "SELECT task_id FROM tasks")}
    assert left == {shop.waiting, shop.running, shop.backing_off, shop.delayed, shop.pending}
    assert dura("check", shop.path).code == 0


def test_a_dry_run_counts_what_the_cleanup_then_removes(dura: Command, shop: Shop) -> None:
    before = dump(shop.path)
    assert "no task ended more than 30d ago" in dura("cleanup", shop.path, "--dry-run").out
    told = dura("cleanup", shop.path, "--older-than", "0", "--dry-run")
    assert told.code == 0
    assert told.out.startswith(
        "would remove 3 tasks that ended more than 0s ago (1 completed, 1 failed, 1 cancelled)"
    )
    counted = dura("cleanup", shop.path, "--older-than", "0", "--dry-run", "--json").json
    assert [counted[name] for name in ("completed", "failed", "cancelled", "capped")] == [1, 1, 1, False]
    assert dump(shop.path) == before
    [command] = re.findall(r"to remove what was counted, run `dura (.*)`", told.err)
    assert dura(*split(command)).out.startswith("removed 3 tasks ")


def test_a_dry_run_takes_every_age_and_no_moment_still_to_come(dura: Command, shop: Shop) -> None:
    assert "no task ended" in dura("cleanup", shop.path, "--older-than", "1000000d", "--dry-run").out
    done = dura("cleanup", shop.path, "--before", "2100-01-01", "--dry-run")
    assert (done.code, done.out) == (2, "")
    assert "must not be later than now" in done.err


@pytest.mark.parametrize("age", ["30", "3M", "1:30", "soon", "-1d", "1e3d", "99999999999999d", ""])
def test_an_age_without_a_unit_or_sense_removes_nothing(dura: Command, shop: Shop, age: str) -> None:
    before = dump(shop.path)
    assert dura("cleanup", shop.path, f"--older-than={age}").code == 2
    assert dump(shop.path) == before


def test_a_sound_store_is_said_to_be_sound(dura: Command, shop: Shop) -> None:
    done = dura("check", shop.path)
    assert (done.code, done.err) == (0, "")
    assert f"{shop.path} is sound" in done.out
    notes = [line.removeprefix("note: ") for line in done.out.splitlines()[1:]]
    assert dura("check", shop.path, "--json").json == {
        "path": str(shop.path), "sound": True, "notes": notes, "findings": [], "repaired": [], "as_text": [],
    }  # fmt: skip


def test_a_broken_rule_is_named_with_who_breaks_it(dura: Command, shop: Shop) -> None:
    with plain(shop.path) as connection:
        connection.execute("DELETE FROM runs WHERE task_id = ?", (shop.pending,))
    for options in ([], ["--repair"]):
        done = dura("check", shop.path, *options)
        assert done.code == 1
        assert "broken: every task has the state of its latest run" in done.out
        assert shop.pending in done.out
        assert ("pg_dump" if is_server(str(shop.path)) else "copy the file") in done.err
    findings = dura("check", shop.path, "--json").json["findings"]
    assert [shop.pending] in [finding["breaches"] for finding in findings]


def test_wrong_counters_are_found_and_repaired(dura: Command, shop: Shop) -> None:
    with plain(shop.path) as connection:
        connection.execute(
            "UPDATE task_count_shards SET tasks = 99 WHERE state = 'failed'"
            if is_server(str(shop.path))
            else "UPDATE dura_counts SET tasks = 99 WHERE state = 'failed'"
        )
    found = dura("check", shop.path)
    assert found.code == 1
    assert "--repair" in found.err
    repaired = dura("check", shop.path, "--repair", "--json")
    assert (repaired.code, repaired.json["sound"], len(repaired.json["repaired"])) == (0, True, 1)
    assert dura("check", shop.path).code == 0
    assert dura("status", shop.path, "--json").json["totals"]["failed"] == 1


def test_an_upgrade_with_nothing_to_do_says_so(dura: Command, shop: Shop) -> None:
    done = dura("upgrade", shop.path)
    assert (done.code, done.err) == (0, "")
    assert "nothing to upgrade" in done.out
    assert dura("upgrade", shop.path, "--json").json == {
        "path": str(shop.path), "report": [], "compacted": None, "backup": None,
    }  # fmt: skip


def test_cleanup_finds_the_file_as_old_as_its_tasks_say(dura: Command, shop: Shop) -> None:
    with plain(shop.path) as connection:
        old = datetime(2020, 1, 1, tzinfo=UTC).isoformat(timespec="microseconds")
        connection.execute("UPDATE tasks SET terminal_at = ? WHERE task_id = ?", (old, shop.failed))
    assert dura("cleanup", shop.path).out.startswith("removed 1 task ")


def test_check_names_the_risks_of_an_old_sqlite(
    dura: Command, shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    affected = [(3, 40, 1), (3, 44, 5), (3, 45, 0), (3, 50, 6), (3, 51, 0), (3, 51, 2)]
    for version in [*affected, (3, 44, 6), (3, 50, 7), (3, 51, 3), (3, 53, 0)]:
        monkeypatch.setattr(sqlite3, "sqlite_version_info", version)
        done = dura("check", shop.path)
        assert (done.code, done.err) == (0, "")
        assert ("Litestream" in done.out) == (version in affected and not is_server(str(shop.path))), version
