"""What scripts rely on: commands, flags, exit codes, the fields of `--json`, and settings."""

import argparse
import io
import json
import os
import re
import sys
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from datetime import datetime
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import dura.cli
import dura_tui.cli
from dura import DurableEngine
from dura.cli.commands import COMMANDS
from dura_tui.cli import make_parser
from releases.stores.dumps import restore
from releases.stores.world import World

_LINES = """
    dura task STORE @with_a_child_that_waits_for_its_predecessor --json
    dura task STORE @moved_to_a_paused_queue --json
    dura reschedule STORE @moved_to_a_paused_queue --queue default --json
    dura task STORE @waiting_again_for_an_event --json
    dura task STORE @with_a_replaced_child --json
    dura tasks STORE --filter needs:repair --json
    dura task STORE @killed_in_a_task_with_once --json
    dura task STORE @spawned_by_position --json
    dura task STORE @deadline_during_a_wait --json
    dura task STORE @asked_within_limits --json
    dura reschedule STORE @postponed --delay 2h --priority 1 --json
    dura reschedule STORE --filter name:async_postponed --delay 2099-01-31 --yes --json
    dura reschedule STORE @completed --priority 1 --json
    dura reschedule STORE @postponed
    dura task STORE @rerun_from_a_step --json
    dura task STORE @error_of_a_script --json
    dura rerun STORE @completed --from-step last --json
    dura rerun STORE @completed --from-step last --yes --json
    dura rerun STORE @completed --from-step unknown --yes --json
    dura rerun STORE @failed --from-step first --yes --json
    dura tasks STORE --filter param:case="sleeping" --json
    dura task STORE @forks_between_steps --json
    dura task STORE @retried --json
    dura tasks STORE --filter param:case=sleeping --json
    dura task STORE @failed_with_work_left --json
    dura task STORE @shipment_may_have_happened --json
    dura task STORE @cancelled_without_a_replay --json
    dura why STORE @cancelled_with_work_left --json
    dura acknowledge STORE @cancelled_with_work_left --json
    dura requeue STORE @async_cancelled_with_work_left --yes --json
    dura task STORE @shipped_and_half_undone --json
    dura task STORE @shipment_in_doubt_and_resumed --json
    dura why STORE @shipment_in_doubt_and_resumed --json
    dura answer STORE --filter name:async_shipment_in_doubt_and_undone fail --yes --json
    dura answer STORE --filter name:async_shipment_in_doubt_and_undone fail --step dura.undo --yes --json
    dura cancel STORE @shipped_and_cancelled --yes --json
    dura task STORE @before_key_passed_on --json
    dura task STORE key=key_passed_on --json
    dura task STORE key=key_passed
    dura why STORE key=key_passed_on --json
    dura requeue STORE @before_key_passed_on --yes
    dura cancel STORE key=key_passed_on --json
    dura-tui STORE --watch key=key_passed_on
    dura requeue STORE @before_key_passed_on --yes --json
    dura worker released.deployed:app --lease 5m --help
    dura worker released.deployed:app --lease soon --help
    dura task STORE @undone_without_its_child --json
    dura task STORE @undo_step_behind_a_bug --json
    dura task STORE @asking_about_a_wrapped_failure --json
    dura tasks STORE --sort took --json
    dura task STORE @asking_and_resumed --json
    dura why STORE @asking_and_resumed --json
    dura answer STORE --filter step:dura.undo
    dura answer STORE --filter name:async_asking_and_resumed again --yes --json
    dura answer STORE --filter name:unknown again --yes --json
    dura answer STORE @asking_and_undone fail --json
    dura requeue STORE @resumed_without_its_undo_steps --no-undo --yes --json
    dura requeue STORE @failed_undo --no-undo --yes --json
    dura task STORE @map_with_a_discrepancy --json
    dura task STORE @unfit_payload --json
    dura set-result STORE @unfit_payload unknown --value 1 --json
    dura emit STORE amount --payload "many"
    dura emit STORE amount --payload "many" --force --json
    dura replay released.deployed:app --store STORE --filter state:failed --timeout 5m --json
    dura requeue STORE @async_requeued_from_a_step --from-step y --json
    dura cleanup STORE --filter name:failed_undo --older-than 1d --yes --json
    dura replay released.deployed:app --store STORE --filter name:limited --timeout 5m --json
    dura replay released.deployed:app --store STORE --filter name:fair --timeout 5m --json
    dura replay released.deployed:app --store STORE --filter name:fair --allow audit --timeout 5m --json
    dura replay released.deployed:app --store STORE --filter name:unknown --json
    dura replay released.deployed:app --store STORE --pdb
    dura replay released.deployed:app --store OTHER
    dura task STORE @once_and_in_doubt --json
    dura task STORE @result_given_under_the_release --json
    dura task STORE @cause_of_a_failure --json
    dura task STORE @patched_under_the_release --json
    dura task STORE @one_block_left_and_one_open --json
    dura task STORE @last_crash --json
    dura schedules STORE --like stocktaking --json
    dura set-result STORE @result_given_today charge --value 1
    dura set-result STORE @result_given_today unknown --value "paid" --json
    dura set-result STORE @result_given_today charge --value "paid" --json
    dura set-result STORE @once_and_finished charge --value "paid" --json
    dura requeue STORE --filter name:async_result_given_today --yes --json
    dura requeue STORE --filter name:unknown --yes --json
    dura requeue STORE --filter= --yes
    dura wake STORE --filter name:async_retry_after --yes --json
    dura wake STORE --filter name:unknown --yes --json
    dura cancel STORE --filter name:*own_retention --no-undo --yes --json
    dura cancel STORE --filter name:unknown --yes --json
    dura cleanup STORE --filter name:*own_retention --dry-run --json
    dura cleanup STORE --filter name:*own_retention --yes --json
    dura cleanup STORE --filter name:once_and_finished --yes --json
    dura cleanup STORE --filter name:unknown --yes --json
    dura upgrade STORE --backup BACKUP --json
    dura status STORE --check --json
    dura task STORE @unread_messages --json
    dura task STORE @message_set_aside --json
    dura task STORE @half_published_step --json
    dura task STORE @rate_of_a_step --json
    dura task STORE @noticed --json
    dura tasks STORE --filter meta:tenant=acme --json
    dura why STORE @waiting_map --json
    dura why STORE @waiting_receive --json
    dura why STORE @rate_of_a_task --json
    dura why STORE @failed --json
    dura why STORE unknown
    dura metrics STORE --json
    dura schedules STORE --like digest --json
    dura stack STORE @running --wait 0.01s --json
    dura send STORE @waiting_receive hello --key greeting --json
    dura send STORE @waiting_receive again --key greeting --json
    dura send STORE @unread_messages --value 1 --topic other --json
    dura send STORE @completed hello
    dura spawn STORE child item=a:b --key new --json
    dura spawn STORE child item=a:c --key new --json
    dura spawn STORE child unknown=1
    dura rerun STORE @noticed round_=2 --json
    dura acknowledge STORE @async_noticed --json
    dura acknowledge STORE @completed
    dura status STORE --limit 300 --json
    dura tasks STORE --limit 600 --json
    dura task STORE @failed --json
    dura task STORE @completed --json
    dura task STORE @half_answered --json
    dura task STORE @waiting_map --json
    dura task STORE @killed_in_an_undo --json
    dura task STORE @two_of_three_attempts --json
    dura task STORE @polling --json
    dura leases STORE --json
    dura sleeping STORE --limit 600 --json
    dura events STORE --json
    dura questions STORE --json
    dura schedules STORE --json
    dura state STORE --json
    dura state STORE shop --json
    dura state STORE shop stock --json
    dura-tui STORE --json
    dura-tui STORE --json --view tasks
    dura-tui STORE --json --view tasks --filter name:debounced,retry_after,failed_undo,killed_in_an_undo
    dura-tui STORE --json --view failures
    dura-tui STORE --json --view leases
    dura-tui STORE --json --view sleeping
    dura-tui STORE --json --view events
    dura-tui STORE --json --view workers
    dura-tui STORE --json --view queues
    dura-tui STORE --json --view schedules
    dura-tui STORE --json --view state
    dura-tui STORE --json --view audit
    dura-tui STORE --json --view approvals
    dura-tui STORE --json --view overview
    dura-tui STORE --watch @completed
    dura-tui STORE --watch @failed
    dura-tui STORE --watch @cancelled
    dura-tui STORE --watch @waiting --timeout 0.01
    dura-tui STORE --watch unknown
    dura-tui OTHER --once
    dura-tui --unknown
    dura --version
    dura --help
    dura unknown
    dura status OTHER
    dura status STORE --unknown
    dura task STORE unknown
    dura emit STORE proceed --payload 1 --json
    dura emit STORE proceed --json
    dura answer STORE @half_answered --json
    dura answer STORE @half_answered fine --step boss --json
    dura answer STORE @half_answered again --step boss
    dura extend STORE @running --by 1h --json
    dura release STORE @running --json
    dura requeue STORE @failed --json
    dura requeue STORE @completed --json
    dura cancel STORE @waiting_map --yes --json
    dura wake STORE @delayed --json
    dura pause STORE handlers --reason repairs --json
    dura pause STORE handlers --json
    dura status STORE --json
    dura resume STORE handlers --json
    dura schedule STORE pause nightly --json
    dura schedule STORE resume nightly --json
    dura schedule STORE run nightly --json
    dura schedule STORE delete nightly --json
    dura set-state STORE shop open --value true --json
    dura delete-state STORE shop open --json
    dura audit STORE --json
    dura cleanup STORE --dry-run --json
    dura cleanup STORE --json
    dura check STORE --json
    dura check STORE --repair --json
    dura upgrade STORE --compact --json
    dura copy STORE OTHER
"""
_SCRIPT = [line.strip() for line in _LINES.strip().splitlines()]
"""The lines run in this order on the store of the release. `@case` is the id of a task. OTHER and BACKUP are
files that do not exist at first."""

