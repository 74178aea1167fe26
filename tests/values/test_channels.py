"""A value arrives as what was sent, through every channel, in the first run and in a replay.

If dura cannot know which member of a union was meant, it has to refuse the value.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from itertools import chain, count, product
from random import Random
from typing import Any, Final

import pytest

from cli.program.shop import run_command
from dura import ActionRefused, Context, Dura, GiveUp, NotStorable, Step, TaskFailed, Unfit
from dura.testing import Sandbox
from support.processes.sandboxes import sandbox_on
from support.runner.searching import SOAK, usual_or_new
from values.unions import UNIONS

pytestmark = [pytest.mark.search, pytest.mark.server]

_TAGGED: Final = ("tagged answer", "tagged set-result")

EXCEPTIONS: Final = {
    "pydantic's JSON names no class inside a model, so dura refuses a model that would change": [
        ("field of a model", channel)
        for channel in (
            "parameter by object", "parameter from a schedule", "parameter of a restart",
            "result of a step", "result of a task", "result of a child", "answer", "message", "event", "stream",
        )
    ],
    "pydantic reads the fields of a model itself, and knows no tags, so the commands refuse them": [
        *product(["field of a model", "field of a model with a literal"], _TAGGED)
    ],
    "a union with only one class needs no tag, so the commands refuse it": [
        *product(["optional model"], _TAGGED)
    ],
}  # fmt: skip
"""For each reason, the unions and channels that should be exact, but may refuse a value."""

KNOWN_FAULTS: Final = {
    "pydantic chooses the first member for JSON that a person has typed": [
        *product(
            ["field of a model"],
            ["parameter by name", "parameter from the command", "typed answer", "set-result"],
        )
    ],
}
"""For each fault, the unions and channels that show it."""

_TYPED: Final = ("typed answer", "set-result", "parameter from the command", "parameter by name")
"""The channels of plain JSON, where the standard spelling of a UUID means a UUID, and no `str` can be meant."""

_numbers: Final = count()


class RefusedError(Exception):
    """The command has refused the value."""


@dataclass(kw_only=True)
class Trip:
    """One value on its way to a task, which records what it reads in each run."""

    sandbox: Sandbox
    app: Dura
    capsys: pytest.CaptureFixture[str]
    union_name: str
    sent: Any
    arrived: list[Any] = field(default_factory=list)
    task_names: list[str] = field(default_factory=list)

    @property
    def union(self):
        return UNIONS[self.union_name]

    def task(self, function, **annotations):
        """Declare a task under a new name."""
        function.__annotations__.update(annotations)
        self.task_names.append(name := f"task_{next(_numbers)}")
        return self.app.task(function, name=name)

    @cached_property
    def taker(self):
        """A task that takes the value as its parameter."""

        def take(ctx: Context, value) -> None:
            self.record(ctx, value)

        return self.task(take, value=self.union.annotation)

    def giver(self):
        """Declare a task that returns the value."""
        return self.task(lambda: self.sent, **{"return": self.union.annotation})

    def reader(self, read):
        """Start a task that gets the value from `read(ctx, annotation)`, and return its handle."""

        def get(ctx: Context) -> None:
            self.record(ctx, read(ctx, self.union.annotation))

        handle = self.task(get).spawn()
        self.sandbox.drain()
        return handle

    def record(self, ctx, value):
        self.arrived.append(value)
        ctx.sleep("cause a replay", 1)

    def text(self, *, with_tag=False):
        """Return the value as an argument of a command, where a string needs no quotes."""
        typed = self.union.typed(self.sent, with_tag=with_tag)
        return typed if isinstance(typed, str) else json.dumps(typed)

    def command(self, name, *arguments):
        done = run_command(self.capsys, name, self.app.engine.database.address, *arguments)
        if done.code == 2 and "usage:" not in done.err:
            raise RefusedError(done.err)
        assert done.code == 0, done.err


def parameter_by_object(trip):
    trip.taker.spawn(trip.sent)


def parameter_by_name(trip):
    trip.app.engine.spawn_task(name=trip.taker.name, params={"value": trip.union.typed(trip.sent)})


def parameter_from_command(trip):
    trip.command("spawn", trip.taker.name, f"value={trip.text()}")


def register_takers(trips):
    """Start and stop a pool, which tells the command the types of the parameters."""
    assert all(trip.taker for trip in trips)
    with trips[0].app.workers(1):
        pass


def parameter_from_schedule(trip):
    trip.app.add_schedule("hourly", 3600, trip.taker, trip.sent)
    trip.sandbox.advance(hours=1)
    trip.app.remove_schedule("hourly")


def parameter_of_restart(trip):
    def again(ctx: Context, value, is_first: bool) -> None:
        if is_first:
            ctx.restart(trip.sent, is_first=False)
        trip.record(ctx, value)

    trip.task(again, value=trip.union.annotation).spawn(trip.union.values(Random(0))[0], is_first=True)


def result_of_step(trip):
    trip.reader(lambda ctx, kind: ctx.step(Step("get", returns=kind), lambda: trip.sent))


def result_of_task(trip):
    task = trip.giver()
    handle = task.spawn()
    trip.arrived += [handle.result(), task.handle(handle.task_id).result()]


def result_of_child(trip):
    child = trip.giver()
    trip.reader(lambda ctx, _: ctx.spawn(child).result())


def event(trip):
    name = f"event {next(_numbers)}"
    trip.reader(lambda ctx, kind: ctx.wait_for_event(name, kind))
    trip.app.emit(name, trip.sent)


def answer(trip):
    trip.app.answer(trip.reader(_ask), trip.sent)


def answer_from_command(trip, *, with_tag=False):
    trip.command("answer", trip.reader(_ask).task_id, trip.text(with_tag=with_tag))


def message(trip):
    trip.reader(lambda ctx, kind: ctx.receive("get", kind)).send(trip.sent)


def stream(trip):
    def publish(ctx: Context) -> None:
        ctx.publish(trip.sent)

    handle = trip.task(publish).spawn()
    trip.sandbox.drain()
    trip.arrived += [item.value for _ in range(2) for item in handle.stream(trip.union.annotation)]


def set_result(trip, *, with_tag=False):
    def fail():
        raise GiveUp("the service is gone")

    handle = trip.reader(lambda ctx, kind: ctx.step(Step("get", returns=kind), fail))
    value = json.dumps(trip.union.typed(trip.sent, with_tag=with_tag))
    trip.command("set-result", handle.task_id, "get", "--value", value)


def _ask(ctx, kind):
    return ctx.ask("get", "Which one?", kind)


@dataclass(frozen=True, kw_only=True)
class Channel:
    """A way to send a value.

    Attributes:
        send: Starts a reader, and sends it the value.
        is_exact: Whether the channel has the means to keep the class of this value.
        one_in: Outside a soak, only one in so many unions is tried. Commands are slow, and several
            channels convert their values with the same code.
        prepare: Called once, before the first value is sent.
    """

    send: Callable[[Trip], None]
    is_exact: Callable[[Trip], bool] = lambda _: False
    one_in: int = 1
    prepare: Callable[[list[Trip]], None] | None = None


def _always(trip):
    return True


CHANNELS: Final = {
    "parameter by object": Channel(send=parameter_by_object, is_exact=_always, one_in=6),
    "parameter from a schedule": Channel(send=parameter_from_schedule, is_exact=_always, one_in=6),
    "parameter of a restart": Channel(send=parameter_of_restart, is_exact=_always, one_in=6),
    "result of a step": Channel(send=result_of_step, is_exact=_always, one_in=6),
    "result of a task": Channel(send=result_of_task, is_exact=_always, one_in=6),
    "result of a child": Channel(send=result_of_child, is_exact=_always, one_in=6),
    "answer": Channel(send=answer, is_exact=_always),
    "message": Channel(send=message, is_exact=_always),
    "tagged answer": Channel(send=partial(answer_from_command, with_tag=True), is_exact=_always, one_in=8),
    "typed answer": Channel(send=answer_from_command, one_in=8),
    "tagged set-result": Channel(send=partial(set_result, with_tag=True), is_exact=_always, one_in=8),
    "set-result": Channel(send=set_result, one_in=8),
    "parameter from the command": Channel(send=parameter_from_command, one_in=8, prepare=register_takers),
    "parameter by name": Channel(send=parameter_by_name, one_in=3),
    "event": Channel(send=event, is_exact=_always),
    "stream": Channel(send=stream, is_exact=_always),
}


@pytest.fixture
def sandbox(server):
    # The command reads the machine's clock, so what it makes due must be in the sandbox's past.
    with sandbox_on(server, datetime(2100, 1, 1, tzinfo=UTC)) as sandbox:
        yield sandbox


@pytest.fixture
def faults_of(sandbox, capsys, count):
    """A function that sends a value of each member of some unions through a channel, and lists the faults."""
    app = Dura("app.db")

    def faults_of(unions, channel_name, seed):
        channel, faults = CHANNELS[channel_name], []
        trips = [
            Trip(sandbox=sandbox, app=app, capsys=capsys, union_name=name, sent=sent)
            for name in unions
            for sent in UNIONS[name].values(Random(f"{seed} {name} {channel_name}"))
            if not (type(sent) is str and channel_name in _TYPED)
        ]
        if channel.prepare:
            channel.prepare(trips)
        for trip in trips:
            refusal = _refusal(trip, channel)
            is_excepted = (trip.union_name, channel_name) in chain(*EXCEPTIONS.values())
            must_be_exact = (trip.union.is_distinct or channel.is_exact(trip)) and not is_excepted
            if fault := _fault(trip, refusal, must_be_exact=must_be_exact):
                faults.append(f"{trip.union_name}: {trip.sent!r} {fault}")
        count("values sent through channels", len(trips))
        return faults

    return faults_of


def _refusal(trip, channel):
    """Send the value, let its reader run twice, and return the error if dura has refused the value."""
    try:
        channel.send(trip)
    except (RefusedError, NotStorable, Unfit) as error:
        return error
    except TaskFailed:
        pass  # The lines below find out why.
    trip.sandbox.drain()
    trip.sandbox.now += timedelta(seconds=1)
    trip.sandbox.drain()
    if not trip.arrived:
        for name in trip.task_names:
            for task in trip.app.find(name=name):
                shown = run_command(
                    trip.capsys, "task", trip.app.engine.database.address, task.task_id, "--json"
                )
                for refusal in ("NotStorable", "It fits both"):
                    if refusal in shown.out:
                        with suppress(ActionRefused):  # It may have failed.
                            trip.app.tasks[name].handle(task.task_id).cancel()
                        return refusal
    return None


def _fault(trip, refusal, *, must_be_exact):
    if refusal is not None:
        return f"was refused: {refusal}" if must_be_exact else None
    # A `repr` shows the classes of fields and items too, which `==` may ignore.
    arrived = [repr(each) for each in trip.arrived]
    is_exact = arrived == [repr(trip.sent)] * 2 and all(each == trip.sent for each in trip.arrived)
    return None if is_exact else f"was read as {arrived} by the first run and the replay"


@pytest.mark.parametrize("seed", usual_or_new([1]))
@pytest.mark.parametrize("channel", CHANNELS)
def test_a_value_arrives_as_it_was_sent_unless_dura_refuses_it(faults_of, channel, seed):
    # Neighbouring channels begin at different unions, so that they do not all try the same ones.
    stride = 1 if SOAK else CHANNELS[channel].one_in
    sample = list(UNIONS)[list(CHANNELS).index(channel) % stride :: stride]
    unions = [union for union in sample if (union, channel) not in chain(*KNOWN_FAULTS.values())]
    faults = faults_of(unions, channel, seed)
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize(
    ("union", "channel"),
    [
        pytest.param(*case, marks=pytest.mark.xfail(reason=reason, raises=AssertionError, strict=True))
        for reason, cases in KNOWN_FAULTS.items()
        for case in cases
    ],
)
def test_the_rule_also_holds_where_a_fault_is_known(faults_of, union, channel):
    faults = faults_of([union], channel, 1)
    assert not faults, "\n".join(faults)
