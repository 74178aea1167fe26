"""A dry run reads stores, and no code inside it can change one."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from pathlib import Path
from typing import Any

import pytest

from dura import Dura, DurableEngine, InvalidValue, NotADuraStore, StoreMoved, StoreNotFound
from dura.app.dry_run.write_guard import (
    WaitRefused,
    WriteRefused,
    process_reading_only,
    read_only_engine,
    reading_only,
    task_ids,
)
from dura.db.tables.moved_marker import Mark, set_mark
from dura.testing import Sandbox
from support.stores.claims import claim
from support.stores.stores import Address, dump, own_connection


@pytest.fixture
def reader(engine: DurableEngine, path: Address) -> Iterator[DurableEngine]:
    with closing(read_only_engine(str(path))) as opened:
        yield opened


@pytest.fixture
def app(engine: DurableEngine, path: Address) -> Dura:
    app = Dura(path)
    app.use(engine)
    app.task(name="job")(lambda: None)
    return app


def spawn(engine: DurableEngine, name: str = "job") -> str:
    return engine.spawn_task(name=name, params={}).task_id


def on_a_thread(call: Callable[[], Any]) -> Any:
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(call).result()


def test_it_sees_what_others_commit_on_any_thread(engine: DurableEngine, reader: DurableEngine) -> None:
    task_id = spawn(engine)
    assert reader.get_task(task_id).state == "pending"
    engine.cancel_task(task_id)
    engine.set_state(namespace="shop", key="stock", value=3)
    assert on_a_thread(lambda: reader.get_task(task_id).state) == "cancelled"
    assert reader.database.read(lambda _: reader.get_state(namespace="shop", key="stock")) == 3


def test_it_goes_on_reading_when_its_prepared_statements_expire(
    engine: DurableEngine, reader: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    task_id = spawn(engine)
    monkeypatch.setattr("dura.db.postgres.binding._LIFETIME", 20)
    assert {reader.get_task(task_id).state for _ in range(20)} == {"pending"}


def test_every_write_is_refused(app: Dura, reader: DurableEngine, path: Address) -> None:
    handle = app.tasks["job"].spawn()
    before = dump(path)
    with reading_only(app, reader), closing(own_connection(path)) as connection:
        writes: list[Callable[[], object]] = [
            app.tasks["job"].spawn,
            handle.cancel,
            lambda: handle.send("hello"),
            lambda: app.emit("paid"),
            lambda: app.transaction().__enter__(),
            lambda: app.using(connection).emit("paid"),
            lambda: app.engine.update_state(namespace="shop", key="stock", fn=lambda _: 1),
        ]
        for write in writes:
            with pytest.raises(WriteRefused):
                write()
        assert app.using(connection).info(handle.task_id).name == "job"
    assert dump(path) == before


def test_only_the_context_and_its_copies_are_isolated(
    app: Dura, engine: DurableEngine, reader: DurableEngine
) -> None:
    with reading_only(app, reader):
        copied = copy_context()
        assert app.engine is Dura(app.path).engine is reader
        assert on_a_thread(lambda: app.engine) is engine
    assert app.engine is engine
    assert copied.run(lambda: app.engine) is reader


def test_nothing_waits_for_a_task(app: Dura, reader: DurableEngine) -> None:
    handle = app.tasks["job"].spawn()
    with reading_only(app, reader), pytest.raises(WaitRefused):
        handle.result()
    app.engine.complete_run(run_id=claim(app.engine).run_id, result=None)
    with reading_only(app, reader):
        assert handle.result() is None


def test_another_application_reads_its_own_store_and_creates_none(
    app: Dura, reader: DurableEngine, tmp_path: Path
) -> None:
    with closing(DurableEngine(tmp_path / "other.db")) as engine:
        task_id = spawn(engine)
    other, new = Dura(tmp_path / "other.db"), Dura(tmp_path / "new.db")
    with reading_only(app, reader):
        assert other.info(task_id).name == "job"
        with pytest.raises(WriteRefused):
            new.emit("paid")
        with pytest.raises(StoreNotFound):
            new.info(task_id)
    assert not (tmp_path / "new.db").exists()
    with closing(other.engine):
        assert other.emit("paid")


def test_in_a_sandbox_other_applications_read_its_stores(tmp_path: Path) -> None:
    app, used, unused = (Dura(tmp_path / f"{name}.db") for name in ("app", "used", "unused"))
    with Sandbox() as sandbox:
        task_id = spawn(used.engine)
        with closing(read_only_engine(app.engine.db_path)) as reader, reading_only(app, reader):
            assert app.engine is reader
            assert (used.info(task_id).name, used.engine.now()) == ("job", sandbox.now)
            with pytest.raises(WriteRefused):
                unused.emit("paid")
        assert unused.emit("paid")
    assert list(tmp_path.iterdir()) == []


def test_the_whole_process_can_be_isolated(app: Dura, reader: DurableEngine, tmp_path: Path) -> None:
    with process_reading_only():
        engines = [Dura(tmp_path / "new.db").engine, DurableEngine(tmp_path / "new.db")]
        for engine in (*engines, on_a_thread(lambda: app.engine)):
            with pytest.raises(WriteRefused):
                spawn(engine)
        with reading_only(app, reader):
            assert on_a_thread(lambda: app.engine) is reader
    assert not (tmp_path / "new.db").exists()
    assert app.emit("paid")


def test_a_missing_store_is_an_error_and_is_not_created(path: Address) -> None:
    for _ in range(2):
        with pytest.raises(StoreNotFound):
            read_only_engine(str(path))


def test_an_empty_file_is_not_a_store(tmp_path: Path) -> None:
    (tmp_path / "empty.db").touch()
    with pytest.raises(NotADuraStore):
        read_only_engine(str(tmp_path / "empty.db"))


def test_a_store_that_has_moved_is_refused(ready_file: Address) -> None:
    with closing(DurableEngine(ready_file)) as engine:
        engine.database.write(lambda tx: set_mark(tx, Mark("1", "moved", "elsewhere.db")))
    with pytest.raises(StoreMoved, match=r"elsewhere\.db"):
        read_only_engine(str(ready_file))


def test_a_filter_chooses_among_the_unfinished_tasks_unless_it_names_states(
    engine: DurableEngine, reader: DurableEngine
) -> None:
    running, cancelled, mail = spawn(engine), spawn(engine), spawn(engine, "mail")
    claim(engine)
    engine.cancel_task(cancelled)
    for line, expected in {
        "": {running, mail},
        "name:j*": {running},
        "mail": {mail},
        "state:cancelled,pending": {cancelled, mail},
        "-state:pending": {running},
        "name:none": set(),
    }.items():
        assert sorted(task_ids(reader, line)) == sorted(expected), line
    with pytest.raises(InvalidValue, match="state"):
        task_ids(reader, "state:asleep_forever")
