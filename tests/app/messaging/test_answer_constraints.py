"""Constraints in `Annotated` refuse new answers, and leave stored answers and other values alone."""

import asyncio
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from typing import Annotated, Any, ClassVar, NotRequired, TypedDict

import pytest
from annotated_types import Ge, Gt, Le, Len, Lt, MultipleOf
from pydantic import BaseModel, Field, PositiveInt, StringConstraints

from dura import AsyncContext, Context, Dura, Handle, InvalidValue, Question
from dura.cli import main
from dura.monitor import Monitor
from dura.records import Want
from dura.store.waits.question_json import checksum
from dura.testing import Sandbox
from dura.values.codecs.builder import form_of
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on
from support.stores.clocks import ManualClock
from support.stores.stores import rows

Amount = Annotated[Decimal, Field(gt=0, le=50)]


@dataclass
class Line:
    count: PositiveInt
    discount: int = 0


@dataclass
class EvenLine:
    count: PositiveInt

    def __post_init__(self) -> None:
        if self.count % 2:
            raise ValueError("the count is odd")


class Voucher(TypedDict):
    code: NotRequired[Annotated[str, Len(1, 4)]]


class Refund(BaseModel):
    amount: Decimal = Field(ge=Decimal("0.01"), le=Decimal("99.99"))


@dataclass(frozen=True)
class Slider:
    le: int


class AtMost(Le):
    pass


class Stock(int, Enum):
    """Unlike that of an `IntEnum`, the text of a member is not a number."""

    FULL = 5


class Note(BaseModel):
    max_length: ClassVar[int] = 2
    content: Amount | str


app = Dura("never_opened.db")
deployed: dict[str, Any] = {}


@app.task
def ask(ctx: Context) -> str:
    answer = ctx.ask("value", "Which value?", deployed["kind"])
    ctx.sleep("rest", "1h")
    return str(answer)


@app.task
async def ask_async(ctx: AsyncContext) -> None:
    await ctx.ask("value", "Which value?", Amount)


@app.task
def ask_all(ctx: Context) -> None:
    ctx.ask_all(Question("value", "Which value?", Amount))


@app.task
async def ask_and_sleep(ctx: AsyncContext) -> None:
    await asyncio.gather(ctx.ask("value", "Which value?", deployed["kind"]), ctx.sleep("rest", "1h"))


@app.task
def count(ctx: Context, number: PositiveInt) -> list[PositiveInt]:
    late = ctx.ask("late", "How many?", PositiveInt, timeout="1m", default=-3)
    return [number, ctx.receive("message", PositiveInt), late]


@pytest.fixture
def sandbox(server: LocalServer | None, clock: ManualClock) -> Iterator[Sandbox]:
    with sandbox_on(server, clock.moment) as sandbox:
        yield sandbox


def asked(sandbox: Sandbox, kind: Any, task: Any = ask) -> Handle[Any]:
    deployed["kind"] = kind
    handle: Handle[Any] = task.spawn()
    sandbox.drain()
    return handle


def is_accepted(handle: Handle[Any], answer: Any) -> bool:
    try:
        app.engine.answer_question(task_id=handle.task_id, step="value", answer=answer)
    except InvalidValue:
        return False
    return True


