"""The verdict tells dura's `UndoFailed` from an application's error of that name."""

import pytest

from dura import Context, Dura, GiveUp, process_task
from dura.monitor.problems.failed_tasks import failure_problems
from dura.records import Want
from support.stores.pools import seen


class UndoFailed(Exception):  # noqa: N818
    pass


def refuse():
    raise GiveUp("no")


@pytest.mark.parametrize(("is_own", "kind"), [(True, "undo_failed"), (False, "failed")])
def test_only_a_failed_undoing_is_critical(engine, clock, is_own, kind):
    app = Dura(engine.db_path, attempts=1)
    app.use(engine)

    @app.task(ask_before_undo=False)
    def edit(ctx: Context) -> None:
        if is_own:
            ctx.on_failure("restore", refuse)
        raise UndoFailed("the editor has nothing to undo")

    handle = edit.spawn()
    while (task := engine.claim_task(worker_id="worker")) is not None:
        process_task(engine, handlers=app.handlers(), task=task)
    assert handle.info().failure_reason["type"] == "UndoFailed"
    problems = failure_problems(seen(engine, Want(open_failures=True)), clock())
    assert [problem.kind for problem in problems] == [kind]
