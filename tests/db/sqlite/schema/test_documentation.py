"""What the documentation says about files is true: the path of a task, and the schema."""

import re
import sys
import threading
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import dura
from docs.support.pages import DOCS, Block, blocks
from dura import ClaimedTask, Context, Dura, DurableEngine, run_workers
from dura.db.sqlite.schema.versions import APPLICATION_ID
from dura.db.tables.schema_version import VERSION
from dura.monitor import Monitor
from dura.records import TaskQuery, Want
from support.stores.stores import plain

SOURCE = Path(dura.__file__).parents[1]
SCHEMA = DOCS / "reference" / "schema.md"


def test_every_function_of_the_path_is_called(path: Path) -> None:
    section = (
        (DOCS / "architecture.md").read_text("utf-8").split("## The path of a task")[1].split("\n## ")[0]
    )
    named = re.findall(r"`(dura/[\w/]+\.py::[\w.]+)`", section)
    called: set[str] = set()

    def note(frame: FrameType, event: str, _: Any) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(str(SOURCE)):
            file = Path(frame.f_code.co_filename).relative_to(SOURCE).as_posix()
            name = frame.f_code.co_qualname
            called.update(
                (f"{file}::{name}", f"{file}::{name.partition('.')[0]}")
            )  # A method counts for its class.

    sys.setprofile(note)
    threading.setprofile(note)
    try:
        run_tasks(path)
    finally:
        sys.setprofile(None)
        threading.setprofile(None)
    assert 5 < len(named) <= 10
    assert [name for name in named if name not in called] == []


def run_tasks(path: Path) -> None:
    """Run a task that waits for an event, one that fails, and one with a context; then look at the store."""
    engine, stop = DurableEngine(path), threading.Event()

    def wait(engine: DurableEngine, task: ClaimedTask) -> None:
        engine.checkpoint(task_id=task.task_id, step_name="first", fn=lambda: 1)
        engine.wait_for_event(run_id=task.run_id, task_id=task.task_id, step_name="wait", event_name="go")
        stop.set()

    def fail(engine: DurableEngine, task: ClaimedTask) -> None:
        engine.emit_event(event_name="go")
        raise ValueError("as it should")

    engine.spawn_task(name="wait", params=None)
    engine.spawn_task(name="fail", params=None, max_attempts=1)
    app = Dura(path)
    app.use(engine)

    @app.task(priority=1)
    def order(ctx: Context) -> int:
        return ctx.step("count", len, "one")

    handle = order.spawn()
    handlers = {"wait": wait, "fail": fail, **app.handlers()}
    run_workers(engine, handlers=handlers, worker_count=1, handle_signals=False, stop_event=stop)
    assert handle.result(60) == 3
    with Monitor(path) as monitor:
        monitor.snapshot(Want(tasks=TaskQuery()))


def test_schema_page_has_the_marks(engine: DurableEngine, path: Path) -> None:
    page = SCHEMA.read_text("utf-8")
    with plain(path) as connection:
        assert connection.execute("PRAGMA application_id").fetchone()[0] == APPLICATION_ID
    assert f"| {APPLICATION_ID} (`dura` in ASCII)" in page
    assert f"`dura.schema`/`version` | {VERSION} | {VERSION} |" in page


@pytest.mark.parametrize("block", blocks(SCHEMA, "sql"), ids=lambda block: block.name)
def test_queries_of_the_schema_page_run(block: Block, engine: DurableEngine, path: Path) -> None:
    engine.spawn_task(name="job", params={})
    with plain(path) as connection:
        queries = [query for query in block.text.split(";\n") if query.strip()]
        found = [connection.execute(query).fetchall() for query in queries]
    assert found[0][0][2] == "job"
    assert found[-1] == [("default", "job", "pending", 1)]