@pytest.mark.parametrize(
    ("kind", "good", "bad"),
    [
        (Amount, "50", ["5000", "50.01", 50.01, "0", 0]),
        (Annotated[int, Ge(1), Lt(5)], 1, [0, 5]),
        (Annotated[int, AtMost(5)], 5, [6]),
        (Annotated[int, Le(2**60 + 1)], 2**60 + 1, [2**60 + 2]),
        (Annotated[int, Le(Stock.FULL)], 5, [6]),
        (Annotated[int, MultipleOf(6)], 12, [13]),
        (Annotated[float, Ge(1e23)], 1e23, [1e22]),
        (Annotated[float, Lt(10**23)], 9e22, [2e23]),
        (Annotated[float, Gt(0.5)], 0.6, [0.5]),
        (Annotated[float, Le(Decimal("0.50000000000000000001"))], 0.5, [0.6]),
        (Annotated[PositiveInt, Gt(-5)], -4, [-5]),
        (Annotated[int, Le(5), Field(description="Crates")], 5, [6]),
        (Annotated[str, Len(2, 3)], "abc", ["a", "abcd"]),
        (Annotated[str, Field(pattern="^a")], "ab", ["ba"]),
        (Annotated[str, StringConstraints(pattern=re.compile("^a"))], "ab", ["ba"]),
        (Annotated[list[int], Len(1, 2)], [1, 2], [[], [1, 2, 3]]),
        (Annotated[tuple[int, int], Len(1, 3)], [1, 2], [[1], [1, 2, 3]]),
        (list[PositiveInt], [1], [[1, 0]]),
        (dict[str, PositiveInt], {"a": 1}, [{"a": 0}]),
        (PositiveInt | None, None, [0]),
        (list[PositiveInt | None], [1], [[0]]),
        (Annotated[int | None, Le(5)], 5, [6]),
        (Annotated[int, Le(0)] | Annotated[int, Ge(9)], 9, [5]),
        (Amount | str, "50", ["5000", "5E+3", "Infinity"]),
        (Annotated[str | Decimal, Le(50)], "all", ["5000"]),
        (list[Amount | str], ["all", "50"], [["all", "5000"]]),
        (PositiveInt | str, "0", [0]),
        (Note | str, "longer", []),
        (tuple[PositiveInt, Note], [1, {"content": "5000"}], []),
        (Line, {"count": 1, "discount": -1}, [{"count": 0}]),
        (Voucher, {"code": "a"}, [{"code": "abcde"}]),
        (Annotated[Decimal, Field(decimal_places=2)], "1.25", ["1.255", "1e100"]),
        (Annotated[Decimal, Field(decimal_places=2, multiple_of=0.05)], "1.25", ["1.26"]),
        (Annotated[Decimal, Ge(0.01)], "0.01", ["0.00999999999999999999"]),
        (Annotated[Decimal, Ge(Decimal("0.3"))], 0.3, [0.29]),
        (Annotated[Decimal, Lt(Decimal("0.01"))], "0.009", ["0.01", 0.01]),
        (
            Annotated[Decimal, Le(Decimal("9999999999999999.99"))],
            "9999999999999999.99",
            ["10000000000000000", 10**16],
        ),
        (Refund, {"amount": "0.01"}, [{"amount": "0.009"}]),
        (Refund, {"amount": "99.99"}, [{"amount": "99.991"}]),
        (Annotated[int, Slider(le=1)], 2, []),
        (Annotated[int, Le(Fraction(1, 2))], 0, []),
        (Annotated[float, Le(float("inf"))], 1e300, []),
        (Annotated[date, Ge(date(2020, 1, 1))], "2026-01-31", []),
        (Annotated[bytes, Len(0, 1)], "YQ==", []),
        (Annotated[str, Field(pattern=re.compile("^a", re.IGNORECASE))], "Ab", []),
    ],
)
def test_only_an_answer_within_its_constraints_is_accepted(
    sandbox: Sandbox, kind: Any, good: Any, bad: list[Any]
) -> None:
    handle = asked(sandbox, kind)
    assert [answer for answer in bad if is_accepted(handle, answer)] == []
    assert is_accepted(handle, good)
    sandbox.advance("2h")
    assert handle.status() == "completed"


