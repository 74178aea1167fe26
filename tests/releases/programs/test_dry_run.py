"""A dry run reads the stores of releases in their own formats, and leaves them as they are."""

import json
import re
import shlex
import shutil
import sys
from contextlib import closing
from pathlib import Path
from types import ModuleType

import pytest

from cli.program.shop import Done, run_command
from dura import Dura, DurableEngine
from dura.app.dry_run.write_guard import read_only_engine, task_ids
from dura.records.step_outcomes import History
from dura.store.steps.task_history import read_history
from releases.programs.cases import CASES
from releases.programs.program import application
from releases.stores.dumps import restore
from releases.stores.stored_schemas import store_of
from releases.stores.world import RELEASES, World
from support.postgres.server import LocalServer
from support.stores.old_store import RELEASE_1_3_0
from support.stores.stores import Address, dump, files_beside, rows

pytestmark = pytest.mark.slow

FORMATS = [*(pytest.param(each, marks=pytest.mark.sqlite) for each in ("1.3.0", "2.0.0")), *RELEASES]

NOT_SAFE = {
    "writes_between_steps": "writes",
    "unfit_payload": "unfit",
    "spawn_on_the_failure_path": "renamed",
}
"""By case, the kind of its finding under today's code. The last case no longer raises the exception whose handler has spawned a task."""


def put(release: str, path: Address, server: LocalServer | None) -> str:
    """Restore a store, and return an address with which it can only be read, if it is on a server."""
    if release == "1.3.0":
        shutil.copyfile(RELEASE_1_3_0, path)
    else:
        restore(store_of(release, server), path)
    if server is None:
        return str(path)
    schema = str(path).rpartition("=")[2]
    rows(path, f"CREATE ROLE reader_{schema} LOGIN")
    rows(path, f"GRANT USAGE ON SCHEMA {schema} TO reader_{schema}")
    rows(path, f"GRANT SELECT ON ALL TABLES IN SCHEMA {schema} TO reader_{schema}")
    return str(path).replace("dura@", f"reader_{schema}@")


def content(path: Address) -> object:
    return (path.read_bytes(), files_beside(path)) if isinstance(path, Path) else dump(path)


def histories(engine: DurableEngine, ids: list[str]) -> list[tuple[History, list[str]]]:
    """Each with the order of its outcomes."""
    sql = "SELECT task_id, last_attempt_run FROM tasks WHERE task_id = ?"
    found = engine.database.read(
        lambda store: [read_history(store, *store.execute(sql, (each,)).fetchone()) for each in ids]
    )
    for history in found:  # The migrations of the two databases space a question's JSON differently.
        history.questions.update({step: json.loads(text) for step, text in history.questions.items()})
    return [(history, list(history.outcomes)) for history in found]


@pytest.mark.parametrize("release", FORMATS)
def test_an_old_store_is_read_as_its_upgrade_would_be(
    path: Address, server: LocalServer | None, release: str
) -> None:
    address = put(release, path, server)
    before = content(path)
    with closing(read_only_engine(address)) as reader:
        ids = sorted(task_ids(reader))
        seen = histories(reader, ids), reader.task_counts_by_state()
    assert content(path) == before
    with closing(DurableEngine(path)) as upgraded, closing(read_only_engine(address)) as reader:
        assert ids == sorted(task_ids(reader)) != []
        assert seen == (histories(upgraded, ids), upgraded.task_counts_by_state())
        assert seen == (histories(reader, ids), reader.task_counts_by_state())


@pytest.mark.parametrize("upgrade", [True, False])
def test_the_command_asks_for_an_upgrade_until_its_advice_is_followed(
    path, server, upgrade, capsys, monkeypatch
):
    restore(store_of("2.1.0-dev", server), path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setitem(sys.modules, "recorded", module := ModuleType("recorded"))

    def replay():
        module.app = Dura(path, upgrade=upgrade)
        return run_command(capsys, "replay", "recorded", "--json", "--filter=name:none")

    before = replay()
    assert (before.code, before.json["needs_upgrade"]) == (0, True)
    assert "older format" in before.err
    assert ("--backup FILE" if isinstance(path, Path) else "pg_dump") in before.err
    [advice] = re.findall(r"`dura (upgrade .+?)`", before.err)
    assert run_command(capsys, *shlex.split(advice)).code == 0
    after = replay()
    assert (after.code, after.json["needs_upgrade"]) == (0, False)
    assert "older format" not in after.err


# The first test shows that every format is read as its upgrade is, and test_unfinished_tasks.py replays each upgrade.
@pytest.mark.parametrize("release", ["2.1.0-dev", "2.3.0", "2.13.0"])
def test_the_tasks_of_a_release_are_safe_unless_their_code_has_changed(
    path: Address,
    server: LocalServer | None,
    release: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    address, world = put(release, path, server), World.load(store_of(release, server))
    before, cases = content(path), {name: case for name, case in CASES.items() if name in world.ids}
    [(unfinished,)] = rows(path, "SELECT count(*) FROM tasks WHERE terminal_at IS NULL")
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setitem(sys.modules, "recorded", module := ModuleType("recorded"))
    world.ledger.clear()

    def replay(*words: str, old_code: bool) -> Done:
        world.recording = old_code
        with closing(read_only_engine(address)) as engine:
            vars(module)["app"] = application(engine, world, cases)
        return run_command(capsys, "replay", "recorded", "--json", *words)

    with_bugs = ("*unfit_*", "*asking_*", "*resumed_under_the_release")
    others = " ".join(f"-name:{name}" for name in ("handler", "writes_between_steps", *with_bugs))
    assert replay(f"--filter={others}", "--timeout=5m", old_code=True).code == 0
    assert replay("--task", world.ids["sleeping"][-12:], old_code=True).json["is_safe"]
    found = replay("--timeout=5m", old_code=False).json
    assert found["replayed"] == unfinished
    assert {
        (each["task_name"], each["kind"]) for each in found["findings"] if each["judgement"] != "safe"
    } == {
        ("handler", "unknown_name"),  # These tasks of the engine are not the application's.
        # The upgrade would fail these.
        *((name, "unfit") for name in cases if name.endswith("waiting_without_a_context")),
        *(
            (name, kind)
            for case, kind in NOT_SAFE.items()
            for name in (case, f"async_{case}")
            if name in cases
        ),
    }
    with (
        monkeypatch.context() as patch
    ):  # Without the upgrade step, the command names the tasks that need it.
        patch.setattr("releases.programs.cases.same_job", lambda c: c.tasks["child"])
        changed = replay("--filter=name:*lone_spawn*", old_code=False).json["findings"]
    assert len(changed) == sum("lone_spawn" in name for name in cases)
    assert all("by_position=True" in str(each) for each in changed)
    # Each step writes to the ledger. Only this case does so between its steps.
    assert world.ledger.keys() == {"attempts_outside_steps", "async_attempts_outside_steps"}
    assert content(path) == before
