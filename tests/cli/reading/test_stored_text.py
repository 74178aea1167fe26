"""Both programs print values exactly as they are stored."""

import io
from contextlib import redirect_stdout
from pathlib import Path
from typing import Final

import pytest

from cli.program.shop import Command, Shop
from dura.monitor.format.cells import plain as text_of
from dura_tui.cli import main as tui_main
from dura_tui.widgets.text_view import json_view
from support.stores.stores import plain

VALUES: Final = (
    '{"a":1,"a":2}',
    "1e400",
    '{"big": 123456789012345678901234567890, "one": 1.0, "many": 1e5}',
    r'["\u00e9", "é", "\ud83d\ude00", "\/"]',
    '{"z":  1,   "a":[ ]}',
    "[" * 30 + "]" * 30,
)

PLACES: Final = (
    ("tasks", "params", ("task", "{failed}")),
    ("tasks", "completed_payload", ("task", "{completed}")),
    ("checkpoints", "state", ("task", "{completed}")),
    ("events", "payload", ("events",)),
    ("state", "value", ("state", "poller", "cursor")),
    ("state", "value", ("state", "poller")),
)


@pytest.mark.parametrize("value", VALUES)
def test_a_value_is_printed_as_it_is_stored(dura: Command, shop: Shop, value: str) -> None:
    for table, column, (command, *names) in PLACES:
        with plain(shop.path) as connection:
            connection.execute(
                f"UPDATE {table} SET {column} = ? WHERE {column} IS NOT NULL"
                + (" AND namespace = 'poller'" if table == "state" else ""),
                (value,),
            )
        arguments: tuple[str | Path, ...] = (
            command,
            shop.path,
            *(name.format_map(vars(shop)) for name in names),
        )
        for form in ((), ("--json",)):
            assert value in dura(*arguments, *form).out, (table, column, form)


@pytest.mark.parametrize("value", VALUES)
def test_a_failure_is_printed_as_it_is_stored(dura: Command, shop: Shop, value: str) -> None:
    reason = f'{{"type":"E","message":"m","code":{value},"code":0}}'
    with plain(shop.path) as connection:
        connection.execute("UPDATE runs SET failure_reason = ? WHERE state = 'failed'", (reason,))
    assert f'"code": {value}' in dura("task", shop.path, shop.failed).out
    assert reason in dura("task", shop.path, shop.failed, "--json").out
    assert reason in dura("status", shop.path, "--json").out
    out = io.StringIO()
    with redirect_stdout(out):
        assert tui_main(["--json", str(shop.path)]) == 0
    assert reason in out.getvalue()


@pytest.mark.parametrize("value", VALUES)
def test_the_monitor_lays_a_value_out_and_changes_no_token(value: str) -> None:
    shown = "".join(text_of(line) for line in json_view(value))
    assert "".join(shown.split()) == "".join(value.split())


def test_every_value_of_a_repeated_secret_name_is_hidden(dura: Command, shop: Shop) -> None:
    with plain(shop.path) as connection:
        secret = '{"password":"hunter2","n":1.0,"password":"hunter3","\\u0070assword":"hunter4"}'
        connection.execute("UPDATE tasks SET params = ?", (secret,))
        entry = '{"action":"set","target":"a/token","before":"\\"hunter5\\"","before":"\\"hunter6\\"","after":"1"}'
        connection.execute(
            "INSERT INTO dura_audit (entry_id, at, actor, action, target, before, after, on_task, original) "
            "VALUES ('x', '2026-01-01T00:00:00.000000+00:00', '', 'set', 'a/token', '\"hunter5\"', '1', 0, ?)",
            (entry,),
        )
    for command in (
        ("task", shop.path, shop.failed),
        ("audit", shop.path),
    ):
        for form in ((), ("--json",)):
            out = dura(*command, *form).out
            assert "hunter" not in out
    assert '"n":1.0' in dura("task", shop.path, shop.failed, "--json").out
