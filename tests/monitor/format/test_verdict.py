"""The problems that are reported for a store, the worst first, and its latest changes."""

import json
import re
import socket
import subprocess
import sys
from datetime import timedelta

import pytest

from dura import DurableEngine
from dura.base.text.display import short_id
from dura.cli import main as dura
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import alarms, problems, verdict
from dura.monitor.problems.problem import Problem
from dura.monitor.recent_changes import Change, changes
from dura.records import Snapshot
from dura_tui.cli import main as dura_tui
from dura_tui.settings.view_registry import VIEW_FILTERS
from monitor.format import verdict_lines
from monitor.format.verdict_lines import ALIVE, Look, fail, lines
from monitor.lists.monitored import park
from support.stores.claims import claim
from support.stores.clocks import ManualClock
from support.stores.stores import Address
from tui.support.harness import ask

look = verdict_lines.look


@pytest.fixture(scope="module")
def dead() -> str:
    """A worker whose process has ended."""
    process = subprocess.Popen([sys.executable, "-c", ""])
    process.wait(timeout=60)
    return f"{socket.gethostname()}:{process.pid}:worker_1"


def news(snapshot: Snapshot) -> list[str]:
    return [plain(change.text) for change in changes(snapshot, snapshot.taken_at)]


def complete(engine: DurableEngine, worker: str = ALIVE) -> None:
    engine.spawn_task(name="job", params=None)
    task = claim(engine, worker_id=worker)
    engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)


def test_a_store_without_problems_has_one_line(engine: DurableEngine, look: Look) -> None:
    assert [plain(line) for line in verdict(look(), look().taken_at)] == [
        "○ no alarm  0 done  0 failed attempts in 10m"
    ]
    complete(engine)
    engine.spawn_task(name="job", params=None)
    assert lines(look()) == []


