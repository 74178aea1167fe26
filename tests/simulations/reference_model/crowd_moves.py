"""Calls that several threads make at the same time, which the engine may serve in one transaction with few statements.

The results must be the same as if the calls had been made one after the other, in some order. Turns of workers may be split: all workers
may settle before the first of them claims.

On a server, a claim passes over the tasks that another open transaction has locked, which no order explains. So transactions do not
overlap here if one of them claims. `db/postgres/transactions/test_races.py` tests those that do.
"""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from copy import deepcopy
from dataclasses import dataclass
from itertools import permutations, starmap
from typing import Any, Final
from unittest.mock import patch

from hypothesis import strategies as st

from dura import ClaimedTask, EngineError
from dura.base.store_address import is_server
from dura.db.settlement import Settlement
from dura.store.claim_state import held_claim
from dura.store.claims.claim_runs import ClaimRequest
from dura.store.waits import events as event_store
from simulations.reference_model import outside, steps, tasks
from simulations.reference_model.choices import VALUES, WANTED, callers, events, waits
from simulations.reference_model.outside import Operator
from simulations.reference_model.reading import read
from simulations.reference_model.rows import TIMED_OUT, Store
from simulations.reference_model.side_by_side import move
from simulations.reference_model.task_moves import TaskMoves, as_returned, terms
from support.processes.waiting import wait_until
from support.stores.stores import queueing

_LONG: Final = 1.234567
"""Seconds after which a claim looks after what is due, whenever the last one did."""


@dataclass(frozen=True)
class Part:
    """One thread's call."""

    what: str
    arguments: dict[str, Any]

    def _repr_pretty_(self, printer: Any, cycle: bool) -> None:
        printer.text(f"{self.what}({', '.join(f'{key}={value!r}' for key, value in self.arguments.items())})")


def _parts(what: str, /, **chosen: st.SearchStrategy[Any]) -> st.SearchStrategy[Part]:
    return st.fixed_dictionaries(chosen).map(lambda arguments: Part(what, arguments))


PARTS: Final = st.one_of(
    _parts("turn", who=callers(), result=st.one_of(VALUES, st.just("fails")), wanted=WANTED),
    _parts("turn", who=callers(), result=st.one_of(VALUES, st.just("fails")), wanted=WANTED),
    _parts("complete", who=callers(), result=VALUES),
    _parts("fail", who=callers(), result=VALUES),
    _parts("wait", what=waits()),
    _parts("emit", event=events()),
    _parts("cancel", who=callers()),
)


