"""Simulates a week of faults in a shop. The operator uses only the `dura` command, and cannot read the ledger."""

import io
import json
import re
import shlex
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import redirect_stderr, redirect_stdout
from datetime import timedelta
from functools import partial
from random import Random
from typing import Any, Final
from unittest.mock import patch

from dura import DurableEngine
from dura.cli import open_and_print
from dura.cli.entry_point import main
from simulations.orders.shop import Order, Shop

_HARMLESS: Final = re.compile(r"although step 'alert' already ran|again, with new idempotency keys")
"""The warnings that the operator accepts: an alert was sent, or a refunded order is placed anew."""

_MOST_VISITS: Final = 10

_RIGHT: Final = ("decline", "charge ship", "charge refund", "charge recall refund ship")
"""The effects that one payment may have, in alphabetical order."""


def live_through(shop: Shop, random: Random) -> list[str]:
    """Let each trouble happen once. Returns the problems that their advice has not ended."""
    operator, sandbox = _Operator(shop, random), shop.sandbox
    for trouble in random.sample(shop.troubles, len(shop.troubles)):
        events: dict[float, list[Callable[[], None]]] = defaultdict(list)
        for style in shop.styles:
            [fate] = random.choices(list(shop.fates), list(shop.fates.values()))
            if style == "paying_back" and "cancelled" in fate:
                fate = "usual"  # A cancellation skips the `except` block that refunds.
            order, hour = Order(style, fate), random.uniform(0, 6)
            events[hour].append(partial(shop.take, order))
            if fate == "cancelled":
                events[hour + random.uniform(0, 5)].append(partial(shop.cancel, order))
            if fate == "cancelled late":
                events[hour + random.uniform(3, 6)].append(partial(shop.cancel, order))
        events[3.5].append(partial(_set_trouble, shop, trouble))
        # The operator comes in time for all orders, for some, or for none.
        events[random.choice((7, 12, 23, 30))] += [partial(_set_trouble, shop, None), operator.work]
        began = sandbox.now
        for hour in (*sorted(events), 42):
            sandbox.advance(max(began + timedelta(hours=hour) - sandbox.now, timedelta()))
            for happen in events[hour]:
                happen()
    operator.work()
    sandbox.advance(days=1)
    operator.work()
    return operator.unsolved


def judge(orders: Sequence[Order], excused: Sequence[str] = ()) -> Iterator[str]:
    """Yield the payments that have ended wrong.

    The payments in `excused` may be refunded after their shipment.
    """
    for order in orders:
        if not order.payments:
            yield f"{order.style} {order.task_id} never reaches the bank"
        for payment, effects in order.payments.items():
            found = " ".join(sorted(each for each in effects if each not in ("alert", "release", "unpack")))
            if payment in excused and found == "charge refund ship":
                continue
            if found not in _RIGHT:
                yield f"{order.style} {payment}, {order.fate}: {', '.join(effects)}"


def _set_trouble(shop: Shop, trouble: str | None) -> None:
    shop.trouble = trouble
    shop.tell(trouble or "the trouble is over")


