"""Generated tasks with `with app.transaction()` blocks neither repeat nor lose a child or a message.

A program spawns and sends, inside and outside of blocks and savepoints. Its sleeps and failed attempts make
dura replay it. `DURA_TEST_SEEDS=17` or `0-999` runs those seeds, and a failure shows the program.
"""

import asyncio
import json
import logging
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from random import Random
from textwrap import indent
from typing import Any, Final, Literal

import pytest

from app.stored import stored
from dura import AsyncContext, Context, Dura
from support.postgres.server import LocalServer
from support.processes.sandboxes import sandbox_on
from support.runner.searching import batches
from support.stores.counts import Count

pytestmark = [pytest.mark.search, pytest.mark.server]

MAX_NESTED_SAVEPOINTS: Final = 3

CALLS_IN_BLOCKS: Final = {
    "spawn": "child.spawn({!r})",
    "tx.spawn": "tx.spawn(child, {!r})",
    "send": "inbox.send({!r})",
    "tx.send": "tx.send(inbox, {!r})",
}
AWAITED_CALLS: Final = {"spawn": "await child.aspawn({!r})", "send": "await inbox.asend({!r})"}

When = Literal["always", "is_first", "not is_first"]
"""The executions that enter a part. `is_first` is true in the first execution that gets so far."""


@dataclass(frozen=True, kw_only=True)
class Call:
    kind: str
    text: str
    uses_handle: bool
    """Whether the program reads the child's id at once, so that dura cannot put off the spawn."""


@dataclass(frozen=True, kw_only=True)
class Part:
    """A block, or a savepoint if it is inside another part."""

    body: Sequence[Call | Part]
    ending: Literal["commit", "roll back", "fail the attempt"]
    when: When = "always"
    is_released: bool = True
    """Whether a savepoint is released. Otherwise it ends with the part around it."""


Statement = Call | Part | Literal["sleep", "fail the attempt", "wait for the children"]


@pytest.mark.slow
@pytest.mark.parametrize("seeds", batches(range(12), range(12, 24)))
def test_committed_spawns_and_messages_happen_exactly_once(
    seeds: range, server: LocalServer | None, count: Count, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL, "dura")  # The logs of the failed attempts would bury the report.
    for seed in seeds:
        program = generate(Random(seed))
        source = source_of(program, is_async=seed % 4 == 3)
        if faults := faults_of(program, source, server):
            pytest.fail("\n".join([f"DURA_TEST_SEEDS={seed}", *faults, source]), pytrace=False)
    count("programs with transaction blocks", len(seeds))


@pytest.mark.parametrize(("rolled_back", "kept"), [("x", "ab"), ("bc", "c")])
def test_using_the_handle_of_a_spawn_that_is_never_committed_does_not_hold_up_the_replay(
    rolled_back: str, kept: str, server: LocalServer | None
) -> None:
    def calls(texts: str) -> list[Call]:
        return [Call(kind="spawn", text=text, uses_handle=text in "xb") for text in texts]

    program: list[Statement] = [Part(body=calls(rolled_back), ending="roll back"), *calls(kept)]
    program += ["sleep", "wait for the children"]
    assert faults_of(program, source_of(program, is_async=False), server) == []


def generate(random: Random) -> list[Statement]:
    """Draw a program. Each uses few kinds of calls and few texts, so that many calls are equal."""
    kinds = random.sample(list(CALLS_IN_BLOCKS), random.randint(1, 4))
    texts, use_rate = "abcdef"[: random.choice([1, 2, 3, 6])], random.choice([0, 0, 0.5])

    def call(kinds: Sequence[str]) -> Call:
        return Call(
            kind=random.choice(kinds), text=random.choice(texts), uses_handle=random.random() < use_rate
        )

    def tries(depth: int) -> list[Part]:
        """The tries of one block or savepoint. A conflict interrupts a try after any of its statements."""
        body: list[Call | Part] = []
        for _ in range(random.randint(1, 3)):
            is_nested = depth < MAX_NESTED_SAVEPOINTS and random.random() < 0.3
            body += tries(depth + 1) if is_nested else [call(kinds)]
        is_released, fate = random.random() < 0.7, random.random()
        if fate < 0.2:
            return [Part(body=_without_handles(body), ending="roll back", is_released=is_released)]
        parts = []
        for _ in range(random.choice([0, 1, 1, 2])):
            start = body[: random.randint(1, len(body))]
            when: When = random.choice(["always", "is_first", "is_first", "not is_first"])
            parts.append(Part(body=start, ending="roll back", when=when, is_released=is_released))
        if depth == 0 and fate > 0.9:
            parts.append(Part(body=body, ending="fail the attempt", when="is_first"))
        return [*parts, Part(body=body, ending="commit", is_released=is_released)]

    program: list[Statement] = []
    for _ in range(random.randint(2, 6)):
        draw = random.random()
        if draw < 0.5:
            program += tries(0)
        elif draw < 0.7:
            program.append(call([kind.removeprefix("tx.") for kind in kinds]))
        else:
            program.append(random.choice(["sleep", "sleep", "fail the attempt", "wait for the children"]))
    return [*program, "sleep", "wait for the children"]


