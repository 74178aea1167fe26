"""The statements that programs are made of.

A template is the source of an async function; `generator.source_of` derives the ordinary twin. In a template, `$n` is the
statement's number, `$BLOCK` and the other upper-case names stand for further statements, and a lower-case name stands for
one of the statement's choices. The first choice is the plainest. `vocabulary.py` has the names that templates use.

No template has an effect between steps, except through dura (`Rule.CODE_RUNS_AGAIN`), and no step changes anything that
the function reads afterwards (`Rule.CHANGES_ARE_LOST`).
"""

import re
import textwrap
from dataclasses import dataclass
from typing import Final

_STORE_WRITES: Final = {"emit", "add schedule", "remove schedule", "cancel another task", "answer", "publish"}

FORBIDDEN_IN: Final[dict[str, set[str]]] = {
    "BLOCK": set(),
    # Clean-up code sees every exception that leaves this block: `Rule.FINALLY_PRECEDES_A_RETRY`.
    "GUARDED": {"glitch"},
    # The body of `except*`. Python refuses `return` there, and would put a glitch into a group with real errors.
    "GROUP_HANDLER": {"return", "glitch"},
    # Runs beside another branch, and so must share nothing with it: `Rule.BRANCHES_INTERLEAVE`.
    "BRANCH": {"glitch", "be cancelled", *_STORE_WRITES},
}
"""The kinds of blocks, and the statements that they cannot contain at any depth."""

BLOCK_LINE: Final = re.compile(rf"^( *)\$({'|'.join(FORBIDDEN_IN)})$", re.MULTILINE)


@dataclass(frozen=True, kw_only=True)
class Statement:
    name: str
    template: str
    choices: dict[str, tuple[str, ...]]

    @property
    def blocks(self) -> list[str]:
        """The kinds of its blocks, from top to bottom."""
        return [kind for _, kind in BLOCK_LINE.findall(self.template)]

    @property
    def needs_asyncio(self) -> bool:
        return "asyncio." in self.template


STATEMENTS: Final[dict[str, Statement]] = {}


def _add(name: str, template: str, **choices: tuple[str, ...]) -> None:
    STATEMENTS[name] = Statement(name=name, template=textwrap.dedent(template).strip(), choices=choices)


_ERRORS: Final = (
    "Oops('x')",
    "KeyError('k')",
    "GiveUp('no')",
    "Refused('no')",
    "Hopeless('no')",
    "HttpError('/pay', status=402)",
    "FileNotFoundError(2, 'missing')",
    "TimeoutError()",
    r"Oops('a\0\udc80', 1.5, None)",
    "caused(Oops('x'), HttpError('/pay', status=503))",
    "ExceptionGroup('g', [GiveUp('no')])",
    "ExceptionGroup('g', [Oops('x'), KeyError('k')])",
    "ExceptionGroup('g', [ExceptionGroup('h', [Hopeless('no')])])",
)
_STEP_ERRORS: Final = (
    *_ERRORS,
    "RetryAfter(1)",
    "ExceptionGroup('g', [RetryAfter(1)])",
    "SystemExit(3)",
    "StopIteration()",
    "CancelledError()",
)
_WORK: Final = ("awork", "work", "partial(awork)", "logged(awork)", "lambda effect: awork(effect)")
_LOOKS: Final = ("error$n", "error$n.__context__")

# Steps

_add("step", "await ctx.step(s.step($n), $work, s.effect($n))", work=_WORK)
_add(
    "failing step",
    "await ctx.step(s.step($n), $fail, s.effect($n), lambda: $error, times=$times)",
    fail=("afail", "fail"),
    error=_STEP_ERRORS,
    times=("9", "1"),
)
_add(
    "fallback",
    """
    try:
        await ctx.step(s.step($n), $fail, s.effect($n), lambda: $error, times=9)
    except StepFailed as error$n:
        s.see($look)
        $BLOCK
    """,
    fail=("afail", "fail"),
    error=_STEP_ERRORS,
    look=_LOOKS,
)
_add(
    "branch on the cause",
    """
    try:
        await ctx.step(s.step($n), afail, s.effect($n), lambda: $error, times=9)
    except StepFailed as error$n:
        if isinstance(error$n.__cause__, HttpError) and error$n.__cause__.status == 402:
            $BLOCK
        else:
            $BLOCK
    """,
    error=("HttpError('/pay', status=402)", "HttpError('/pay', status=500)", "Oops('x')"),
)
_add(
    "generator as a step",
    "await ctx.step(Step(s.name($n), discard_result=True), $pages, s.effect($n))",
    pages=("apages", "pages", "logged(apages)"),
)

# Values and mutation

_add(
    "result",
    """
    async def make$n() -> $typed_value
    s.value = await ctx.step(s.step($n), $decorator(make$n))
    s.see(s.value)
    """,
    typed_value=(
        "list: return [1]",
        "list: return s.box",
        "list: return [[0]] * 2",
        "dict[int, str]: return {2: 'b', 1: 'a'}",
        "tuple[int, ...]: return (1,)",
        "set[int]: return {8, 0, 16}",
        "float: return -0.0",
        "bytes: return b'x'",
        r"str: return 'a\0\udc80'",
        "Decimal: return Decimal('1.10')",
        "timedelta: return timedelta(9, 0, 1)",
        "Cart: return Cart([1])",
        "list[Cart]: return [Cart([])]",
        "None: return None",
    ),
    decorator=("", "logged"),
)
_add("mutate", "s.see(change($what))", what=("s.box", "s.value"))
_add("set a context variable", "USER.set('user $n')")
_add("read a context variable", "s.see(USER.get())")
_add(
    "step reads",
    "s.see(await ctx.step(s.step($n), lambda: show($what)))",
    what=("s.box", "s.value", "USER.get()"),
)