_VIEWS = [line for line in _SCRIPT if line.startswith("dura-tui STORE --json")]


def flags() -> dict[str, list[str]]:
    """The arguments that each command's `--help` shows."""
    parsers = {f"dura {name}": command.parser() for name, command in COMMANDS.items()}
    return {
        name: list(_arguments(parser)) for name, parser in (parsers | {"dura-tui": make_parser()}).items()
    }


def outputs(folder: Path, release: str) -> dict[str, list[str]]:
    """The exit code of each line of the script, and the fields that it prints with their types."""
    store, world = _restored(folder, release)
    DurableEngine(store, clock=world.now).close()  # Commands change only a store of today's format.
    return _outputs(_SCRIPT, store, world)


def views(folder: Path, release: str) -> dict[str, list[str]]:
    """The same for the monitor's views, on a store that still has the format of its release."""
    return _outputs(_VIEWS, *_restored(folder, release))


def settings() -> list[str]:
    """The lines of a file with every setting of the monitor."""
    return re.findall(r"(?m)^#?([\w\[].*)", run("dura-tui", "--print-config")[1])


def run(program: str, *words: str) -> tuple[int, str]:
    """Run a command in this process. Returns its exit code and output."""
    with redirect_stdout(io.StringIO()) as printed, redirect_stderr(io.StringIO()):
        try:
            code = (dura.cli.main if program == "dura" else dura_tui.cli.main)(words)
        except SystemExit as end:
            code = int(end.code or 0)
    return int(code), printed.getvalue()