def committed(statements: Sequence[Statement]) -> Iterator[Call]:
    """The model: a call must happen once if every part around it commits, and otherwise never."""
    for each in statements:
        if isinstance(each, Call):
            yield each
        elif isinstance(each, Part) and each.ending == "commit":
            yield from committed(each.body)


def source_of(program: Sequence[Statement], *, is_async: bool) -> str:
    """The program as a task's function. An async one opens its blocks on a thread, one after another."""
    lines, wait = ["handles = []"], "await " if is_async else ""
    for number, each in enumerate(program):
        if isinstance(each, Call):
            lines.append(_call_source(each, AWAITED_CALLS if is_async else CALLS_IN_BLOCKS, is_kept=True))
        elif isinstance(each, Part):
            block = _part_source(each, depth=0, is_kept=True)
            if is_async:
                block = f"def block():\n{_indented(block)}\nawait asyncio.to_thread(block)"
            lines += [f"is_first = reaches({number})", block]
        elif each == "sleep":
            lines.append(f"{wait}ctx.sleep('sleep {number}', 1)")
        elif each == "fail the attempt":
            lines.append(f"if reaches({number}): raise ConnectionError")
        else:
            result = "await each.aresult()" if is_async else "each.result()"
            lines.append(f"results.append([(each.task_id, {result}) for each in handles])")
    head = "async def parent(ctx: AsyncContext):" if is_async else "def parent(ctx: Context):"
    return f"{head}\n{_indented(*lines)}"


def faults_of(program: Sequence[Statement], source: str, server: LocalServer | None) -> list[str]:
    """Run a program to its end, and describe how the outcome differs from the model."""
    reached: set[int] = set()
    results: list[list[tuple[str, str]]] = []

    def reaches(number: int) -> bool:
        is_first = number not in reached
        reached.add(number)
        return is_first

    with sandbox_on(server) as sandbox:
        app = Dura("app.db")

        @app.task(name="child")
        def child(text: str) -> str:
            return text

        # The receiver never starts, so its messages stay in the store.
        inbox = app.task(name="inbox")(lambda: None).options(delay="30d").spawn()
        names: dict[str, Any] = {"asyncio": asyncio, "suppress": suppress}
        names |= {"AsyncContext": AsyncContext, "Context": Context, "app": app, "child": child}
        names |= {"inbox": inbox, "reaches": reaches, "results": results}
        exec(source, names)
        parent = app.task(name="parent", attempts=len(program))(names["parent"]).spawn()
        sandbox.advance(minutes=10)
        faults = [f"the store is damaged: {each}" for each in app.engine.check()]
        if parent.status() != "completed":
            return [*faults, f"the task is {parent.status()}, and has not completed"]
        children = [each.params["text"] for each in app.find(name="child", limit=1000)]
        messages = [json.loads(value) for (value,) in stored(app, "SELECT value FROM dura_messages")]

    spawned = [call.text for call in committed(program) if call.kind.endswith("spawn")]
    sent = [call.text for call in committed(program) if call.kind.endswith("send")]
    for what, found, expected in [("children", children, spawned), ("messages", messages, sent)]:
        if repeated := Counter(found) - Counter(expected):
            faults.append(f"repeated {what}: {sorted(repeated.elements())}")
        if lost := Counter(expected) - Counter(found):
            faults.append(f"lost {what}: {sorted(lost.elements())}")
    last = results[-1]
    if [text for _, text in last] != spawned or len(dict(last)) != len(last):
        faults.append(f"the handles of {spawned} have returned {last}")
    if any(each != last[: len(each)] for each in results):
        faults.append(f"a replay has given a handle another child: {results}")
    return faults


def _without_handles(body: Sequence[Call | Part]) -> list[Call | Part]:
    """Leave out the known fault of the `xfail` test above, which would hide what the rest of the program does."""
    return [
        replace(each, uses_handle=False)
        if isinstance(each, Call)
        else replace(each, body=_without_handles(each.body))
        for each in body
    ]


def _part_source(part: Part, *, depth: int, is_kept: bool) -> str:
    is_kept = is_kept and part.ending == "commit"
    body = [
        _call_source(each, CALLS_IN_BLOCKS, is_kept=is_kept)
        if isinstance(each, Call)
        else _part_source(each, depth=depth + 1, is_kept=is_kept)
        for each in part.body
    ]
    if depth:
        lines = [f"tx.execute('SAVEPOINT level_{depth}')", *body]
        if part.ending == "roll back":
            lines.append(f"tx.execute('ROLLBACK TO level_{depth}')")
        if part.is_released:
            lines.append(f"tx.execute('RELEASE level_{depth}')")
    else:
        if part.ending != "commit":
            body.append("raise KeyError" if part.ending == "roll back" else "raise ConnectionError")
        lines = ["with suppress(KeyError), app.transaction() as tx:", _indented(*body)]
    return "\n".join(lines) if part.when == "always" else f"if {part.when}:\n{_indented(*lines)}"


def _call_source(call: Call, forms: dict[str, str], *, is_kept: bool) -> str:
    source = forms[call.kind].format(call.text)
    if call.kind.endswith("send"):
        return source
    source = f"handle = {source}" + ("; handle.task_id" if call.uses_handle else "")
    return f"{source}; handles.append(handle)" if is_kept else source


def _indented(*lines: str) -> str:
    return indent("\n".join(lines), "    ")
