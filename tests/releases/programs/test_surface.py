"""What a release's manual shows to programs, scripts and settings is kept. Additions are always allowed."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any, TypeVar

import pytest

from dura.records import ClaimedTask, maker
from dura_tui.settings import config
from releases.manual.upgrade_steps import read_changelog, steps_in
from releases.programs import command_lines, python_api, return_types
from releases.stores.dumps import dump_file, restore
from releases.stores.world import FIXTURES
from support.postgres.server import LocalServer

pytestmark = pytest.mark.slow

GIVEN_UP = {
    # These failures are the newest, and displace others from the first ten.
    "Let each task without a `ctx` that waits for another task finish before you upgrade.": [
        r"dura status STORE --check --json no longer: \.failures\[\]\.failure_reason\.(origin|step):str"
    ],
    "Stop reading `held_back` and `awaited_task`.": [
        r"dura\.records:(Cause\.HELD_BACK|Lease\.awaited_task|Reason\.blocks) is gone",
        r".* no longer: \.(leases|workers\[\]\.holding)\[\]\.awaited_task",
    ],
    "Give a stopping worker ten minutes.": [r"dura:Dura\.run no longer: grace=10\.0"],
    "Say what each new step is.": [r"dura replay .* --allow audit .* no longer: exit 0"],
    "Adapt your own SQL.": [
        r"dura task STORE @rerun_from_a_step --json no longer: \.checkpoints\[\]\.value\.returned:str"
    ],
    "Decide what a retry may spawn twice.": ["dura:Dura no longer: repeat_spawns=False"],
    "Give a `deadline` to a task with undo steps that nobody watches.": [
        "dura:Dura no longer: ask_before_undo=False"
    ],
    "Spawn a delayed mail in an undo step, and not just before `raise GiveUp`.": [
        "dura:Dura no longer: undo_cancels_children=False"
    ],
    "Use `dura rerun` for a task whose ancestor has begun to undo.": [
        r"dura task STORE @undone_without_its_child --json no longer: \.discrepancies\[\].*"
    ],
    "Expect the exit code 1 from a spawn whose key exists with other parameters.": [
        "dura spawn STORE child item=a:c --key new --json no longer: exit 0"
    ],
    'Pass `overlap="allow"` to a schedule whose tasks must overlap.': [
        r"dura:(Cron|Every)(\.missed .*| .*(missed|overlap)=.*)",
    ],
    "Stop reading `other_arguments`.": [
        r"dura\.records:(TasksWith)?OtherArguments\S* is gone",
        r"dura\.records:(Snapshot|TaskDetail)\.other_arguments is gone",
        r"dura task .* no longer: \.other_arguments",
        r"dura task STORE @map_with_a_discrepancy --json no longer: \.discrepancies\[\].*",
    ],
}
"""By the bold sentence of an upgrade step, patterns for the changes that the step covers."""


@pytest.fixture(params=sorted(FIXTURES.glob("surface-*.json")), ids=lambda file: file.stem)
def released(request: pytest.FixtureRequest) -> Any:
    return json.loads(request.param.read_text("utf-8")) | {
        "version": request.param.stem.removeprefix("surface-")
    }


def assert_kept(before: dict[str, list[str]], now: Any) -> None:
    broken = [f"{name} {how}" for name in before for how in python_api.breaks(before[name], now(name))]
    given_up = "|".join(pattern for patterns in GIVEN_UP.values() for pattern in patterns)
    broken = [each for each in broken if not re.fullmatch(given_up, each)]
    assert not broken, "\n".join(broken)


def test_all_that_is_given_up_has_an_upgrade_step() -> None:
    assert GIVEN_UP.keys() <= steps_in(read_changelog())


def test_names_and_parameters_are_kept(released: Any) -> None:
    found = {name: python_api.describe(name) for name in released["names"] if "dura.contrib" not in name}
    # In another process, since dura behaves differently once Django is loaded.
    if extras := sorted(released["names"].keys() - found.keys()):
        program = "import json, sys, releases.programs.python_api as api; print(json.dumps({n: api.describe(n) for n in sys.argv[1:]}))"
        found |= json.loads(
            subprocess.check_output([sys.executable, "-c", program, *extras], cwd=FIXTURES.parent)
        )
    assert_kept(released["names"], found.get)


def test_a_record_is_made_of_its_first_fields() -> None:
    made = maker(ClaimedTask)("run", "task", 1, "job", [2], 3, "mail", 4, 5)
    assert (made.run_id, made.params, made.queue, made.deferrals) == ("run", [2], "mail", 5)


def test_commands_and_flags_are_kept(released: Any) -> None:
    assert_kept(released["flags"], command_lines.flags().get)


def test_exit_codes_and_json_fields_are_kept(released: Any, tmp_path: Path, monkeypatch) -> None:
    # `dura check` has a note only with such a SQLite, as it had when it was recorded.
    monkeypatch.setattr("dura.db.sqlite.check_and_compact.has_reset_bug", lambda _: True)
    assert_kept(released["outputs"], command_lines.outputs(tmp_path, released["version"]).get)


def test_the_monitor_shows_the_store_without_an_upgrade(released: Any, tmp_path: Path) -> None:
    assert_kept(released["views"], command_lines.views(tmp_path, released["version"]).get)
    restore(f"store-{released['version']}", tmp_path / "untouched.db")
    assert dump_file(tmp_path / "store.db") == dump_file(tmp_path / "untouched.db")


def test_json_fields_of_a_copy_are_kept(tmp_path: Path, server: LocalServer | None) -> None:
    restore("store-2.0.0", file := tmp_path / "store.db")
    command_lines.run("dura", "upgrade", str(file))
    target = "--abort" if server is None else server.new_address()
    code, printed = command_lines.run("dura", "copy", str(file), target, "--json")
    assert code == 0
    assert json.loads(printed).keys() >= {"path", "target", "rows"}


def test_a_file_with_every_setting_is_accepted(released: Any) -> None:
    assert config.parse("\n".join(released["settings"]), "config.toml").alerts


def test_environment_variables_are_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    restore("store-2.0.0", tmp_path / "store.db")
    for variable, shown in (("DURA_HIDE", False), ("DURA_SHOW", True)):
        monkeypatch.setenv(variable, "items")
        code, printed = command_lines.run("dura", "state", str(tmp_path / "store.db"), "shop", "stock")
        assert (code, "0.5" in printed) == (0, shown)


@pytest.mark.parametrize(
    ("changed", "is_kept"),
    [
        (lambda a, b=1, c=2: None, True),
        (lambda a=0, b=1: None, True),
        (lambda a: None, False),
        (lambda a, b=2: None, False),
        (lambda a, c=2, b=1: None, False),
        (lambda a, /, b=1: None, False),
        (lambda a, b=1, *, c: None, False),
    ],
    ids=range(7),
)
def test_only_a_change_that_stops_callers_is_reported(changed: Any, is_kept: bool) -> None:
    before, now = (list(python_api._parameters(each)) for each in (lambda a, b=1: None, changed))
    assert (python_api.breaks(before, now) == []) is is_kept


@pytest.mark.parametrize(
    ("before", "now", "is_kept"),
    [
        ("list[str | None] | int", "int | list[None | str]", True),
        ("Handle[A]", "handles.Handle[B]", True),
        ("Literal['a', 'b']", "Literal['b', 'a']", True),
        ("None", "bool", False),
        ("str", "str | None", False),
        ("str | None", "str", False),  # A step may have stored None.
        ("list[str]", "tuple[str, ...]", False),
    ],
)
def test_another_return_type_is_reported_and_another_spelling_is_not(
    before: str, now: str, is_kept: bool
) -> None:
    names = {name: TypeVar(name) for name in "AB"}
    facts = [[f"returns {return_types.spelled(each, names)}"] for each in (before, now)]
    assert (python_api.breaks(*facts) == []) is is_kept
