"""`param:NAME=VALUE` finds the tasks whose top-level parameter has exactly that value."""

import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pytest

from cli.program.shop import run_command
from dura import Dura, DurableEngine
from dura.app.dry_run.check_deploy import replay_tasks
from dura.errors import InvalidValue
from dura.filters import parse, to_line
from dura.filters.formatter import quoted, why_nothing
from dura.monitor import Monitor
from dura.records import Condition, TaskQuery, Want
from dura.redaction import Redaction
from dura.redaction.rules import BUILT_IN
from support.stores.stores import Address, rows


def spawn(engine: DurableEngine, **params_by_name: Any) -> None:
    for name, params in params_by_name.items():
        engine.spawn_task(name=name, params=params)


def names(path: Address, line: str, redaction: Redaction | None = None) -> set[str]:
    with Monitor(path, redaction=redaction) as monitor:
        page = monitor.snapshot(Want(tasks=TaskQuery(where=parse(line)), complete=True)).tasks
    assert page is not None
    return {task.name for task in page.tasks}


def test_only_the_whole_value_of_a_top_level_parameter_matches(path: Address, engine: DurableEngine) -> None:
    matching = {
        "first": {"client_id": 1234, "amount": 5},
        "last": {"order": {"client_id": 1234}, "client_id": 1234},
        "string": {"client_id": "1234"},
    }
    others = {
        "longer": {"client_id": 12345},
        "fraction": {"client_id": 1234.5},
        "other_name": {"old_client_id": 1234, 'a"client_id': 1234, "Client_ID": 1234},
        "nested": {"client_id": 7, "order": {"client_id": 1234}},
        "in_a_list": {"client_id": [1234]},
        "in_a_string": {"note": '{"client_id": 1234}'},
        "list": [{"client_id": 1234}],
        "scalar": 1234,
        "nothing": None,
    }
    spawn(engine, **matching, **others)
    assert names(path, "param:client_id=1234") == set(matching)
    assert names(path, "-param:client_id=1234") == set(others)
    assert names(path, "param:client_id=7,client_id=12345") == {"nested", "longer"}
    assert names(path, "param:client_id=1234 param:amount=5") == {"first"}
    assert names(path, "param:client_id=123*") == set()
    assert names(path, "param:" + quoted('client_id=1234, "amount": 5')) == set()


def test_any_name_and_any_scalar_can_be_matched(path: Address, engine: DurableEngine) -> None:
    params = {
        "a.b[0]": 'say "hi", \\ %_', "größe": "Köln", "0": "", "url": "https://example.org/?q=" + "x" * 80,
        "big": 2**70 + 1, "ratio": 0.1 + 0.2, "tiny": -1e-07, "urgent": True, "note": None, "nul": "a\0b",
    }  # fmt: skip
    # A lone surrogate makes the codec escape every character that is not ASCII.
    spawn(engine, plain=params, escaped=params | {"odd": "\ud800"}, nested={"all": params})
    for name, value in params.items():
        entry = f"{name}={value if isinstance(value, str) else json.dumps(value)}"
        assert names(path, f"param:{quoted(entry)}") == {"plain", "escaped"}, entry
    assert names(path, f"param:big={2**70},größe=köln") == set()


@pytest.mark.parametrize("field", ["param", "meta"])
def test_quotes_around_a_value_are_read_as_quotes(path: Address, engine: DurableEngine, field: str) -> None:
    tenants = {"bare": "acme", "own_quotes": '"acme"', "spaced": 'Big "B", Inc', "empty": ""}
    for name, tenant in tenants.items():
        engine.spawn_task(name=name, params={"tenant": tenant})
    rows(path, "UPDATE tasks SET meta = params")
    assert names(path, f'{field}:tenant="acme"') == {"bare", "own_quotes"}
    assert names(path, f'-{field}:tenant="acme"') == {"spaced", "empty"}
    assert names(path, f"-{field}:tenant='acme'") == {"own_quotes", "spaced", "empty"}
    assert names(path, rf'{field}:tenant="Big \"B\", Inc",tenant=""') == {"spaced", "empty"}
    assert names(path, f"{field}:" + quoted('tenant="acme"')) == {"own_quotes"}


@pytest.mark.parametrize(
    "line",
    [
        'param:city="New York",city=Rome -meta:tenant="acme"',
        r'param:"etag=\"5e15\""',
        r'param:"title=\"Dune" -queue:archive param:"size=27\" wide"',
    ],
)
def test_a_filter_with_quotes_is_written_as_it_was_typed(line: str) -> None:
    assert to_line(parse(line)) == line