def _restored(folder: Path, release: str) -> tuple[Path, World]:
    store, world = folder / "store.db", World.load(f"store-{release}")
    restore(f"store-{release}", store)
    world.seconds += 1
    return store, world


def _outputs(script: list[str], store: Path, world: World) -> dict[str, list[str]]:
    folder, found = store.parent, {}
    meanings = {f"@{case}": task_id for case, task_id in world.ids.items()}
    meanings["released.deployed:app"] = "releases.stores.deployed:app"  # The lines are recorded as they are.
    meanings |= {"STORE": str(store), "OTHER": str(folder / "other.db"), "BACKUP": str(folder / "backup.db")}

    class Stopped(datetime):
        @classmethod
        def now(cls, tz: Any = None) -> Any:
            return world.now()

    stopped = SimpleNamespace(time_ns=lambda: int(world.now().timestamp()) * 10**9)
    with (
        patch.multiple("dura.base.clock", datetime=Stopped, time=stopped),
        patch.dict(os.environ, XDG_CONFIG_HOME=str(folder)),
        patch.object(sys, "path", list(sys.path)),  # `dura replay` adds the working folder.
    ):
        for line in script:
            code, printed = run(*(meanings.get(word, word) for word in line.split()))
            fields = _fields(json.loads(printed), "") if printed and "--json" in line else ()
            found[line] = [f"exit {code}", *sorted(set(fields))]
    return found


def _arguments(parser: argparse.ArgumentParser) -> Iterator[str]:
    places = (f"argument {place}" for place in count(1))
    for action in parser._actions:
        if action.help == argparse.SUPPRESS:
            continue
        for name in action.option_strings or [next(places)]:
            yield f"{name} VALUE" if action.option_strings and action.nargs != 0 else name
            yield from (f"{name} {choice}" for choice in action.choices or ())
            if action.nargs in ("*", "+") or isinstance(action, argparse._AppendAction):
                yield f"{name} repeats"
            if action.required and action.nargs != "*":
                yield f"needs {name}"


def _fields(value: Any, path: str) -> Iterator[str]:
    """Each path, and also each path with the type of its value unless that is null."""
    yield path
    if isinstance(value, dict):
        for key in value:
            yield from _fields(value[key], f"{path}.{key}")
    elif isinstance(value, list):
        for item in value:
            yield from _fields(item, f"{path}[]")
    elif value is not None:
        yield f"{path}:{'number' if type(value) in (int, float) else type(value).__name__}"
