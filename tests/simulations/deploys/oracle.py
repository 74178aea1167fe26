"""Compares what a dry run predicts with what workers then do."""

import difflib
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import dropwhile
from pathlib import Path
from typing import Final

from dura.app.dry_run.check_deploy import replay_tasks
from dura.base.states import TERMINAL
from dura.records.dry_run import DeployReport, FindingKind
from dura.testing import UnsafeDeploy, check_deploy
from simulations.deploys.case import Case
from simulations.deploys.edits import SAFE
from simulations.deploys.production import Production
from simulations.deploys.program import STEPS, Place, Program
from simulations.deploys.source import source_of
from simulations.deploys.world import Life, ends_with_removed
from support.stores.stores import Address, dump

HARMS: Final = (
    "repeated question", "lost undo step", "step before recorded waits", "wait for corrected code", "stuck task",
    "broken task",
)  # fmt: skip
"""What a risky edit may do to a task, if the dry run has said so."""

_FORBIDDEN: Final = ("repeated effect", "step before a finished one")
"""What no edit may do."""

_NEVER_HELD: Final = {"nothing", "append", "reorder", "retype", "rename with was", "insert under patched"}

_PATIENCE: Final = 600.0
"""Seconds; no function hangs, however slow the machine is."""

_WOULD_RUN: Final = (FindingKind.RENAMED, FindingKind.INSERTED, FindingKind.PAST_ROUNDS)
_STEP_NAME: Final = re.compile(rf"(^|/)({'|'.join(STEPS)})\d+b?( \d)*$")


@dataclass
class Verdict:
    case: Case
    faults: list[str] = field(default_factory=list)
    story: list[str] = field(default_factory=list)
    """Where the tasks were, what was predicted, and what happened."""
    seen: Counter[str] = field(default_factory=Counter)
    """How often each situation, edit, harm and judgement has occurred."""

    def __str__(self) -> str:
        case, sources = self.case, [source_of(self.case.program)]
        sources += [source_of(deploy.program) for deploy in case.deploys]
        parts = [sources[0]]
        for deploy, old, new in zip(case.deploys, sources, sources[1:], strict=False):
            lines = list(difflib.unified_diff(old.splitlines(), new.splitlines(), lineterm=""))[2:]
            parts.append("\n".join([f"Deploy: {', '.join(deploy.edits)}", *lines]))
        again = f"DURA_TEST_SEEDS={case.seed} .venv/bin/pytest tests/simulations/deploys"
        return "\n\n".join([*parts, "\n".join(self.story), "\n".join(self.faults), again])


@dataclass(frozen=True)
class _Past:
    """What a task had done at a deploy."""

    finished: frozenset[Place]
    owed: frozenset[Place]
    may_owe_more: bool
    """Whether it has crashed after a call that is now removed, so that no record says what it had registered there."""


def judge(case: Case, address: Address, folder: Path) -> Verdict:
    production = Production(case, address, folder)
    try:
        return _Trial(case, production).run()
    finally:
        production.engine.close()