def test_failures_are_counted_with_their_common_error_and_since_when(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    fail(engine, "exports", "ValueError", "no day")
    clock.advance(1000)
    for _ in range(12):
        fail(engine, "imports", "KeyError", "'unit_price_net'")
        clock.advance(20)
    assert lines(look()) == [
        "imports: 12 tasks failed: KeyError: 'unit_price_net' (within 4m)",
        "exports failed 20m ago: ValueError: no day",
    ]
    fail(engine, "imports", "KeyError", "'gross'")
    assert (
        lines(look())[0]
        == "imports: 13 tasks failed: 12\N{MULTIPLICATION SIGN} KeyError: 'unit_price_net', and 1 other message (within 4m)"
    )
    clock.advance(300)
    assert (
        lines(look())[0]
        == "imports: 13 tasks failed: 12\N{MULTIPLICATION SIGN} KeyError: 'unit_price_net', and 1 other message (within 4m, the last 5m ago)"
    )


def test_tasks_that_failed_in_the_night_are_still_a_line_in_the_morning(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    fail(engine, "imports", "KeyError", "'day'")
    assert lines(look()) == ["imports failed 0s ago: KeyError: 'day'"]
    fail(engine, "imports", "ValueError", "no day")
    clock.advance(5 * 3600)
    assert sorted(lines(look())) == [
        "imports failed 5h ago: KeyError: 'day'",
        "imports failed 5h ago: ValueError: no day",
    ]
    clock.advance(86_400)
    [reminder] = lines(look())
    assert reminder.startswith("imports: 2 tasks failed 1d 5h ago, and are not acknowledged")


def test_without_a_recording_failing_tasks_alarm_after_a_while_or_in_numbers(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    for _ in range(9):
        fail(engine, "sync", "TimeoutError", "no answer", retries=True)
    assert lines(look()) == ["sync is failing in 9 tasks: TimeoutError: no answer"]
    assert alarms(problems(look(), clock())) == []
    fail(engine, "sync", "TimeoutError", "no answer", retries=True)
    assert [each.kind for each in alarms(problems(look(), clock()))] == ["retrying"]
    clock.advance(120)
    assert lines(look()) == ["sync is failing in 10 tasks, the oldest for 2m: TimeoutError: no answer"]
    clock.advance(3600)
    for _ in range(10):
        task = claim(engine, worker_id=ALIVE)
        engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
    assert lines(look()) == []


def test_a_queue_stands_still_or_is_busy(engine: DurableEngine, clock: ManualClock, look: Look) -> None:
    complete(engine)
    for _ in range(10):
        engine.spawn_task(name="send", params=None, queue="mail")
    clock.advance(29)
    assert lines(look()) == []
    clock.advance(138)
    assert lines(look()) == [
        "queue mail is not moving: 10 waiting, the oldest for 2m, no worker takes a task"
    ]
    task = claim(engine, worker_id=ALIVE, queue="mail")
    assert lines(look()) == ["queue mail is busy: 9 waiting, the oldest for 2m"]
    engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
    clock.advance(200)
    for _ in range(2):
        task = claim(engine, worker_id=ALIVE, queue="mail")
        engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
    assert lines(look()) == ["queue mail is busy: 7 waiting, the oldest for 6m, done in about 11m"]


def test_work_that_no_worker_takes_up_comes_first_once_it_is_an_alarm(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    fail(engine, "imports", "KeyError", "'day'")
    clock.advance(3700)
    engine.spawn_task(name="job", params=None)
    clock.advance(4)
    assert len(lines(look())) == 1
    clock.advance(5)
    assert plain(verdict(look(), clock())[2]) == "· no worker is taking tasks: 1 waiting, the oldest for 9s"
    clock.advance(111)
    assert lines(look())[0] == "no worker is taking tasks: 1 waiting, the oldest for 2m"


def test_a_paused_queue_says_who_paused_it_and_is_not_late(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    engine.spawn_task(name="job", params=None)
    engine.pause_queue("default", actor="ann")
    clock.advance(3600)
    assert lines(look()) == ["queue default is paused; 1 task waits (ann, 1h ago)"]


def test_a_dead_worker_counts_by_process_while_it_holds_runs(
    engine: DurableEngine, clock: ManualClock, look: Look, dead: str
) -> None:
    complete(engine)
    process = dead.rpartition(":")[0]
    for thread in (1, 2):
        engine.spawn_task(name="job", params=None)
        claim(engine, worker_id=f"{process}:worker_{thread}", timeout_secs=43)
    assert lines(look()) == [f"worker {process} has died: its 2 tasks can be taken over in 43s at the latest"]
    clock.advance(50)
    assert lines(look()) == [
        "job lost its lease 7s ago, and no worker has taken it over; this also applies to 1 more task"
    ]
    for _ in range(2):
        claim(engine, worker_id=ALIVE)
    alive = ALIVE.rpartition(":")[0]
    taken_over = f"worker {process} is gone: {alive} took over its 2 tasks"
    clock.advance(12)
    assert lines(look()) == [f"{taken_over} 12s ago"]
    clock.advance(60)
    assert lines(look()) == []
    assert taken_over in news(look())
    clock.advance(600)
    assert taken_over not in news(look())


def test_a_dead_worker_is_not_said_to_have_run_until_the_takeover(
    engine: DurableEngine, clock: ManualClock, look: Look, dead: str
) -> None:
    engine.spawn_task(name="job", params=None)
    claim(engine, worker_id=dead, timeout_secs=10)
    clock.advance(50)
    task = claim(engine, worker_id=ALIVE)
    park(engine, task, "paid", step="paid")
    clock.advance(12)
    assert f"worker {dead.rpartition(':')[0]} is gone: it lost job 12s ago" in lines(look())


def test_a_dead_worker_without_another_leaves_its_runs_undone(
    engine: DurableEngine, look: Look, dead: str
) -> None:
    engine.spawn_task(name="job", params=None)
    claim(engine, worker_id=dead)
    process = dead.rpartition(":")[0]
    assert lines(look()) == [
        f"worker {process} has died: there is no other known worker to take over its task"
    ]


def test_a_run_that_has_ended_still_tells_who_lost_it(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    engine.spawn_task(name="job", params=None)
    claim(engine, worker_id="web1:90:1", timeout_secs=10)
    clock.advance(10)
    task = claim(engine, worker_id="web2:77:1")
    engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
    clock.advance(500)
    assert "worker web1:90 lost its lease: web2:77 took over job" in news(look())
    assert lines(look()) == []


def test_tasks_that_no_worker_can_run_are_counted_with_the_reason(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    for _ in range(2):
        engine.spawn_task(name="send_invoice", params=None)
    engine.spawn_task(name="remind", params=None)
    for deferrals in range(4):
        clock.advance(31 if deferrals else 0)
        for _ in range(3):
            task = claim(engine, worker_id=ALIVE)
            unfit = "it has no parameter vat" if task.name == "send_invoice" else None
            engine.defer_run(run_id=task.run_id, claim_token=task.claim_token, unfit=unfit)
        # A few times are usual while workers are being updated.
        assert bool(lines(look())) == (deferrals == 3)
    assert lines(look()) == [
        "send_invoice has 2 tasks that no worker can run: it has no parameter vat",
        "remind has no worker that knows this task",
    ]


def test_a_long_reason_keeps_the_advice_at_its_end(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    engine.spawn_task(name="order", params=None)
    unfit = f"the code has changed, {'and so on, ' * 30}so pass `was=`"
    for _ in range(4):
        clock.advance(31)
        task = claim(engine, worker_id=ALIVE)
        engine.defer_run(run_id=task.run_id, claim_token=task.claim_token, unfit=unfit)
    assert lines(look()) == [f"order has 1 task that no worker can run: {unfit}"]


def test_a_run_that_loses_one_worker_after_the_other_is_a_suspect(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    innocent, task = (engine.spawn_task(name=name, params=None).task_id for name in ("resize", "render_pdf"))
    for _ in range(3):
        for _ in range(2):
            claim(engine, worker_id=ALIVE, timeout_secs=5)
        assert lines(look()) == []
        clock.advance(6)
    runs = [claim(engine, worker_id=ALIVE) for _ in range(2)]
    [line] = lines(look())
    assert line.endswith(
        " has lost its worker 3 times: this task may be crashing the workers; this also applies to 1 more task"
    )
    [run] = [run for run in runs if run.task_id == innocent]
    engine.complete_run(run_id=run.run_id, claim_token=run.claim_token)
    assert lines(look()) == [
        f"render_pdf {short_id(task)} has lost its worker 3 times: this task may be crashing the workers"
    ]


def test_workers_that_are_all_busy_are_named_with_what_holds_them(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    for _ in range(2):
        engine.spawn_task(name="sync", params=None)
        claim(engine, worker_id=f"{ALIVE}_{_}", timeout_secs=7200)
        clock.advance(60)
    engine.spawn_task(name="send", params=None, queue="mail")
    engine.spawn_task(name="sync", params=None)
    clock.advance(30)
    assert [re.sub("[0-9a-f]{8}", "ID", line) for line in lines(look())] == [
        f"queue {queue} is busy: 1 waiting, the oldest for 30s; sync ID has been running for 2m"
        for queue in ("default", "mail")
    ]
    clock.advance(60)
    assert [re.sub("[0-9a-f]{8}", "ID", line) for line in lines(look())] == [
        f"{name} is stuck: 1 waits for a worker, the oldest for 1m; sync ID has been running for 3m"
        for name in ("send", "sync")
    ]
    clock.advance(3600)
    assert lines(look()) == [
        "sync runs in 2 tasks, the oldest for 1h 03m without progress; this blocks 2 other tasks"
    ]


def test_a_question_comes_after_the_alarms_and_says_when_it_expires(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    engine.spawn_task(name="refund", params=None)
    ask(engine, claim(engine, worker_id=ALIVE), "Refund?", {"type": "boolean"}, 3600)
    clock.advance(120)
    assert lines(look()) == ["1 question waits for an answer; it expires in 58m (asked 2m ago)"]
    fail(engine, "imports", "KeyError", "'day'")
    assert lines(look())[1].startswith("1 question")
    clock.advance(3400)
    assert lines(look())[1] == "1 question waits for an answer; it expires in 1m (asked 58m ago)"


def test_clocks_that_differ_make_no_negative_times(
    engine: DurableEngine, clock: ManualClock, look: Look
) -> None:
    for _ in range(3):
        fail(engine, "imports", "KeyError", "'day'")
    engine.pause_queue("mail", actor="ann")
    clock.advance(-3600)
    assert lines(look()) == [
        "imports: 3 tasks failed: KeyError: 'day' (within 1s)",
        "queue mail is paused (ann, 0s ago)",
    ]


def test_every_problem_and_change_opens_a_view_with_a_filter_that_finds_it(
    path: Address,
    engine: DurableEngine,
    clock: ManualClock,
    dead: str,
    capsys: pytest.CaptureFixture[str],
    look: Look,
) -> None:
    engine.spawn_task(name="job", params=None)
    claim(engine, worker_id=dead)
    fail(engine, "imports", 'odd, "kind" error:x', "-state:failed")
    engine.spawn_task(name="job", params=None, queue="mail, and more")
    engine.pause_queue("mail, and more", actor='ann "a"')
    snapshot = look()
    found: list[Problem | Change] = [*problems(snapshot, clock()), *changes(snapshot, clock())]
    assert len(found) >= 5
    for each in found:
        view, line = each.view, each.filter
        assert view in VIEW_FILTERS
        if view in ("failures", "audit"):
            assert dura_tui([str(path), "--once", "--view", view, f"--filter={line}"]) == 0
            assert len(capsys.readouterr().out.split("\n\n")) > 1


def test_both_programs_begin_with_the_verdict(path: Address, capsys: pytest.CaptureFixture[str]) -> None:
    engine = DurableEngine(path)
    fail(engine, "imports", "KeyError", "'day'")
    engine.close()
    for program, arguments in ((dura, ["status", str(path)]), (dura_tui, ["--once", str(path)])):
        assert program(arguments) == 0
        assert capsys.readouterr().out.startswith("! imports failed ")
    for program, arguments in ((dura, ["status", "--json", str(path)]), (dura_tui, ["--json", str(path)])):
        assert program(arguments) == 0
        [problem] = json.loads(capsys.readouterr().out)["problems"]
        assert problem["text"].endswith("KeyError: 'day'")
        assert (problem["view"], problem["filter"]) == ("failures", "error:KeyError")
        assert "`acknowledged:no error:KeyError`" in problem["advice"]


def test_changes_are_those_of_ten_minutes_the_latest_first(
    engine: DurableEngine, clock: ManualClock, look: Look, dead: str
) -> None:
    complete(engine, dead)
    clock.advance(30)
    fail(engine, "imports", "KeyError", "'day'")
    clock.advance(30)
    task = engine.spawn_task(name="job", params=None).task_id
    engine.cancel_task(task, actor="ann", reason="paid")
    clock.advance(30)
    engine.pause_queue("mail")
    process, gone = (worker.rpartition(":")[0] for worker in (ALIVE, dead))
    assert news(look()) == [
        "queue mail was paused by a program",
        f"ann cancelled job {task[-8:]}, because paid",
        f"worker {process} started working",
        "new error KeyError in imports",
        f"worker {gone} started working",
        f"worker {gone} ran its last task, and is now gone",
    ]
    clock.advance(timedelta(minutes=10).total_seconds())
    assert news(look()) == []
