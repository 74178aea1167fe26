"""Makes a program from a seed: Python source, which the workers execute and a failure prints.

Each function is a task. It takes its context and a `Run` (interpreter.py), which writes the ledger. Programs keep the rules for
users: between their calls, they depend only on what the calls have returned. Every program ends.
"""

import itertools
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

FEATURES: Final = {
    "concurrency": "any asyncio tool",
    "races": "wait, as_completed, and errors that end a gather or TaskGroup",
    "timers": "the sleep and timeouts of asyncio",
    "retries": "failing steps in concurrent branches",
    "shuffles": "items of a map in changing order",
    "spawns": "spawns without a scope or key, and inside steps",
    "rates": "rates of tasks and steps",
    "bursts": "debounced spawns",
    "messages": "sends and receives",
    "streams": "publishing",
    "exits": "blocks of on_exit",
}
"""What can be left out of programs, to narrow down a fault."""

Lines = list[str]


def generate(seed: int, without: Collection[str] = ()) -> str:
    assert set(without) <= FEATURES.keys(), f"only these can be left out: {FEATURES}"
    random = Random(seed)
    writer = _Writer(random, without, is_async=random.random() < 0.75)
    writer.function("main", random.randint(2, 5))
    return "\n\n".join(reversed(writer.functions))


def _under(head: str, lines: Lines) -> Lines:
    return [head, *(f"    {line}" for line in lines)]