def test_a_value_that_is_stored_with_its_type_matches(path: Address, engine: DurableEngine) -> None:
    app = Dura(str(path))
    app.use(engine)

    @app.task
    def report(day: date | datetime | time | Decimal | str) -> None: ...

    values: list[Any] = [
        "abc",
        'Köln": "\\',
        date(2026, 1, 31),
        datetime(2026, 1, 31, 9, tzinfo=UTC),
        time(9),
        Decimal("1.5"),
    ]
    for value in values:
        report.spawn(value)
    spawn(
        engine,
        plain={"day": "abc"},
        number={"day": {"$Level": 12}},
        nested={"order": {"day": {"$str": "abc"}}},
        query={"day": {"$gt": "abc"}},
        two_keys={"day": {"$str": "abc", "$date": "abc"}},
        other_name={"day": {"$str": "abcd"}, "night": {"$str": "abc"}},
    )
    for value in values:
        text = value.isoformat() if hasattr(value, "isoformat") else value
        assert names(path, "param:" + quoted(f"day={text}")) - {"plain"} == {"report"}, text
    assert names(path, "param:day=abc") == {"report", "plain"}
    assert (names(path, "param:day=12"), names(path, "param:day=1")) == ({"number"}, set())


def test_damaged_parameters_do_not_match(path: Address, engine: DurableEngine) -> None:
    spawn(engine, damaged=None, intact={"client_id": 1234})
    rows(path, """UPDATE tasks SET params = '{"client_id": 1234, "cut' WHERE task_name = 'damaged'""")
    assert names(path, "param:client_id=1234") == {"intact"}
    assert names(path, "-param:client_id=1234") == {"damaged"}
    rows(path, "UPDATE tasks SET params = 'null'")


def test_a_hidden_value_cannot_be_tested(path: Address, engine: DurableEngine) -> None:
    spawn(engine, login={"password": "hunter2", "iban": 17, "url": "https://ada:hunter2@example.org"})
    rules = Redaction(hide=("iban",))
    for entry in ("password=hunter2", "iban=17", "url=https://ada:hunter2@example.org", 'password="hunter2"'):
        assert names(path, f"param:{entry}") == {"login"}
        for line in (f"param:{entry}", f"-param:{entry}", f"param:{entry.replace('hunter2', 'guess')}"):
            with pytest.raises(InvalidValue, match="may be secret") as refusal:
                names(path, line, rules)
            assert "hunter2" not in str(refusal.value)


def test_a_count_under_a_secret_name_matches_only_where_it_is_shown(
    path: Address, engine: DurableEngine
) -> None:
    spawn(engine, shown={"max_tokens": 100}, hidden={"max_tokens": "100"})
    assert names(path, "param:max_tokens=100", BUILT_IN) == {"shown"}


def test_commands_take_the_field_and_refuse_hidden_values(
    path: Address, engine: DurableEngine, capsys: pytest.CaptureFixture[str]
) -> None:
    spawn(engine, wanted={"client_id": 1234, "token": "abc"}, other={"client_id": 12345})
    for command in (["tasks"], ["cancel", "--yes"], ["cleanup", "--yes"]):
        refused = run_command(capsys, *command, path, "--filter", "param:token=abc")
        assert (refused.code != 0, "may be secret" in refused.err) == (True, True)
    assert "wanted" in run_command(capsys, "tasks", path, "--reveal", "--filter", "param:token=abc").out
    assert run_command(capsys, "cancel", path, "--yes", "--filter", "param:client_id=1234").code == 0
    assert names(path, "state:cancelled") == {"wanted"}
    assert run_command(capsys, "cleanup", path, "--yes", "--filter", "param:client_id=1234").code == 0
    assert names(path, "") == {"other"}


def test_a_dry_run_takes_the_field_and_refuses_hidden_values(path: Address, engine: DurableEngine) -> None:
    app = Dura(str(path))
    app.use(engine)

    @app.task
    def bill(client_id: int, token: str) -> None: ...

    bill.spawn(1234, "abc")
    bill.spawn(12345, "abc")
    assert replay_tasks(app, str(path), filter="param:client_id=1234", redaction=BUILT_IN).replayed == 1
    with pytest.raises(InvalidValue, match="may be secret"):
        replay_tasks(app, str(path), filter="param:token=abc", redaction=BUILT_IN)


@pytest.mark.parametrize(
    "word",
    ["param:", "param:17", "param>5", "param=a=b", 'param:"a"', "param:a=1,2", "-param:a", "params:a=1"],
)
def test_a_word_that_is_not_a_complete_term_stays_free_text(word: str) -> None:
    assert parse(word) == (Condition(field="text", values=(word,)),)


def test_a_list_without_the_field_searches_for_the_text() -> None:
    assert parse("param:a=1", ()) == (Condition(field="text", values=("param:a=1",)),)


@pytest.mark.parametrize("line", ["client_id=1234", "client_id:1234", "params:a=1", "param:a=1,2"])
def test_a_search_that_finds_nothing_names_the_field(line: str) -> None:
    assert "param:client_id=1234" in why_nothing(parse(line))[1]
