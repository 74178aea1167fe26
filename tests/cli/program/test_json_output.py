"""All JSON that the programs print is valid UTF-8 in any locale, and equals what is stored, apart from secrets."""

import io
import json
import os
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout
from random import Random
from typing import Any

import pytest

import dura.cli
import dura_tui.cli
from dura import DurableEngine
from dura.base.text.display import printable
from dura.redaction import MARK
from dura.values.stored_json import MAX_DEPTH
from monitor.lists.monitored import park
from support.scenarios.odd_values import odd_text, odd_value
from support.stores.claims import started
from support.stores.stores import Address


def printed(main: Callable[[Sequence[str]], int], encoding: str, *words: str) -> Any:
    """The JSON that a program prints to a pipe in a locale with this encoding."""
    with redirect_stdout(io.TextIOWrapper(pipe := io.BytesIO(), encoding)):
        assert main(words) == 0
        text = pipe.getvalue().decode("utf-8").replace(os.linesep, "\n")
    assert all(printable(line) == line for line in text.split("\n"))
    return json.loads(text, parse_constant=pytest.fail)


@pytest.mark.parametrize("encoding", ["utf-8", "ascii", "latin-1", "shift_jis", "cp437"])
def test_every_stored_value_is_printed_as_json_of_the_same_value(
    engine: DurableEngine, path: Address, encoding: str
) -> None:
    chance = Random(encoding)
    name, odd = f"x{odd_text(chance)}", [odd_value(chance) for _ in range(40)]
    value = {"password": "hunter2", "odd": odd}
    shown = value | {"password": MARK}
    done = started(engine, name=name, params=value)
    engine.checkpoint(task_id=done.task_id, step_name=name, fn=lambda: value)
    engine.complete_run(run_id=done.run_id, result=value)
    failed = started(engine, max_attempts=1)
    engine.fail_run(run_id=failed.run_id, reason=value)
    waiting = started(engine, name=name, params=odd_text(chance))
    park(engine, waiting, name, step=name)
    started(engine, name=name)
    engine.emit_event(event_name="seen", payload=value)
    engine.set_state(namespace=name, key=name, value=value, actor=name)

    def command(first: str, *words: str) -> Any:
        return printed(dura.cli.main, encoding, first, str(path), *words)

    task = command("task", done.task_id, "--json")
    values = [
        task["params"],
        task["result"],
        task["checkpoints"][0]["value"],
        command("task", failed.task_id, "--json")["attempts"][0]["failure_reason"],
        command("status", "--json")["failures"][0]["failure_reason"],
        command("events", "--json")["events"][0]["payload"],
        command("state", name, "--json")["state"][0]["value"],
        command("state", name, name, "--json")["value"],
        command("state", name, name),
    ]
    monitor = printed(dura_tui.cli.main, encoding, str(path), "--json")
    values += [monitor["events"][0]["payload"], monitor["failures"][0]["failure_reason"]]
    # As text, since `1.0` equals `1` in Python.
    assert list(map(json.dumps, values)) == [json.dumps(shown)] * len(values)
    assert json.dumps(command("state", name, name, "--reveal")) == json.dumps(value)
    assert monitor["approvals"][0]["params"] == waiting.params
    names = [
        command("tasks", "--json")["tasks"][0]["name"],
        command("leases", "--json")["leases"][0]["name"],
        command("sleeping", "--json")["sleepers"][0]["name"],
        command("audit", "--json")["audit"][0]["value"]["actor"],
        command("state", "--json")["namespaces"][-1]["namespace"],
        command("emit", name, "--json")["event_name"],
        command("cancel", waiting.task_id, "--json")["outcomes"][0]["name"],
        command("pause", name, "--json")["queue"],
        command("delete-state", name, name, "--json")["key"],
    ]
    assert names == [name] * len(names)


def test_piped_state_can_be_stored_again_unchanged(engine: DurableEngine, path: Address) -> None:
    chance = Random(1)
    for value in ("\xad" * 100_000, *(odd_value(chance) for _ in range(15))):
        engine.set_state(namespace="a", key="b", value=value)
        with redirect_stdout(io.StringIO()) as pipe:
            assert dura.cli.main(["state", str(path), "a", "b"]) == 0
        assert dura.cli.main(["set-state", str(path), "a", "c", f"--value={pipe.getvalue()}"]) == 0
        assert json.dumps(engine.get_state(namespace="a", key="c")) == json.dumps(value)


def test_the_deepest_value_is_read_and_printed(engine: DurableEngine, path: Address) -> None:
    deepest = "[" * MAX_DEPTH + '"\\u00ad"' + "]" * MAX_DEPTH
    assert dura.cli.main(["set-state", str(path), "a", "b", "--value", deepest]) == 0
    for form in ((), ("--json",)):
        with redirect_stdout(io.StringIO()) as pipe:
            assert dura.cli.main(["state", str(path), "a", "b", *form]) == 0
        assert deepest in "".join(pipe.getvalue().split())