# Waits, failures and clean-up

_add("sleep", "await ctx.sleep(s.name($n), 5)")
_add(
    "wait in vain",
    "s.see(await ctx.wait_for_event(s.name($n), timeout=5$default))",
    default=(", default=0", ""),
)
_add("be cancelled", "await ctx.wait_for_event(CANCELLATION + s.name($n))")
_add("glitch", "glitch($n)")
_add("raise", "raise $error$cause", error=_ERRORS, cause=("", " from None", " from Oops('cause')"))
_add("return", "return")
_add(
    "undo",
    "ctx.on_failure(s.name($n), $work, s.effect($n))",
    work=(*_WORK, "apages", "pages", "work_as_user"),
)
_add(
    "on_exit",
    """
    async with ctx.on_exit(s.name($n), $work, s.effect($n)):
        $BLOCK
    """,
    work=("awork", "work", "apages", "partial(afail, error=lambda: Oops('x'), times=1)"),
)

# Other tasks, and other writes to the store

_add("spawn", "await $child.aspawn($what)", child=("child", "paging_child"), what=("$n", "0", "s.box"))
_add("child's result", "s.see(await (await child.aspawn($what)).aresult())", what=("$n", "s.box", "'fail'"))
_add(
    "cancel a child in finally",
    """
    handle$n = await child.aspawn($n)
    try:
        s.see(await handle$n.aresult())
    finally:
        await handle$n.acancel()
    """,
)
_add(
    "map",
    "s.see(list(await ctx.map(s.name($n), child, $items)))",
    items=("[$n, 0]", "[]", "iter([$n, $n])", "[$n, 'fail']"),
)
_add(
    "retried step spawns",
    "await ctx.step(s.step($n), $spawns, child, s.name($n))",
    spawns=("spawn_same", "spawn_other"),
)
_add("emit", "s.see(app.emit(EVENT))")
_add("add schedule", "app.add_schedule(SCHEDULE, '1d', child, $what)", what=("0", "$n"))
_add("remove schedule", "s.see(app.remove_schedule(SCHEDULE))")
_add("cancel another task", "await sleeper.acancel()")
_add(
    "answer",
    """
    try:
        app.answer(asker, True)
    except AlreadyAnswered:
        s.see('answered already')
    """,
)
_add("publish", "ctx.publish($n)")

# Python's own control flow

_add(
    "except",
    """
    try:
        $BLOCK
    except $caught as error$n:
        s.see($look)
        $BLOCK
        $ending
    """,
    caught=("CAUGHT", "StepFailed", "Oops"),
    look=_LOOKS,
    ending=("pass", "raise", "raise Oops('y') from error$n"),
)
_add(
    "else",
    """
    try:
        $BLOCK
    except CAUGHT as error$n:
        s.see(error$n)
    else:
        $BLOCK
    """,
)
_add(
    "except everything",
    """
    try:
        $GUARDED
    except BaseException:
        $BLOCK
        raise
    """,
)
_add(
    "except*",
    """
    try:
        $BLOCK
    except* (StepFailed, Oops) as error$n:
        s.see(error$n)
        $GROUP_HANDLER
    except* KeyError:
        $GROUP_HANDLER
    """,
)
_add(
    "finally",
    """
    for _ in range($times):
        try:
            $GUARDED
        finally:
            $BLOCK
            $ending
    """,
    times=("1", "2"),
    ending=("pass", "continue", "raise Oops('z')"),
)
_add(
    "loop",
    """
    for i$n in range(2):
        $BLOCK
        if i$n == 0:
            $jump
        $BLOCK
    """,
    jump=("pass", "break", "continue"),
)
_add(
    "suppress",
    """
    with suppress(*CAUGHT):
        $BLOCK
    """,
)
_add(
    "context manager",
    """
    @asynccontextmanager
    async def manager$n():
        try:
            yield
        finally:
            $BLOCK
    async with manager$n():
        $GUARDED
    """,
)
_add(
    "exit stack",
    """
    async with AsyncExitStack() as stack$n:
        stack$n.push_async_callback(ctx.step, s.step($n), work, s.effect($n))
        $GUARDED
    """,
)
_add(
    "decorated closure",
    """
    @logged
    async def inner$n(ctx):
        $BLOCK
    await inner$n($context)
    """,
    context=("ctx", "ctx.scope('scope $n')"),
)
_add(
    "generator",
    """
    async def numbers$n():
        try:
            $GUARDED
            yield 1
            yield 2
        finally:
            $BLOCK
    async with aclosing(numbers$n()) as generator$n:
        async for number$n in generator$n:
            s.see(number$n)
            $GUARDED
            $jump
    """,
    jump=("break", "pass"),
)

# asyncio

_add(
    "asyncio task",
    """
    async def inner$n():
        $BLOCK
    await asyncio.$start(inner$n())
    """,
    start=("create_task", "shield", "gather"),
)
_add(
    "task group",
    """
    async def inner$n():
        $BLOCK
    async with asyncio.TaskGroup() as group$n:
        waiting$n = group$n.create_task(ctx.wait_for_event(s.name($n)))
        await asyncio.wait([group$n.create_task(inner$n())])
        waiting$n.cancel()
    """,
)
_add(
    "gather",
    """
    async def left$n(s):
        $BRANCH
    async def right$n(s):
        $BRANCH
    branches$n = s.branch($n), s.branch($n)
    s.see(await asyncio.gather(left$n(branches$n[0]), right$n(branches$n[1]), return_exceptions=True))
    s.see([branch.seen for branch in branches$n])
    """,
)