@pytest.mark.parametrize("task", [ask, ask_async, ask_all])
def test_command_refuses_an_answer_and_names_the_bound(
    sandbox: Sandbox, task: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    handle = asked(sandbox, Amount, task)
    assert main(["answer", app.engine.db_path, handle.task_id, "5000"]) != 0
    assert "50 or less" in capsys.readouterr().err
    main(["why", app.engine.db_path, handle.task_id])
    assert "Which value?" in capsys.readouterr().out
    assert main(["answer", app.engine.db_path, handle.task_id, "50"]) == 0


@pytest.mark.parametrize(
    ("kind", "typed", "arrives_as"),
    [
        (Amount | str, "50", Decimal(50)),
        (Amount | str, "5000", None),
        (Amount | str, "05000", "05000"),
        (Amount | str, "nan", "nan"),
        (Amount | int, "5000", 5000),
    ],
)
def test_another_member_of_a_union_lets_no_decimal_exceed_its_bound(
    sandbox: Sandbox, kind: Any, typed: str, arrives_as: Any
) -> None:
    arrived, shop = [], Dura("never_opened.db")
    sandbox.add(shop)

    @shop.task
    def refund(ctx: Context) -> None:
        arrived.append(ctx.ask("value", "How much?", kind))

    handle = refund.spawn()
    sandbox.drain()
    assert (main(["answer", app.engine.db_path, handle.task_id, typed]) != 0) is (arrives_as is None)
    sandbox.drain()
    assert repr(arrived) == repr([] if arrives_as is None else [arrives_as])


@pytest.mark.parametrize(
    ("stored", "form"), [(None, {"type": "integer"}), ('"Which value?"', {})], ids=["intact", "damaged"]
)
def test_monitor_shows_the_own_form_of_a_question_without_constraints(
    sandbox: Sandbox, stored: str | None, form: dict[str, str]
) -> None:
    asked(sandbox, int)
    if stored:
        app.engine.database.write(lambda tx: tx.changes("UPDATE waits SET question = ?", (stored,)))
    with Monitor(app.engine.db_path, clock=app.engine.now) as monitor:
        [listed] = monitor.snapshot(Want(questions=5)).questions
    assert listed.question is not None
    assert json.loads(listed.question.form) == form


def test_monitor_shows_the_constraints_that_the_stored_question_lacks(sandbox: Sandbox) -> None:
    handle = asked(sandbox, Annotated[Decimal, Field(gt=Decimal("0.01"), le=50)])
    with Monitor(app.engine.db_path, clock=app.engine.now) as monitor:
        snapshot = monitor.snapshot(Want(questions=5, task_id=handle.task_id))
    assert snapshot.task is not None
    for question in (snapshot.questions[0].question, snapshot.task.waits[0].question):
        assert question is not None
        form = json.loads(question.form)
        assert (form["exclusiveMinimum"], form["maximum"]) == (0.01, 50)
    [(stored,)] = rows(app.engine.db_path, "SELECT question FROM waits")
    assert "maximum" not in stored


@pytest.mark.parametrize("kind", [int, int | None, Annotated[int, Field(description="Crates")], Refund])
def test_question_without_constraints_stores_no_second_form(sandbox: Sandbox, kind: Any) -> None:
    asked(sandbox, kind)
    assert rows(app.engine.db_path, "SELECT answer_form FROM waits") == [(None,)]


def test_unread_answer_is_asked_again_after_a_deploy_adds_a_constraint(sandbox: Sandbox) -> None:
    handle = asked(sandbox, int)
    assert is_accepted(handle, 80)
    deployed["kind"] = Annotated[int, Le(50)]
    sandbox.drain()
    assert is_accepted(handle, 40)
    sandbox.advance("2h")
    assert handle.result() == "40"


@pytest.mark.parametrize(("kind", "accepts"), [(int, True), (Annotated[int, Le(5)], False)])
def test_replay_updates_the_constraints_without_asking_again(
    sandbox: Sandbox, kind: Any, accepts: bool
) -> None:
    handle = asked(sandbox, Annotated[int, Le(5 if accepts else 50)], ask_and_sleep)
    before = [each.event_name for each in app.engine.open_questions(handle.task_id)]
    deployed["kind"] = kind
    sandbox.advance("2h")
    assert [each.event_name for each in app.engine.open_questions(handle.task_id)] == before
    assert is_accepted(handle, 20) is accepts


def test_question_that_is_asked_again_keeps_its_constraints(sandbox: Sandbox) -> None:
    handle = asked(sandbox, EvenLine)
    assert is_accepted(handle, {"count": 1})
    [(payload,)] = rows(app.engine.db_path, "SELECT payload FROM events")
    assert json.loads(payload)["form"] == checksum(form_of(EvenLine))
    sandbox.drain()
    assert not is_accepted(handle, {"count": 0})
    assert is_accepted(handle, {"count": 2})


def test_parameters_messages_defaults_and_results_are_not_checked(sandbox: Sandbox) -> None:
    handle = count.spawn(-1)
    handle.send(-2)
    sandbox.advance("2m")
    assert handle.result() == [-1, -2, -3]


@dataclass
class Review:
    is_fine: bool
    why: Annotated[str, Field(min_length=3)] = ""


class Widget(BaseModel):
    pattern: str = "###-####"
    metadata: None = None


@pytest.mark.parametrize(
    ("kind", "answer"),
    [
        (Review, Review(True)),
        (Annotated[str, Widget()], "555-1234"),
        (Annotated[str, Field(pattern="^[[:alpha:]]+$")], "abc"),
        (Annotated[Decimal, Field(decimal_places=18)], Decimal("20000000000.5")),
    ],
    ids=["a default", "a model as metadata", "a POSIX class", "many digits"],
)
def test_an_answer_that_pydantic_accepts_is_not_refused(sandbox, app, done, kind, answer):
    @app.task
    def review(ctx: Context) -> None:
        done.append(ctx.ask("review", "Fine?", kind))

    handle = review.spawn()
    sandbox.drain()
    if kind is Review:
        with pytest.raises(InvalidValue, match="at least 3"):
            app.answer(handle, Review(True, "no"))
    app.answer(handle, answer)
    sandbox.drain()
    assert done == [answer]
