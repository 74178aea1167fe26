"""Payloads that people give to events: the check against the waiting types, and the replacement of one that has got through."""

import asyncio
import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from functools import partial
from typing import Any, Literal, TypedDict

import pytest
from pydantic import BaseModel, ConfigDict, Field, model_validator

from cli.program.shop import Done, run_command
from dura import AsyncContext, Context, Dura, Handle, Unfit
from dura.app.calls.received_values import read_payload
from dura.testing import Sandbox
from dura.values.codecs.builder import codec_of, payload_form
from dura.values.parse_typed_input import payload_objection
from support.processes.shells import split
from support.stores.stores import dump, rows

Command = Callable[..., Done]


@dataclass
class Payment:
    cents: int
    note: str = ""


@dataclass
class Refund:
    cents: int


@dataclass
class Counted:
    note: str = ""
    total: int = field(init=False, default=0)


@dataclass
class Tree:
    branches: list[Tree]


class Tags(TypedDict):
    cents: int


class Model(BaseModel):
    cents: int
    note: str = ""


class Aliased(BaseModel):
    model_config = ConfigDict(populate_by_name=True)
    cents: int = Field(alias="amount")


class Lenient(BaseModel):
    cents: int

    @model_validator(mode="before")
    @classmethod
    def from_anything(cls, value: Any) -> Any:
        return value if isinstance(value, dict) else {"cents": 0}


EXACT = [
    None, bool, int, float, str, bytes, date, datetime, Decimal, Literal["red", 1], int | None, set[int], tuple[int, str],
    dict[str, float], Payment, list[Payment], Tags,
]  # fmt: skip
"""Types of which the check knows all."""

OTHERS = [
    Any,
    Tree,
    Counted,
    str | date,
    Payment | Refund,
    Model,
    Aliased,
    Lenient,
    list[Lenient],
    Model | None,
]

PAYLOADS = [
    None, True, 1, 2.5, 10**400, "yes", "7", "red", "AA==", "NaN", "2026-01-31", "2026-01-31 12:00", "2026-01-31T12:00:00[_dura-fold=1]",
    [], [1, 1], [True, "a"], [None], [{"cents": 1, "note": "", "more": 1}], {}, {"cents": True}, {"cents": "7"}, {"cents": 7.0},
    {"cents": None}, {"amount": 7}, {"cents": 1, "noet": ""}, {"cents": 1, "note": "", "more": 1}, {"total": 1},
    {"cents": "1 000", "note": "", "more": 1}, {"$date": "2026-01-31"}, {"$Refund": {"cents": 1}}, {"$value": 1, "$dura": {}},
    {"branches": []},
]  # fmt: skip


def is_read(kind: Any, payload: Any) -> bool:
    try:
        read_payload(codec_of(kind), payload, None)
    except Unfit:
        return False
    return True


def objection(kind: Any, payload: Any) -> str | None:
    return payload_objection(filter(None, [payload_form(kind)]), payload)


@pytest.mark.parametrize("kind", [*EXACT, *OTHERS], ids=str)
def test_no_payload_is_refused_that_the_type_reads(kind: Any) -> None:
    read = [each for each in PAYLOADS if is_read(kind, each)]
    assert read
    assert [each for each in read if objection(kind, each)] == []


@pytest.mark.parametrize("kind", EXACT, ids=str)
def test_a_payload_is_refused_that_a_plain_type_cannot_read(kind: Any) -> None:
    assert [each for each in PAYLOADS if not is_read(kind, each) and not objection(kind, each)] == []


@pytest.mark.parametrize("payload", [None, 7, {}, {"cents": None}, {"note": "x"}])
def test_a_model_needs_an_object_with_its_fields(payload: Any) -> None:
    assert objection(Model, payload)


@pytest.fixture
def dura(app: Dura, capsys: pytest.CaptureFixture[str]) -> Command:
    return lambda name, *words: run_command(capsys, name, app.engine.db_path, *words)


@pytest.fixture(params=["ordinary", "async"])
def waiting(request: pytest.FixtureRequest, app: Dura, sandbox: Sandbox) -> Callable[..., Handle[Any]]:
    """Spawns a task that waits for `paid`, as the type that is the first of a list at the time."""
    lists: list[list[Any]] = []

    def ordinary(ctx: Context, number: int, timeout: int | None) -> str:
        return repr(ctx.scope("eu west").wait_for_event("paid", lists[number][0], timeout=timeout))

    async def in_loop(ctx: AsyncContext, number: int, timeout: int | None) -> str:
        return repr(await ctx.scope("eu west").wait_for_event("paid", lists[number][0], timeout=timeout))

    task = app.task(name="order")(ordinary if request.param == "ordinary" else in_loop)

    def spawn(kinds: list[Any], timeout: int | None = None) -> Handle[Any]:
        lists.append(kinds)
        handle = task.spawn(len(lists) - 1, timeout)
        sandbox.drain()
        return handle

    return spawn


