"""A process that fails the tasks which other processes complete is named. Failures that it does not cause are not."""

import json
from collections.abc import Iterable
from functools import partial

import pytest

from dura import DurableEngine, RetryStrategy
from dura.monitor.format.cells import plain
from dura.monitor.problems import worker_problems
from dura.monitor.problems.collect import problems
from dura.monitor.problems.problem import Kind
from dura.records import Want
from dura.store.claims import pool_registry
from support.stores.claims import at_once, claim
from support.stores.clocks import ManualClock
from support.stores.pools import seen

AT_ONCE = RetryStrategy(kind="fixed", base_seconds=0, jitter_factor=0)
REASON = {"type": "OSError", "message": "no space left"}


class Processes:
    """The processes `a`, `b` and `c`, each with one worker of that name on a machine of that name."""

    def __init__(self, engine: DurableEngine, clock: ManualClock) -> None:
        self._engine, self._clock = engine, clock
        for name in "abc":
            self.register(name, name)

    def register(self, host: str, worker: str, *, stopped: bool = False) -> None:
        facts = pool_registry.PoolFacts(
            pool_id=host, host=host, pid=7, version="2.3.0", lock_number=None, file=None, workers=json.dumps([worker]),
            concurrency=None, queues=None, tasks='{"job": false}', schedules="[]", definitions="{}",
            started_at=self._engine.database.now(),
        )  # fmt: skip
        self._engine.database.write(partial(pool_registry.register, pool=facts, stopped=stopped))

    def work(self, workers: Iterable[str], *, name: str = "job", queue: str = "default") -> None:
        """Let each worker end one task, half a second after the other. A capital letter fails its task."""
        for worker in workers:
            self._clock.advance(0.5)
            at_once(self._engine, partial(self._end, worker, name, queue))

    def warnings(self) -> list[str]:
        snapshot = seen(self._engine, Want(holdups=True))
        found = problems(snapshot, snapshot.taken_at)
        return [plain(each.text) for each in found if each.kind is Kind.FAILING_PROCESS]

    def _end(self, worker: str, name: str, queue: str) -> None:
        self._engine.spawn_task(name=name, params=None, queue=queue, max_attempts=1)
        task = claim(self._engine, worker_id=worker.lower())
        if worker.isupper():
            self._engine.fail_run(run_id=task.run_id, reason=REASON, claim_token=task.claim_token)
        else:
            self._engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)


@pytest.fixture
def processes(engine: DurableEngine, clock: ManualClock) -> Processes:
    return Processes(engine, clock)


def test_it_is_named_with_true_counts_until_it_completes_tasks_again(processes: Processes) -> None:
    processes.work("aaaabb" + "Ab" * 9)
    assert processes.warnings() == []
    processes.work("aAA")
    assert processes.warnings() == [
        "worker a:7 has failed 11 of 12 attempts in 10s, "
        "while other processes completed 9 tasks of the same kind: "
        "OSError: no space left"
    ]
    processes.work("aaa")
    assert processes.warnings() == []


def test_two_failing_processes_do_not_hide_each_other_and_a_stop_ends_the_warning(
    processes: Processes,
) -> None:
    processes.work("AABBc" * 5)
    assert [text.split()[1] for text in processes.warnings()] == ["a:7", "b:7"]
    processes.register("a", "a", stopped=True)
    assert [text.split()[1] for text in processes.warnings()] == ["b:7"]


@pytest.mark.parametrize("workers", ["bbbbbb" + "A" * 10, "AB" * 10, "AAbB" * 5, "AAab" * 6])
def test_failures_that_may_have_a_common_cause_name_no_process(processes: Processes, workers: str) -> None:
    processes.work(workers)
    assert processes.warnings() == []


@pytest.mark.parametrize("other", [{"name": "mail"}, {"queue": "eu"}], ids=["name", "queue"])
def test_processes_with_other_work_are_not_compared(processes: Processes, other: dict[str, str]) -> None:
    processes.work("A" * 10)
    processes.work("b" * 5, **other)
    assert processes.warnings() == []


def test_one_poisoned_task_names_no_process(engine: DurableEngine, processes: Processes) -> None:
    engine.spawn_task(name="job", params=None, retry=AT_ONCE, max_attempts=12)
    for _ in range(12):
        task = claim(engine, worker_id="a")
        engine.fail_run(run_id=task.run_id, reason=REASON, claim_token=task.claim_token)
    processes.work("b" * 5)
    assert processes.warnings() == []


def test_a_worker_id_that_two_processes_share_names_neither(processes: Processes) -> None:
    processes.register("d", "a")
    processes.work("AAb" * 5)
    assert processes.warnings() == []


def test_the_counts_cover_only_the_time_that_was_read_in_full(
    processes: Processes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker_problems, "_SAMPLE", 13)
    processes.work("AAb" * 10)
    assert (
        "failed 12 of 12 attempts in 8s, while other processes completed 6 tasks of the same kind"
        in processes.warnings()[0]
    )
