"""A failed task that a requeue has replaced is no failure in any count or list that people read."""

import json
from datetime import timedelta

import pytest

from cli.program.shop import run_command
from dura import Context, GiveUp
from dura.filters import parse
from dura.monitor.format.cells import plain
from dura.monitor.format.json_output import status_document, written
from dura.monitor.lists.store.queues import COUNTS, QUEUES
from dura.monitor.store_summary import summary
from dura.records import FailureKey, Want
from dura_tui.widgets.filter_line import total
from monitor.lists import sites
from support.stores.stores import plain as connected

site = sites.site


@pytest.fixture
def failed(site):
    """Three orders that have failed and were undone. The next attempt succeeds."""
    is_down = [True]

    def deliver():
        if is_down:
            raise GiveUp("no van")

    @site.app.task(name="order")
    def order(ctx: Context) -> None:
        ctx.step("buy", str)
        ctx.on_failure("void", str)
        ctx.step("deliver", deliver)

    ids = [site.spawn("order") for _ in range(3)]
    site.work()
    is_down.clear()
    return ids


def failures_shown(site):
    """Return the number of failed tasks, after checking that all places agree on it."""
    snapshot = site.monitor.snapshot(Want(queues=True, failed_tasks=FailureKey(by="error", key="GiveUp")))
    found = [
        len(site.found("state:failed")),
        len(snapshot.failed_tasks.tasks),
        total(snapshot.counts, parse("state:failed")),
        sum(row.failed for row in QUEUES.records(snapshot)),
        sum(row.by_state.get("failed", 0) for row in COUNTS.records(snapshot)),
    ]
    for by, line in (("error", ""), ("error", "name:order"), ("step", "")):
        groups = site.monitor.snapshot(Want(failure_groups=by, where=parse(line))).failure_groups.groups
        found.append(sum(group.tasks for group in groups))
    assert len(set(found)) == 1, found
    assert list(site.engine.check()) == []
    return found[0]


def test_a_replaced_task_is_no_failure_until_it_is_removed(site, failed):
    assert failures_shown(site) == 3
    site.engine.acknowledge_task(failed[1])
    for task_id in failed[:2]:
        site.engine.requeue_task(task_id, allow="buy")
    site.work()
    assert failures_shown(site) == 1
    assert site.found("state:failed") == failed[2:]
    assert site.found("acknowledged:yes") == failed[:2]
    tasks = plain(dict(summary(site.monitor.snapshot()))["tasks"])
    assert tasks.split() == ["2", "completed", "1", "failed", "2", "replaced"]
    site.clock.advance(60)
    site.engine.cleanup(before=site.clock() - timedelta(seconds=1))
    assert failures_shown(site) == 0


def test_programs_still_get_the_stored_states(site, failed):
    site.engine.requeue_task(failed[0], allow="buy")
    status = json.loads(written(status_document(site.monitor.snapshot())))
    assert status["totals"]["failed"] == 3
    assert {"queue": "default", "name": "order", "state": "failed", "count": 3} in status["counts"]


def test_a_replaced_task_with_undo_steps_left_is_a_failure_until_it_is_acknowledged(site, failed):
    with connected(site.engine.db_path) as store:
        store.execute(
            "INSERT INTO dura_discrepancies (task_id, kind, step_name, restarts, noted_at) "
            "SELECT task_id, 'undo_left', 'release', 0, terminal_at FROM tasks WHERE task_id = ?",
            (failed[0],),
        )
    site.engine.requeue_task(failed[0], allow="buy")
    assert failures_shown(site) == 3
    site.engine.acknowledge_task(failed[0], seen_run_id=site.page(failed[0]).task.run_id)
    assert failures_shown(site) == 2


def test_a_cleanup_by_filter_goes_by_the_stored_state(site, failed, path, capsys):
    site.engine.requeue_task(failed[0], allow="buy")
    site.work()
    for line, states in (
        ("name:order state:failed", ["failed"] * 3),
        ("name:order -state:failed", ["completed"]),
    ):
        done = run_command(capsys, "cleanup", path, "--filter", line, "--dry-run", "--json")
        assert [task["state"] for task in done.json["tasks"]] == states


@pytest.mark.parametrize("line", ["-state:failed", "-state:failed,cancelled name:order"])
def test_a_filter_that_excludes_failed_tasks_excludes_replaced_ones_too(site, failed, line):
    replacement = site.engine.requeue_task(failed[0], allow="buy").task_id
    assert site.found(line) == [replacement]
    assert total(site.monitor.snapshot().counts, parse(line)) == 1


def test_a_rerun_whose_original_was_removed_meanwhile_still_starts_the_copy(site, failed):
    def edit_slowly(params):
        site.clock.advance(60)
        assert site.engine.cleanup(before=site.clock() - timedelta(seconds=1)) == 3
        return params

    assert site.engine.rerun_task(failed[0], edit=edit_slowly).created
    assert failures_shown(site) == 0