class _Operator:
    """Does what is advised, and declines a plan with a warning. Of advice with an "or", either choice is taken."""

    def __init__(self, shop: Shop, random: Random) -> None:
        self._shop, self._random, self._store = shop, random, str(shop.app.engine.database.address)
        self._tries: Counter[str] = Counter()
        self.unsolved: list[str] = []

    def work(self) -> None:
        for _ in range(_MOST_VISITS):
            if not (problems := self._problems()):
                return
            self._note_doubts()
            for problem in problems:
                self._shop.tell(f"status: {problem['text']}: {problem['advice']}")
                self._follow(problem)
            self._shop.sandbox.advance(minutes=10)
        self.unsolved += [each["text"] for each in self._problems()]

    def _problems(self) -> list[dict[str, Any]]:
        found = self._read("status")["problems"]
        return [each for each in found if each["severity"] != "notice" or "not acknowledged" in each["text"]]

    def _note_doubts(self) -> None:
        app = self._shop.app
        for each in app.engine.open_questions():
            if "happened?" in each.question:
                self._shop.doubted.add(app.info(each.task_id).params.get("payment", each.task_id))

    def _follow(self, problem: dict[str, Any]) -> None:
        command = _command_in(advice := problem["advice"])
        if "`fail` only if" in advice:
            for task in self._read("tasks", "--filter", f"step:dura.undo {problem['filter']}")["tasks"]:
                self._answer(task)
        elif any("step:dura.undo" in word for word in command):
            tasks = self._read("tasks", "--filter", command[command.index("--filter") + 1])["tasks"]
            # A plan for several tasks is declined as a whole.
            if any(map(self._is_hopeless, tasks)) or not self._run(*command):
                for task in tasks:
                    self._answer(task)
        elif command:
            self._run(*command)
        elif "to run the remaining undo steps" in advice:
            self._run("requeue", "--filter", problem["filter"])
        elif re.search("(acknowledge|dismiss) the failure", advice):
            for task in self._read("tasks", "--filter", f"state:failed {problem['filter']}")["tasks"]:
                self._requeue_or_acknowledge(task)

    def _is_hopeless(self, task: dict[str, Any]) -> bool:
        """The advice begins with "fix the cause", but nobody can correct a refusal of the carrier."""
        shop, payment = self._shop, task["task_id"]
        if task["name"] != "wrapping":
            return False
        is_refused_again = len(shop.refused.get(payment, ())) > 1 and payment not in shop.doubted
        return is_refused_again or shop.orders[task["params"]["number"]].fate == "sold out"

    def _answer(self, task: dict[str, Any]) -> None:
        command = _command_in(advice := self._read("why", task["task_id"])["advice"] or "")
        question = ""
        if "`fail` only if" in advice:
            question, command = self._call(*command)[1], [*command, "again"]
            if "set-result" in question and self._set_result(task):
                return
            # After `again`, a refusal asks once more, and repeating that answer cannot help.
            if "dura rerun" in advice or "sold out" in question:
                self._give_up(task)
                return
        if command and (self._is_hopeless(task) or _confirm(question) == "no" or not self._run(*command)):
            self._give_up(task)

    def _set_result(self, task: dict[str, Any]) -> bool:
        """The operator tries `again` first, and gives the result only once the carrier has refused that."""
        shippers = self._shop.refused.get(task["params"].get("payment", task["task_id"]))
        return shippers is not None and self._run("set-result", shippers[-1], "ship", "--value", "null")

    def _give_up(self, task: dict[str, Any]) -> None:
        """The operator calls the carrier only if dura asks whether the shipment has happened."""
        task_id, params = task["task_id"], task["params"]
        is_in_doubt = "happened?" in self._call("answer", task_id)[1]
        if is_in_doubt and self._shop.has_shipped(params["number"], params.get("payment", task_id)):
            self._run("cancel", task_id, "--no-undo")
        else:
            self._run("answer", task_id, "fail")

    def _requeue_or_acknowledge(self, task: dict[str, Any]) -> None:
        if task["acknowledged"] or "UndoFailed" in task["error"]:
            return
        self._tries[job := f"{task['name']} {task['params']}"] += 1
        wants_it = self._tries[job] == 1 and "Declined" not in task["error"] and self._random.random() < 0.5
        # A typo above its first `on_failure` has failed an order that was paid, and has undone nothing.
        wants_it = wants_it or ("NameError" in task["error"] and task["undo"] is None)
        wants_it = wants_it and "dura rerun" not in (self._read("why", task["task_id"])["advice"] or "")
        if not (wants_it and self._run("requeue", task["task_id"])):
            self._run("acknowledge", task["task_id"])

    def _read(self, *words: str) -> dict[str, Any]:
        return json.loads(self._call(*words, "--json")[1])

    def _run(self, *words: str) -> bool:
        code, printed = self._call(*words)
        self._shop.tell(f"$ dura {shlex.join(words)}\n{printed}")
        self._shop.seen[words[0] if code == 0 else f"no {words[0]}"] += 1
        assert code in (0, 1), printed
        return code == 0

    def _call(self, command: str, *words: str) -> tuple[int, str]:
        """Run a command on a terminal, with the sandbox's clock."""
        timed, screen = partial(partial, clock=lambda: self._shop.sandbox.now), io.StringIO()
        with (
            patch("dura.engine.DurableEngine", timed(DurableEngine)),
            patch.multiple(
                open_and_print,
                Monitor=timed(open_and_print.Monitor),
                CompleteMonitor=timed(open_and_print.CompleteMonitor),
            ),
            patch("dura.cli.run_action.is_terminal", lambda _: True),
            patch("dura.cli.run_action.ask", lambda _: _confirm(screen.getvalue())),
            redirect_stdout(screen),
            redirect_stderr(screen),
        ):
            return main([command, self._store, *words]), screen.getvalue()


def _command_in(advice: str) -> list[str]:
    """The words of the first command that acts, without the program and the store.

    A command that does not name the store, such as `dura requeue PATH ID`, is only a mention, and is skipped.
    """
    found = re.search(r"`dura ((?:answer|requeue|cancel|acknowledge) (?!--|PATH )[^`]+)`", advice)
    words = shlex.split(found[1]) if found else []
    return words[:1] + words[2:]


def _confirm(plan: str) -> str:
    return "yes" if all(map(_HARMLESS.search, re.findall(r"warning: .*", plan))) else "no"