def test_a_payload_that_fits_no_waiting_task_is_not_emitted(
    app: Dura, sandbox: Sandbox, dura: Command, waiting: Callable[..., Handle[Any]]
) -> None:
    handle, _ = waiting([bool]), waiting([Payment])
    before = dump(app.engine.db_path)
    refused = dura("emit", "paid")
    assert (refused.code, refused.out) == (2, "")
    assert all(each in refused.err for each in ("must be true or false, not null", "cents", "--force"))
    assert dump(app.engine.db_path) == before
    assert dura("emit", "paid", "--payload", "true").code == 0
    assert "was already emitted" in dura("emit", "paid").err
    sandbox.drain()
    assert handle.result() == "True"


def test_nothing_is_refused_while_one_task_takes_anything(
    dura: Command, waiting: Callable[..., Handle[Any]]
) -> None:
    waiting([bool])
    waiting([Any])
    assert "woke 2 tasks" in dura("emit", "paid").out


def test_a_wait_whose_deadline_has_passed_does_not_count(
    app: Dura, dura: Command, waiting: Callable[..., Handle[Any]]
) -> None:
    waiting([bool], timeout=60)
    app.engine.database.write(
        lambda tx: tx.execute("UPDATE waits SET timeout_at = '2001' || substr(timeout_at, 5)")
    )
    assert dura("emit", "paid").code == 0


def test_force_emits_the_type_of_a_deploy_that_the_task_has_not_seen(
    sandbox: Sandbox, dura: Command, waiting: Callable[..., Handle[Any]]
) -> None:
    handle = waiting(kinds := [bool])
    kinds[0] = Refund
    assert dura("emit", "paid", "--payload", '{"cents": 5}').code == 2
    assert dura("emit", "paid", "--payload", '{"cents": 5}', "--force").code == 0
    sandbox.drain()
    assert handle.result() == "Refund(cents=5)"


@pytest.mark.parametrize("later", [Refund, Any])
def test_a_replay_records_the_type_of_a_deploy(
    app: Dura, sandbox: Sandbox, dura: Command, later: Any
) -> None:
    kinds: list[Any] = [bool]

    @app.task
    async def order(ctx: AsyncContext) -> None:
        await asyncio.gather(ctx.wait_for_event("paid", kinds[0]), ctx.sleep("remind", 60))

    handle = order.spawn()
    sandbox.drain()
    kinds[0] = later
    sandbox.advance(minutes=2)
    assert dura("emit", "paid", "--payload", '{"cents": 5}').code == 0
    sandbox.drain()
    assert handle.status() == "completed"


@pytest.mark.posix(reason="the command is read as sh reads it")
def test_the_command_that_why_prints_replaces_a_payload(
    app: Dura,
    sandbox: Sandbox,
    dura: Command,
    waiting: Callable[..., Handle[Any]],
    capsys: pytest.CaptureFixture[str],
) -> None:
    handle = waiting([bool])
    assert app.emit("paid", None)
    sandbox.advance(minutes=2)
    assert "`dura why` prints" in json.dumps(dura("status", "--json").json["problems"])
    advice = dura("why", handle.task_id, "--json").json["advice"]
    assert "JSON is true or false" in advice
    _, *words, _ = split(re.findall("`(.*)`", advice)[0])
    give = partial(run_command, capsys, *words)
    refused = give("7")
    assert refused.code == 2
    assert "must be true or false" in refused.err
    assert give("false").code == give("true").code == 0
    sandbox.drain()
    assert handle.result() == "True"
    assert rows(app.engine.db_path, "SELECT payload FROM events") == [("null",)]


def test_a_payload_is_replaced_although_other_branches_have_gone_on(
    app: Dura, sandbox: Sandbox, dura: Command, done: list[object]
) -> None:
    @app.task
    async def order(ctx: AsyncContext) -> int:
        async with asyncio.TaskGroup() as group:
            paid = group.create_task(ctx.wait_for_event("paid", int))
            try:
                await asyncio.wait([paid])
            finally:
                await asyncio.shield(ctx.step("log", done.append, "log"))
        return paid.result()

    handle = order.spawn()
    sandbox.drain()
    app.emit("paid", "much")
    sandbox.advance(minutes=2)
    assert done == ["log"]
    assert dura("set-result", handle.task_id, "paid", "--value", "5").code == 0
    sandbox.drain()
    assert (handle.result(), done) == (5, ["log"])


@pytest.mark.parametrize("refused_at_first", [False, True])
def test_a_payload_that_earlier_code_has_used_is_never_replaced(
    app: Dura, sandbox: Sandbox, dura: Command, refused_at_first: bool
) -> None:
    kinds: list[Any] = [Refund if refused_at_first else int]

    @app.task
    def order(ctx: Context) -> None:
        ctx.step("ship", repr, ctx.wait_for_event("paid", kinds[0]))
        ctx.sleep("transit", "1h")

    app.emit("paid", 5)
    handle = order.spawn()
    sandbox.drain()
    kinds[0] = int
    sandbox.advance(minutes=2)
    give = partial(dura, "set-result", handle.task_id, "paid", "--value", '{"cents": 6}')
    assert "never overwritten" in give().err
    kinds[0] = Refund
    sandbox.advance(minutes=60)
    why = dura("why", handle.task_id, "--json").json
    assert why["why"][0]["cause"] == "cannot_run"
    assert "payload" not in why["advice"]
    assert "never overwritten" in give().err
