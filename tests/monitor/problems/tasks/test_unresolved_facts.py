"""A task that keeps losing its process, and a schedule whose latest task has failed, alarm until that is resolved."""

from datetime import timedelta

import pytest

from dura import Dura, Every
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import alarms, problems, with_verdict
from dura.records import Want
from dura.store.claims.wake_due_runs import make_due
from dura.store.scheduling import schedules
from monitor.lists.monitored import finish_step
from support.stores.claims import claim
from support.stores.pools import seen

DAY = 86_400


def found(engine, clock, kind):
    return [
        each for each in alarms(problems(seen(engine, with_verdict(Want())), clock())) if each.kind == kind
    ]


def lose(engine, clock):
    run = claim(engine, timeout_secs=6000)
    clock.advance(6001)
    engine.database.write(make_due)
    return run


@pytest.mark.parametrize("resolution", ["step", "completion", "cancellation"])
def test_a_task_that_keeps_losing_its_process_alarms_in_every_state(engine, clock, resolution):
    task_id = engine.spawn_task(name="index", params=None).task_id

    def alarm():
        return [(each.task_id, each.severity) for each in found(engine, clock, "crashes")]

    for _ in range(3):
        assert alarm() == []
        lose(engine, clock)
    assert alarm() == [(task_id, "critical")], "while it is pending"
    claim(engine, timeout_secs=6000)
    for seconds, state in ((3000, "running"), (DAY, "not taken over")):
        clock.advance(seconds)
        assert alarm() == [(task_id, "critical")], state
    run = claim(engine)
    assert seen(engine, Want(task_id=task_id)).task.why[-1].count == 4
    if resolution == "step":
        finish_step(engine, run, "index")
    elif resolution == "completion":
        engine.complete_run(run_id=run.run_id, claim_token=run.claim_token)
    else:
        engine.cancel_task(task_id)
    assert alarm() == []


def test_a_task_that_gets_further_between_its_losses_is_no_suspect(engine, clock):
    engine.spawn_task(name="index", params=None)
    for number in range(4):
        finish_step(engine, claim(engine, timeout_secs=5), f"part {number}")
        assert found(engine, clock, "crashes") == []
        clock.advance(6)


class Weekly:
    """A weekly schedule, whose tasks the test settles."""

    def __init__(self, engine, path, clock, *, added):
        self.engine, self.clock = engine, clock
        app = Dura(str(path))
        app.use(engine)
        app.add_schedule("mia@shop", Every(7 * DAY), app.task(name="backup")(lambda: None))
        if not added:
            schedule = engine.database.read(lambda connection: schedules.read(connection, "mia@shop"))
            definition = schedule.timing, schedule.task
            engine.database.write(
                lambda tx: schedules.register_one(tx, schedule.app, (), "mia@shop", definition)
            )

    def begin(self):
        self.clock.advance(7 * DAY)
        self.engine.database.write(lambda tx: schedules.spawn_due(tx, "mia@shop"))
        return claim(self.engine)

    def fail(self):
        run = self.begin()
        self.engine.fail_run(
            run_id=run.run_id, reason={"type": "OSError"}, claim_token=run.claim_token, retryable=False
        )
        return run.task_id

    def warnings(self):
        return found(self.engine, self.clock, "failed")


@pytest.mark.parametrize("added", [False, True])
@pytest.mark.parametrize("resolution", ["completion", "requeue", "acknowledge"])
def test_a_schedule_whose_task_has_failed_warns_until_that_is_resolved(
    engine, path, clock, added, resolution
):
    weekly = Weekly(engine, path, clock, added=added)
    task_id = weekly.fail()
    assert len(weekly.warnings()) == 1, "the failure is told once"
    clock.advance(3 * DAY)
    [problem] = weekly.warnings()
    label = "a schedule of backup" if added else "schedule mia@shop"
    assert plain(problem.text) == f"{label} failed 3d ago, and none of its later tasks has completed"
    assert (problem.severity, problem.task_id) == ("warning", task_id)
    if resolution == "completion":
        run = weekly.begin()
        assert len(weekly.warnings()) == 1
        engine.complete_run(run_id=run.run_id, claim_token=run.claim_token)
    else:
        getattr(engine, f"{resolution}_task")(task_id, actor="ann")
    assert weekly.warnings() == []


@pytest.mark.parametrize("is_acknowledged", [False, True])
def test_the_warning_about_a_schedule_outlasts_its_failed_task(engine, path, clock, is_acknowledged):
    weekly = Weekly(engine, path, clock, added=False)

    def clean_up(task_id):
        clock.advance(7200)
        engine.cleanup(timedelta(hours=1))
        assert seen(engine, Want(task_id=task_id)).task is None

    task_id = weekly.fail()
    if is_acknowledged:
        engine.acknowledge_task(task_id, actor="ann")
    clean_up(task_id)
    assert [each.advice[:19] for each in weekly.warnings()] == (
        [] if is_acknowledged else ["cleanup has removed"]
    )
    run = weekly.begin()
    engine.complete_run(run_id=run.run_id, claim_token=run.claim_token)
    clean_up(run.task_id)
    assert weekly.warnings() == []