class _Trial:
    def __init__(self, case: Case, production: Production) -> None:
        self._case, self._production, self._world = case, production, production.world
        self._verdict = Verdict(case)
        self._harms: dict[str, dict[str, str]] = {life.who: {} for life in production.lives}
        self._reports: dict[str, DeployReport] = {}
        """Of the latest deploy, for each task with its children."""
        self._pasts: dict[str, _Past] = {}
        self._look_renamed: set[str] = set()
        """The tasks whose last call a deploy has removed. No history tells that from a rename, so they may wait."""
        self._deploy, self._old = case.deploys[0], case.program
        """The latest deploy, and the program that it has replaced."""

    def run(self) -> Verdict:
        production, verdict = self._production, self._verdict
        for deploy in self._case.deploys:
            for life in production.lives:
                production.leave(life, deploy.stops[life.who])
            for life in production.lives:
                self._note_situation(life)
                if self._pasts:
                    self._harms[life.who].update(self._early_steps(life))
            if not self._pasts:
                self._check_unchanged()
            self._old, self._deploy = self._world.program, deploy
            production.deploy(deploy.program)
            self._world.has_only_safe_edits &= set(deploy.edits) <= SAFE.keys()
            verdict.seen.update(f"edit: {each}" for each in deploy.edits)
            self._predict()
        for life in production.lives:
            if life.who in self._case.cancelled:
                production.cancel(life)
        production.finish()
        for life in production.lives:
            self._compare(life)
            verdict.faults += (f"{life.who} {each}" for each in self._wrong_undoing(life))
        assert production.engine.check() == ()
        verdict.faults += dict.fromkeys(self._world.faults)
        verdict.seen.update({f"patched: {answer}": n for answer, n in self._world.patches_checked.items()})
        return verdict

    # --- the prediction ---------------------------------------------------------------------------------------------

    def _check_unchanged(self) -> None:
        try:
            with self._world.dry():
                check_deploy(self._production.app, store=self._production.address, timeout=_PATIENCE)
        except UnsafeDeploy as unsafe:
            self._verdict.faults.append(f"unchanged code is not safe: {_words(unsafe.report)}")

    def _dry_run(self, life: Life) -> DeployReport:
        """Each task gets a report of its own, so that a finding about one cannot cover up for another."""
        app, address, clock = self._production.app, str(self._production.address), self._production.clock
        with self._world.dry():
            return replay_tasks(app, address, filter=f"queue:{life.who}", timeout=_PATIENCE, clock=clock)

    def _predict(self) -> None:
        production, verdict = self._production, self._verdict
        before, undecidable = dump(production.address), False
        for life in production.lives:
            report = self._reports[life.who] = self._dry_run(life)
            verdict.story.append(f"{life.who} is predicted: {_words(report)}")
            has_crashed = life.run is not None and life.run.has_crashed
            # The task has made its calls in the old order, which the deploy may have changed.
            may_owe_more = has_crashed and self._ends_with_removed(life.finished, self._old)
            self._pasts[life.who] = _Past(frozenset(life.finished), frozenset(life.owed), may_owe_more)
            life.called.clear()
            if report.replayed != (live := sum(row.state not in TERMINAL for row in production.rows(life))):
                verdict.faults.append(f"{report.replayed} of the {live} tasks of {life.who} were replayed")
            if self._world.has_only_safe_edits and not report.is_safe:
                # Such a history is also that of a task whose latest step was renamed.
                if life.who in self._look_renamed or self._ends_with_removed(life.finished | life.waited):
                    undecidable = True
                    self._look_renamed.add(life.who)
                else:
                    verdict.faults.append(
                        f"a safe edit is not reported safe for {life.who}: {_words(report)}"
                    )
        if dump(production.address) != before:
            verdict.faults.append("the dry run has changed the store")
        reports = self._reports.values()
        if all(report.is_safe for report in reports):
            verdict.seen["deploys: safe"] += 1
        elif undecidable or not any(report.unsafe for report in reports):
            verdict.seen["deploys: undecided"] += 1
        else:
            verdict.seen["deploys: unsafe"] += 1

    def _ends_with_removed(self, past: set[Place], order: Program | None = None) -> bool:
        """An `emit` does not count, since it has no place in the order of a task's outcomes."""
        program = self._world.program
        emits = {number for number, node in program.nodes.items() if node.kind == "emit"}
        return ends_with_removed(program, {each for each in past if each.node not in emits}, order)

    def _note_situation(self, life: Life) -> None:
        row, nodes = self._production.rows(life)[0], self._world.program.nodes
        waits = [each for each in life.open_calls() if each in life.waited and each.node in nodes]
        if row.state in TERMINAL:
            situations = ["ended"]
        elif row.is_undoing:
            situations = [
                "undoing"
                if any(str(each) in life.effects for each in life.owed - life.finished)
                else "to be undone"
            ]
        elif life.run is None:
            situations = ["not begun"]
        elif life.run.has_crashed:
            situations = ["crashed"]
        elif row.state == "sleeping" and row.due > self._production.clock():
            situations = [f"parked at {nodes[each.node].kind}" for each in waits] or ["parked"]
        else:
            situations = ["woken" if waits else "drained"]
        if row.state == "sleeping" and any(nodes[each.node].kind == "flaky" for each in waits):
            situations = ["between retries"]
        if row.state not in TERMINAL and any(
            nodes[each.node].kind == "message" for each in life.happened - life.finished if each.node in nodes
        ):
            situations.append("with an unread message")
        self._verdict.seen.update(f"left: {each}" for each in situations)
        self._verdict.story.append(
            f"{life.who} is {', '.join(situations)}; has finished {_listed(life.finished)}, and waits at {_listed(waits)}"
        )

    # --- what has happened ------------------------------------------------------------------------------------------

    def _compare(self, life: Life) -> None:
        verdict, report = self._verdict, self._reports[life.who]
        harms = self._harms[life.who] | dict(self._early_steps(life)) | dict(self._other_harms(life))
        words = "; ".join(f"{harm} {where}" for harm, where in harms.items())
        cancelled = ", is cancelled" if life.is_cancelled else ""
        verdict.story.append(f"{life.who} then calls {_listed(life.called)}{cancelled}: {words or 'no harm'}")
        verdict.seen.update(f"harm: {harm}" for harm in harms)
        verdict.faults += (f"{life.who} has a {each} {harms[each]}" for each in _FORBIDDEN if each in harms)
        verdict.faults += (f"{life.who} {each}" for each in self._wrong_holding(life))
        if life.who in self._look_renamed:
            harms.pop("wait for corrected code", None)
        if harms and self._world.has_only_safe_edits:
            verdict.faults.append(f"a safe edit harms {life.who}: {words}")
        elif harms and report.is_safe:
            verdict.faults.append(f"a safe report, but {life.who} is harmed: {words}")
        if (
            life.who in self._case.cancelled
            or self._is_held(life)
            or harms.keys() & {"stuck task", "broken task"}
        ):
            return
        for finding in report.findings:
            if finding.kind in _WOULD_RUN and _STEP_NAME.search(finding.step or ""):
                verdict.seen["steps that would run"] += 1
                if finding.step not in life.called and not self._fails_before(life, finding.step):
                    verdict.faults.append(f"{life.who} never runs {finding.step}: {finding.message}")

    def _is_held(self, life: Life) -> bool:
        return bool(self._production.rows(life)[0].is_held)

    def _wrong_holding(self, life: Life) -> Iterator[str]:
        """A task waits for corrected code only after certain edits, and exactly if the dry run has said so."""
        report, edits = (
            self._reports[life.who],
            {each for deploy in self._case.deploys for each in deploy.edits},
        )
        is_predicted = any("would wait for corrected code" in each.message for each in report.findings)
        is_cut_short = any(each.kind is FindingKind.LOST_UNDO for each in report.findings)
        if self._is_held(life) and edits <= _NEVER_HELD and not (is_cut_short or self._has_moved_up(life)):
            yield f"waits for corrected code after {_listed(edits)}"
        if self._is_held(life) and report.is_safe:
            yield "waits for corrected code after a safe report"
        if is_predicted and self._production.rows(life)[0].state == "completed":
            yield "completes, although it was to wait for corrected code"

    def _has_moved_up(self, life: Life) -> bool:
        """Whether a step that the task had not finished now precedes a finished call, which looks like a rename."""
        finished, program = self._pasts[life.who].finished, self._world.program
        return "reorder" in self._deploy.edits and any(
            program.precedes(place, later)
            for place in life.open_calls()
            for later in finished
            if place.node in program.nodes and later.node in program.nodes
        )

    def _wrong_undoing(self, life: Life) -> Iterator[str]:
        """Breaches of `ask_before_undo` and `undo_cancels_children`, which no edit excuses."""
        self._verdict.seen.update(f"answer: {each}" for each in life.decisions)
        if life.is_cancelled:
            return
        is_careful, nodes = self._case.is_careful, self._old.nodes | self._world.program.nodes
        if is_careful and life.has_undone and not (life.is_refused or "fail" in life.decisions):
            yield "is undone after an accident, without the answer fail"
        awaited = {
            str(each._replace(node=nodes[each.node].needs or each.node))
            for each in life.waited - life.finished
            if each.node in nodes and nodes[each.node].kind in ("result", "map")
        }
        if is_careful and (late := awaited & life.late_children):
            yield f"is undone, and its awaited children {_listed(late)} go on"
        rows = self._production.rows(life)
        cancelled = [row for row in rows if row.state == "cancelled"]
        # A child that nobody has waited for is cancelled only at its delay.
        may_stop = awaited or all(row.due > rows[0].due for row in cancelled)
        if cancelled and not (is_careful and life.owed and may_stop):
            yield "has cancelled a child that was to go on"

    def _fails_before(self, life: Life, step: str) -> bool:
        """Whether a doomed task ends before it comes to a step. No dry run knows that."""
        program, name = self._world.program, step.rpartition("/")[2].partition(" ")[0]
        later = dropwhile(lambda node: node.kind != "last straw" or node.is_removed, program.body)
        node = next(each for each in program.nodes.values() if each.name == name)
        return life.is_doomed and [*program.around(node.id), node][0] in later

    def _early_steps(self, life: Life) -> Iterator[tuple[str, str]]:
        """Steps that the latest deploy has added, and that have run although the task had been beyond them."""
        if "reorder" in self._deploy.edits:
            return  # A finished call may have moved, so it does not show how far the task had come.
        past, program = self._pasts[life.who], self._world.program
        kept = [each for each in past.finished if each.node in program.nodes]
        for place in sorted(life.finished):
            is_step = place.node in program.nodes and program.nodes[place.node].kind in STEPS
            has_run = is_step and place.node not in self._old.nodes and str(place) in life.effects
            is_declared = has_run and program.nodes[place.node].is_new
            self._verdict.seen["declared steps"] += is_declared
            later = {
                program.nodes[each.node].kind for each in kept if has_run and program.precedes(place, each)
            }
            if later and not is_declared:
                is_before_step = not later.isdisjoint((*STEPS, "spawn", "map"))
                yield (
                    "step before a finished one" if is_before_step else "step before recorded waits",
                    str(place),
                )

    def _other_harms(self, life: Life) -> Iterator[tuple[str, str]]:
        production = self._production
        if twice := [effect for effect, times in life.effects.items() if times > 1]:
            yield "repeated effect", _listed(twice)
        if twice := [question for question, times in life.answers.items() if times > 1]:
            yield "repeated question", _listed(twice)
        # A task that cannot know whether it has reached all its undo steps asks before it runs them.
        if life.decisions and not (self._pasts[life.who].may_owe_more and life.is_cancelled):
            yield "broken task", "(it asks before undo)"
        rows = production.rows(life)
        if self._is_held(life):
            yield "wait for corrected code", ""
        elif live := [row for row in rows if row.state not in TERMINAL]:
            yield (
                "stuck task",
                _listed(f"{production.app.info(row.task_id).name} ({row.sleep_cause})" for row in live),
            )
        if rows[0].state in ("failed", "cancelled"):
            reason = production.engine.get_task(life.task_id).failure_reason or {}
            past, has_failed_to_undo = self._pasts[life.who], reason.get("type") == "UndoFailed"
            lost = [each for each in past.owed if str(each) not in life.effects]
            # Such a task cannot know that it has undone everything, and says so.
            is_unsure = has_failed_to_undo and past.may_owe_more and life.is_cancelled
            if lost or (has_failed_to_undo and not is_unsure):
                yield "lost undo step", f"{_listed(lost)} ({reason.get('message')})"
            elif rows[0].state == "failed" and not is_unsure and "declined" not in reason["message"]:
                yield "broken task", f"({reason['type']}: {reason['message']})"


def _words(report: DeployReport) -> str:
    return (
        "; ".join(f"{each.judgement} {each.kind}: {each.message}" for each in report.findings)
        or "no findings"
    )


def _listed(things: object) -> str:
    return f"[{', '.join(sorted(map(str, things)))}]"