@dataclass(frozen=True)
class _Writer:
    """Writes statements for one place in a program."""

    random: Random
    without: Collection[str]
    is_async: bool
    depth: int = 0
    concurrent: bool = False
    scopes: tuple[str, ...] = ()
    functions: list[str] = field(default_factory=list)
    numbers: itertools.count[int] = field(default_factory=itertools.count)

    @property
    def ctx(self) -> str:
        return "ctx" + "".join(f".scope({scope!r})" for scope in self.scopes)

    @property
    def wait(self) -> str:
        return "await " if self.is_async else ""

    def name(self, word: str) -> str:
        return f"{word}{next(self.numbers)}"

    def full(self, name: str) -> str:
        return "/".join((*self.scopes, name))

    def chance(self, probability: float, feature: str = "") -> bool:
        return self.random.random() < probability and feature not in self.without

    def seconds(self) -> float:
        return self.random.choice([0.01, 1, 1, 5, 20])

    def function(self, name: str, length: int) -> None:
        lines = []
        for _ in range(length):
            some = self.statement()
            if self.chance(0.04):
                some.append(f"run.fail_once({self.name('between')!r})")
            lines += self.cleaned_up(f"exit{len(lines)}", some)
        if self.chance(0.12):
            lines += _under("if not run.job.endswith('+'):", [f"{self.wait}ctx.restart(run.job + '+')"])
        if self.chance(0.25):
            lines.append(f"raise {self.random.choice(['GiveUp', 'Fatal'])}('no')")
        self.functions.append("\n".join(_under(f"{'async ' * self.is_async}def {name}(ctx, run):", lines)))

    def cleaned_up(self, name: str, lines: Lines) -> Lines:
        """Perhaps the lines in a block of `on_exit`. The choice has its own seed, so the rest of a program does not depend on it."""
        if Random("".join(lines)).random() >= 0.2 or "exits" in self.without:
            return lines
        head = f"{'async ' * self.is_async}with ctx.on_exit({name!r}, run.effect({name!r}).call):"
        use = f"{self.wait}ctx.step('use of {name}', run.effect('use of {name}').call)"
        return _under(head, [f"run.holds({name!r})", *lines, use])

    def block(self) -> Lines:
        inner = replace(self, depth=self.depth + 1)
        return [line for _ in range(self.random.choice([1, 1, 2])) for line in inner.statement()]

    def statement(self) -> Lines:
        weights: dict[Callable[[], Lines], float] = {
            self.step: 6, self.undone_step: 3, self.transaction: 1.5, self.poll: 0.7,
            self.sleep: 2, self.event: 2.5, self.ask: 0.7, self.ask_all: 0.8,
        }  # fmt: skip
        nested = {self.scope: 1.0, self.branch: 1, self.spawn: 2.5, self.map: 3}
        if "messages" not in self.without:
            weights |= {self.receive: 3 if self.is_async else 5, self.send: 2}
        if "streams" not in self.without:
            weights[self.publish] = 2
        if "bursts" not in self.without:
            nested[self.burst] = 1.5
        if self.is_async and "concurrency" not in self.without:
            nested |= {self.gather: 3, self.task_group: 2}
            if "races" not in self.without:
                nested |= {self.race: 5, self.as_completed: 2}
            if "timers" not in self.without:
                weights[self.timer], nested[self.timeout] = 1, 4
        if self.depth < 3:
            weights |= {write: weight / 3**self.depth for write, weight in nested.items()}
        return self.random.choices(list(weights), list(weights.values()))[0]()

    def seen(self, name: str, value: str) -> str:
        return f"run.saw({self.full(name)!r}, {value})"

    def caught(self, name: str, *lines: str) -> Lines:
        """Lines that may raise an error. Mostly the program goes on after it."""
        if self.chance(0.3, "races") if self.concurrent else self.chance(0.1):
            return list(lines)
        return _under(f"with run.catching({self.full(name)!r}):", list(lines))

    # --- steps --------------------------------------------------------------------------------------------------------

    def errors(self) -> list[str]:
        """What the first calls of a step raise."""
        if not self.chance(0.35, "retries" if self.concurrent else ""):
            return []
        return self.random.choices(["Flaky", "RetryAfter", "GiveUp"], [8, 2, 1], k=self.random.randint(1, 3))

    def effect(self, name: str, method: str = "", **options: object) -> str:
        method = method or ("acall" if self.is_async and self.chance(0.6) else "call")
        if method != "transact":
            options.setdefault("takes", self.random.choice([0, 0, 0.002, 0.01, 0.04]))
            options["publishes"] = self.chance(0.4, "streams")
        given = "".join(f", {key}={value!r}" for key, value in options.items() if value)
        return f"run.effect({self.full(name)!r}{given}).{method}"

    def step(self, *then: str, call: str = "step", method: str = "", **effect: object) -> Lines:
        name, errors, attempts = self.name(call), self.errors(), self.random.choice([None, 1, 2, 2, 3])
        options = self.random.choice(["", "", ", returns=str", f", was='old {name}'"])
        if attempts and self.chance(0.3, "rates"):
            effect["cost"] = cost = self.random.choice([1, 1, 2])
            options += f", rate=run.rate(), cost={cost}"
        if attempts and errors and self.chance(0.3):
            options += ", **POLICY"
            errors = [{"Flaky": "Busy", "GiveUp": "Fatal"}.get(error, error) for error in errors]
        if call == "step" and attempts and errors and self.chance(0.15):
            options += ", timeout=0.01"
            effect = {"hangs": True, "takes": 0.05, "cost": effect.get("cost")}
        else:
            options += ", timeout=1e6" * (call == "step" and self.chance(0.1))
            effect["errors"] = errors
            if self.depth < 2 and self.chance(*((0.08, "spawns") if call == "step" else (0.3, ""))):
                effect["spawns"] = child = self.child()
                then += (f"run.spawned(run.item({child!r}))",)
            if self.chance(0.15 if call == "step" else 0.4, "messages"):
                effect["sends"] = topic = self.topic()
                then += (f"run.sent({self.full(name)!r}, {topic!r})",)
        step = f"Step({name!r}, attempts={attempts}{options})" if attempts else repr(name)
        function = self.effect(name, method, attempts=attempts, **effect)
        lines = [self.seen(name, f"{self.wait}{self.ctx}.{call}({step}, {function})"), *then]
        return self.caught(name, *lines) if errors else lines

    def hopeless_step(self) -> Lines:
        name = self.name("step")
        function = self.effect(name, attempts=2, errors=["Flaky"] * 3)
        return self.caught(name, self.seen(name, f"await {self.ctx}.step(Step({name!r}, 2), {function})"))

    def transaction(self) -> Lines:
        return self.step(call="transaction", method="transact")

    def undone_step(self) -> Lines:
        name = self.name("undo")
        register = [
            f"{self.ctx}.on_failure({name!r}, {self.effect(name, errors=self.errors())})",
            f"run.owes({self.full(name)!r})",
        ]
        if self.chance(0.4):
            return register + self.step()
        # A branch may be cancelled between its step and the next line.
        return self.step(*register, earns=None if self.concurrent else self.full(name))

    def poll(self) -> Lines:
        name = self.name("poll")
        function = self.effect(name, errors=self.errors(), unanswered=self.random.randint(0, 2))
        call = f"{self.wait}{self.ctx}.poll({name!r}, {function}, every=2{self.patience()})"
        return self.caught(name, self.seen(name, call))

    # --- waits --------------------------------------------------------------------------------------------------------

    def patience(self) -> str:
        timeout = f", timeout={self.seconds()}"
        return self.random.choice(["", "", timeout, f"{timeout}, default=None"])

    def sleep(self) -> Lines:
        name = self.name("sleep")
        return [self.seen(name, f"{self.wait}{self.ctx}.sleep({name!r}, {self.seconds()})")]

    def event(self) -> Lines:
        name = self.name(self.random.choice(["event", "event", "early"]))
        return self.echo(name, f"wait_for_event(run.item({name!r}), str{self.patience()})")

    def question(self) -> str:
        return self.name("ask_in_branch" if self.concurrent else "ask")

    def ask(self) -> Lines:
        name = self.question()
        return self.echo(name, f"ask({name!r}, run.item({name!r}), str{self.patience()})")

    def echo(self, name: str, call: str) -> Lines:
        line = self.seen(name, f"run.got([run.item({name!r})], [{self.wait}{self.ctx}.{call}])")
        return self.caught(name, line) if "timeout" in call and "default" not in call else [line]

    def ask_all(self) -> Lines:
        name, timeout = self.question(), self.random.choice([None, self.seconds()])
        questions = f"*[Question(item, item, str, default=None) for item in {name}]"
        return [
            f"{name} = run.items({name!r}, 2)",
            self.seen(
                name, f"run.got({name}, {self.wait}{self.ctx}.ask_all({questions}, timeout={timeout}))"
            ),
        ]

    # --- messages and streams -----------------------------------------------------------------------------------------

    def topic(self) -> str:
        """The driver sends to `mixed` also messages of a wrong type."""
        return self.random.choice(["default", "default", "other" if self.is_async else "mixed"])

    def receive(self) -> Lines:
        name = self.name("receive")
        call = f"{self.wait}{self.ctx}.receive({name!r}, str, topic={self.topic()!r}{self.patience()})"
        line = self.seen(name, call)
        return self.caught(name, line) if "timeout" in call and "default=" not in call else [line]

    def send(self, handle: str = "") -> Lines:
        handle = handle or self.random.choice(["run.own()", "run.own()", "run.main()"])
        name, topic, method = self.name("send"), self.topic(), "asend" if self.is_async else "send"
        lines = []
        for letter in "abc"[: self.random.randint(1, 3)]:
            key = ", key=message" * self.chance(0.3)
            lines += _under(
                f"with run.sending('{name}:{letter}', {topic!r}, {handle}) as message:",
                [f"{self.wait}{handle}.{method}(message, topic={topic!r}{key})"],
            )
        return lines

    def publish(self) -> Lines:
        return [f"{self.ctx}.publish(run.publishing({self.name('publish')!r}))"]

    # --- structure and children ---------------------------------------------------------------------------------------

    def scope(self) -> Lines:
        return replace(self, scopes=(*self.scopes, self.name("scope"))).block()

    def branch(self) -> Lines:
        name = self.name("step")
        value = self.seen(name, f"{self.wait}{self.ctx}.step({name!r}, {self.effect(name)})")
        return self.either(f"coin({value})")

    def either(self, condition: str) -> Lines:
        return _under(f"if {condition}:", self.block()) + _under("else:", self.block())

    def child(self, options: str = "") -> str:
        options += "paced_" * self.chance(0.3, "rates")
        if self.chance(0.4):
            return self.name(options + self.random.choice(["plain", "async_plain"]))
        name = self.name(f"{options}child")
        inner = replace(self, is_async=self.chance(0.5), depth=self.depth + 2, concurrent=False, scopes=())
        inner.function(name, self.random.randint(1, 2))
        return name

    def spawn(self) -> Lines:
        child, name, a = self.child(), self.name("handles"), "a" * self.is_async
        task, items = f"run.task({child!r})", f"run.items({child!r}, {self.random.randint(1, 3)})"
        ways = [f"{self.ctx}.scope(item).spawn({task}, item)", f"{task}.options(key=item).{a}spawn(item)"]
        if self.chance(0.5, "spawns"):
            ways = [f"{self.ctx}.spawn({task}, item)", f"{task}.{a}spawn(item)"]
        lines = [
            f"{name} = [{self.wait}{self.random.choice(ways)} for item in {items}]",
            self.seen(name, f"[handle.task_id for handle in {name}]"),
            f"run.spawned(*{items})",
        ]
        if self.chance(0.3, "messages"):
            lines += self.send(f"{name}[0]")
        if self.chance(0.4):
            lines += self.block()
        if self.chance(0.15):
            step = self.name("cancel")
            lines.append(self.seen(step, f"{self.wait}ctx.step({step!r}, run.cancel, {name}[0], {items}[0])"))
        if self.chance(0.15):
            return lines
        timeout = self.random.choice(["", "", self.seconds()])
        results = self.random.choice(
            [f"{self.wait}ctx.gather(*{name})", f"[{self.wait}each.{a}result({timeout}) for each in {name}]"]
        )
        return lines + self.caught(child, self.seen(child, f"run.got({items}, {results})"))

    def burst(self) -> Lines:
        """Spawns with one key. After a pause, the next one may come before, during or after the run."""
        child, name, lines = self.child("burst_"), self.name("handle"), []
        for letter in "abcd"[: self.random.randint(2, 4)]:
            if lines and self.chance(0.4):
                lines.append(
                    f"{self.wait}{self.ctx}.sleep({self.name('sleep')!r}, {self.random.choice([1, 2, 3])})"
                )
            job = f"run.item('{child}:{letter}')"
            spawn = (
                f"{self.ctx}.scope('{child}:{letter}').spawn(run.task({child!r}), {job}, run.item({child!r}))"
            )
            lines.append(f"{name} = run.joined({job}, {self.wait}{spawn})")
        result = f"{self.wait}{name}.{'a' * self.is_async}result()"
        return lines + self.caught(child, self.seen(child, f"run.got([{job}], [{result}])"))

    def map(self) -> Lines:
        child, name, call = self.child(), self.name("map"), self.random.choice(["map", "try_map"])
        items = f"run.items({child!r}, {self.random.choice([0, 2, 2, 3, 4])})"
        results = f"{self.wait}{self.ctx}.{call}({name!r}, run.task({child!r}), {name})"
        return [
            f"{name} = run.shuffled({items})" if self.chance(0.7, "shuffles") else f"{name} = {items}",
            *self.caught(name, self.seen(name, f"run.got({name}, {results})")),
        ]

    # --- asyncio ------------------------------------------------------------------------------------------------------

    def coroutines(self, number: int = 0) -> tuple[Lines, str]:
        """The definitions of concurrent branches, and their calls."""
        inner, lines = replace(self, concurrent=True), []
        names = [self.name("branch") for _ in range(number or self.random.choice([2, 2, 3]))]
        # Branches of one kind end at nearly the same time.
        body = self.random.choice([inner.block, inner.block, inner.block, inner.step, inner.event])
        if self.chance(0.2, "messages"):
            body = inner.receive
        if self.chance(0.12, "retries"):
            body = inner.hopeless_step
        for name in names:
            lines += _under(f"async def {name}():", [*body(), f"return {name!r}"])
        return lines, ", ".join(f"{name}()" for name in names)

    def timer(self) -> Lines:
        return [self.seen(self.name("timer"), f"await asyncio.sleep({self.random.choice([0, 0.01, 0.5])})")]

    def gather(self) -> Lines:
        name, (lines, calls) = self.name("gather"), self.coroutines()
        call = f"await asyncio.gather({calls}, return_exceptions={self.chance(0.3)})"
        return lines + self.caught(name, self.seen(name, call))

    def task_group(self) -> Lines:
        name, (lines, calls) = self.name("group"), self.coroutines()
        group = _under(
            "async with asyncio.TaskGroup() as group:", [f"tasks = list(map(group.create_task, [{calls}]))"]
        )
        lines += _under(f"async def {name}():", [*group, "return [task.result() for task in tasks]"])
        return lines + self.caught(name, self.seen(name, f"await asyncio.create_task({name}())"))

    def race(self) -> Lines:
        name, (lines, calls) = self.name("race"), self.coroutines()
        until = self.random.choice(["FIRST_COMPLETED"] * 4 + ["FIRST_EXCEPTION", "ALL_COMPLETED"])
        timeout = self.seconds() if self.chance(0.3, "timers") else None
        lines += [
            f"{name} = list(map(asyncio.create_task, [{calls}]))",
            f"await asyncio.wait({name}, return_when=asyncio.{until}, timeout={timeout})",
            self.seen(name, f"[task.done() and (task.exception() or task.result()) for task in {name}]"),
        ]
        return lines + self.losers(name, self.either(f"{name}[0].done()"))

    def as_completed(self) -> Lines:
        name, (lines, calls) = self.name("order"), self.coroutines()
        first = f"islice(asyncio.as_completed({name}), {self.random.randint(1, 3)})"
        # Given coroutines, as_completed would start them in the order of a set.
        lines.append(f"{name} = list(map(asyncio.create_task, [{calls}]))")
        lines += self.caught(name, self.seen(name, f"[await each for each in {first}]"))
        return lines + self.losers(name, self.block())

    def losers(self, tasks: str, sequel: Lines) -> Lines:
        """They are cancelled at once or later, awaited, or left alone."""
        cancel = _under(f"for task in {tasks}:", ["task.cancel()"])
        join = [f"await asyncio.gather(*{tasks}, return_exceptions=True)"]
        return self.random.choice(
            [cancel + sequel, cancel + sequel, cancel + sequel + join, sequel + cancel, sequel + join, sequel]
        )

    def timeout(self) -> Lines:
        name, seconds = self.name("timeout"), self.seconds()
        never = f"{self.ctx}.wait_for_event(run.item({self.name('never')!r}))"
        lines, call = ([], never) if self.chance(0.1) else self.coroutines(1)
        if self.chance(0.5):
            return lines + self.caught(name, self.seen(name, f"await asyncio.wait_for({call}, {seconds})"))
        limited = _under(f"async with asyncio.timeout({seconds}):", [f"{name} = await {call}"])
        return lines + self.caught(name, *limited, self.seen(name, name))