class CrowdMoves(TaskMoves):
    """Several threads that call the engine at the same time."""

    @move(3, parts=st.lists(PARTS, min_size=2, max_size=3))
    def at_once(self, parts: list[Part]) -> None:
        if self.depth:
            return
        self.sound = False
        self.clock.advance(_LONG)
        self.latest_moment = max(self.latest_moment, self.now)
        self.asked_at[self.chosen].add(self.now)
        has_turn = any(part.what == "turn" for part in parts)
        with (
            patch.object(event_store, "_WAKE_BATCH", 500),  # an emit is one transaction here
            _without_overlap(self.engine) if has_turn and is_server(str(self.path)) else nullcontext(),
        ):
            got = self.crowded([lambda part=part: self.real(part) for part in parts])  # type: ignore[misc]
        before = self.store
        for order in _orders(parts):
            self.store = deepcopy(before)
            if self.follow(order, parts, got):
                break
        else:
            self.store = before
            said = "\n".join(f"{part}: {outcome!r}" for part, outcome in zip(parts, got, strict=True))
            raise AssertionError(f"no order of the calls explains what they returned or left behind:\n{said}")
        for outcome in got:
            if isinstance(outcome, tuple) and isinstance(outcome[1], ClaimedTask):
                self.claims.append(outcome[1])
        if has_turn:
            # A worker takes its turn when its handler has ended: nobody holds that claim again.
            for held in starmap(held_claim.find_claim, list(held_claim._claims)):
                held.engine_calls.forget_steps()

    def crowded(self, calls: list[Callable[[], Any]]) -> list[Any]:
        """What the calls return or raise, made by threads that stand in line one behind the other."""
        got: list[Any] = [None] * len(calls)

        def call(place: int) -> None:
            try:
                got[place] = calls[place]()
            except EngineError as error:
                got[place] = type(error)

        threads = [threading.Thread(target=call, args=(place,)) for place in range(len(calls))]
        with queueing(self.engine) as queue:
            for length, thread in enumerate(threads, 2):
                thread.start()
                wait_until(lambda length=length: len(queue) == length)  # type: ignore[misc]
        for thread in threads:
            thread.join()
        return got

    def real(self, part: Part) -> Any:
        """Make the call on the engine."""
        engine, chosen = self.engine, part.arguments
        if part.what == "emit":
            emitted = engine.emit_event(event_name=chosen["event"])
            return emitted.first, set(emitted.woken)
        if part.what == "wait":
            who, step, event = chosen["what"]
            return engine.await_event(
                run_id=who.task.run_id, task_id=who.task.task_id, step_name=step, event_name=event, timeout_secs=30,
                claim_token=who.task.claim_token, on_timeout="late",
            )  # fmt: skip
        task = chosen["who"].task
        run: dict[str, Any] = {"run_id": task.run_id, "claim_token": task.claim_token}
        if part.what == "cancel":
            return engine.cancel_task(task.task_id)
        if part.what == "complete":
            return engine.complete_run(**run, result=chosen["result"])
        if part.what == "fail":
            return engine.fail_run(**run, reason={"n": chosen["result"]})
        result = chosen["result"]
        settlement = (
            Settlement.failure(task, "{}")
            if result == "fails"
            else Settlement.completion(task, json.dumps(result))
        )
        queues, ceiling = terms(chosen["wanted"])
        lease = chosen["wanted"]["timeout_secs"]
        wanted = ClaimRequest(worker_id="w", lease_seconds=lease, queues=queues, max_priority=ceiling)
        lost, claimed = engine.settle_and_claim(settlement, wanted)
        return None if lost is None else type(lost), claimed

    def follow(self, order: list[tuple[int, str]], parts: list[Part], got: list[Any]) -> bool:
        """Whether the calls, made in this order, give what they gave and leave what they left."""
        settled: dict[int, Any] = {}
        for place, half in order:
            if half == "settle":
                settled[place] = self.ruled(lambda place=place: self.settle(parts[place]))  # type: ignore[misc]
            elif half == "claim":
                lost, claimed = got[place]
                if lost != settled[place] or claimed != self.claim_for(
                    parts[place].arguments["wanted"], claimed
                ):
                    return False
            elif self.ruled(lambda place=place: self.rule(parts[place])) != got[place]:  # type: ignore[misc]
                return False
        try:
            self.learn()
        except AssertionError:
            return False
        with self.reading() as connection:
            found = read(connection)
        return found == self.store and _emitted(found) == _emitted(self.store)

    def ruled(self, call: Callable[[], Any]) -> Any:
        try:
            return call()
        except EngineError as error:
            return type(error)

    def settle(self, part: Part) -> None:
        """The first half of a turn."""
        task, result = part.arguments["who"].task, part.arguments["result"]
        if result == "fails":
            self.failed(task.run_id, task.claim_token, "{}", retryable=True)
        else:
            tasks.complete(self.store, self.now, task.run_id, task.claim_token, json.dumps(result))

    def claim_for(self, wanted: dict[str, Any], claimed: ClaimedTask | None) -> ClaimedTask | None:
        """The second half of a turn. A run that another's failure has just made is known by what was claimed."""
        queues, ceiling = terms(wanted)
        lease = wanted["timeout_secs"]
        found = tasks.claim(
            self.store, self.now, worker="w", lease=lease, queues=queues, ceiling=ceiling, look=True
        )
        if found is None:
            return None
        task, run = found
        if claimed is not None and (task.task_id, run.attempt) == (claimed.task_id, claimed.attempt):
            run.run_id = run.run_id or claimed.run_id
        return as_returned(task, run)

    def rule(self, part: Part) -> Any:
        """What the rules say of a call that is no turn."""
        store, now, chosen = self.store, self.now, part.arguments
        if part.what == "emit":
            return outside.emit_as(store, now, chosen["event"], "null", Operator())
        if part.what == "wait":
            who, step, event = chosen["what"]
            task = who.task
            outcome = steps.wait(store, now, task.run_id, task.claim_token, task.task_id, step, event, 30)
            return (True, None) if outcome is None else (False, _decoded(outcome))
        task = chosen["who"].task
        if part.what == "cancel":
            return outside.cancel(store, now, task.task_id, Operator())
        if part.what == "complete":
            return tasks.complete(store, now, task.run_id, task.claim_token, json.dumps(chosen["result"]))
        return self.failed(task.run_id, task.claim_token, json.dumps({"n": chosen["result"]}), retryable=True)


def _without_overlap(engine):
    """Let an engine on a server make one transaction at a time, inside the block."""
    lock, commit = threading.Lock(), engine.database._commit

    def alone(groups, connection, patience):
        with lock:
            try:
                commit(groups, connection, patience)
            finally:
                # A refused call keeps its row locks until its rollback, which the engine makes after `_commit`.
                connection.discard()
                if connection.in_transaction:
                    connection.execute_script("ROLLBACK")

    return patch.object(engine.database, "_commit", alone)


def _orders(parts: list[Part]) -> Iterator[list[tuple[int, str]]]:
    """Every order of the calls, turns parted in two; first that in which they came, all settling before all claiming."""
    halves = [(place, "settle" if part.what == "turn" else "whole") for place, part in enumerate(parts)]
    halves += [(place, "claim") for place, part in enumerate(parts) if part.what == "turn"]
    for order in permutations(halves):
        if all(
            order.index((place, "settle")) < order.index((place, half))
            for place, half in order
            if half == "claim"
        ):
            yield list(order)


def _emitted(store: Store) -> list[str]:
    """The events in their order, which a comparison of stores leaves out."""
    return sorted(store.events, key=lambda name: store.events[name].born)


def _decoded(outcome: str) -> Any:
    return "late" if outcome == TIMED_OUT else json.loads(outcome)
