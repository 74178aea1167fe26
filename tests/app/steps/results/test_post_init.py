"""Stored dataclasses whose `__post_init__` depends on a file that the task removes."""

from dataclasses import InitVar, dataclass, field
from pathlib import Path

import pytest

from dura import AsyncContext, Context, Monitor, NotStorable
from dura.records import Want
from support.scenarios.kinds import both_kinds, task_of


@dataclass(slots=True)
class Upload:
    path: Path
    size: int = field(init=False, default=0)

    def __post_init__(self):
        self.size = self.path.stat().st_size


@dataclass(frozen=True, slots=True)
class Frozen:
    path: Path
    size: int = field(init=False)
    factor: InitVar[int] = 1

    def __post_init__(self, factor):
        object.__setattr__(self, "size", factor * self.path.stat().st_size)


@dataclass(slots=True)
class Inheriting(Upload):
    name: str = "upload"


@dataclass
class Unslotted(Upload):
    """It could have other attributes than its fields."""


class HasCache:
    __slots__ = ("cache",)


@dataclass(slots=True)
class Caching(HasCache):
    path: Path

    def __post_init__(self):
        self.cache = self.path.read_text()


@dataclass
class Derived(Upload):
    def __post_init__(self):
        super().__post_init__()
        self.text = self.path.read_text()


@dataclass(slots=True)
class Checked(Upload):
    def __post_init__(self):
        if not self.path.exists():
            raise ValueError("there is no such file")
        Upload.__post_init__(self)


@dataclass
class Batch:
    uploads: dict[str, Upload | None]

    def __post_init__(self):
        self.count = len(self.uploads)


@pytest.fixture
def file(tmp_path):
    file = tmp_path / "upload.txt"
    file.write_text("hello")
    return file


def remove(path: Path) -> None:
    path.unlink()


@both_kinds
@pytest.mark.parametrize("cls", [Upload, Frozen, Inheriting, Unslotted, Derived, Checked])
def test_a_parent_ends_after_its_child_has_removed_the_file(app, file, kind, cls):
    @app.task
    def archive(upload: cls) -> int:
        upload.path.unlink()
        return upload.size

    @task_of(app, kind)
    async def batch(ctx: AsyncContext, uploads: list[cls]) -> int:
        return sum(await ctx.gather(*[await ctx.spawn(archive, upload) for upload in uploads]))

    assert batch.spawn([cls(file)]).result() == 5


@pytest.mark.parametrize("cls", [Upload, Unslotted, Derived, Checked])
def test_a_parent_maps_over_the_result_of_a_step(app, file, cls):
    @app.task
    def archive(upload: cls) -> int:
        upload.path.unlink()
        return upload.size

    def find() -> list[cls]:
        return [cls(file)]

    @app.task
    def batch(ctx: Context) -> int:
        return sum(ctx.map("archive", archive, ctx.step("find", find)))

    assert batch.spawn().result() == 5


@pytest.mark.combining(2)
@both_kinds
@pytest.mark.parametrize("cls", [Upload, Frozen, Inheriting])
@pytest.mark.parametrize("source", ["argument", "step", "child", "event", "message", "answer"])
def test_new_steps_get_the_stored_fields(app, sandbox, file, kind, cls, source):
    def find() -> cls:
        return cls(file)

    child = app.task(find)

    @task_of(app, kind)
    async def archive(ctx: AsyncContext, upload: cls | None) -> int:
        if source == "step":
            upload = await ctx.step("find", find)
        elif source == "child":
            [upload] = await ctx.gather(await ctx.spawn(child))
        elif source == "event":
            upload = await ctx.wait_for_event("uploaded", cls)
        elif source == "message":
            upload = await ctx.receive("upload", cls)
        elif source == "answer":
            upload = await ctx.ask("upload", "Which file?", cls)
        await ctx.step("remove", remove, upload.path)
        await ctx.sleep("rest", 1)
        return await ctx.step("report", lambda: upload.size)

    handle = archive.spawn(cls(file) if source == "argument" else None)
    sandbox.drain()
    if source == "event":
        app.emit("uploaded", cls(file))
    elif source == "message":
        handle.send(cls(file))
    elif source == "answer":
        app.answer(handle, {"path": str(file)})
    sandbox.drain()
    sandbox.advance(1)
    if source == "answer":  # The field `size` is not stored, so only `__post_init__` can tell it.
        assert handle.status() == "sleeping"
    else:
        assert handle.result() == 5


@pytest.mark.parametrize("source", ["argument", "step", "event"])
def test_a_replay_tries_a_refused_value_at_most_twice(app, sandbox, file, source):
    found_file = []

    @dataclass
    class Counted(Upload):
        def __post_init__(self):
            found_file.append(self.path.exists())
            super().__post_init__()

    def find() -> Counted:
        return Counted(file)

    @app.task
    def archive(ctx: Context, upload: Counted | None) -> int:
        if source == "step":
            upload = ctx.step("find", find)
        elif source == "event":
            upload = ctx.wait_for_event("uploaded", Counted)
        ctx.step("remove", remove, upload.path)
        ctx.sleep("rest", 1)
        return upload.size

    app.emit("uploaded", Counted(file))
    handle = archive.spawn(Counted(file) if source == "argument" else None)
    sandbox.drain()
    found_file.clear()
    sandbox.advance(1)
    assert (handle.result(), found_file) == (5, [False, False])


def test_a_task_takes_and_returns_a_nested_value_whose_file_is_gone(app, file):
    @app.task
    def count(batch: Batch) -> tuple[int, Batch]:
        return batch.count, batch

    batch = Batch({"a": Upload(file), "b": None})
    file.unlink()
    assert count.spawn(batch).result() == (2, batch)


@pytest.mark.combining(2)
@both_kinds
@pytest.mark.parametrize("cls", [Unslotted, Caching, Derived, Checked])
@pytest.mark.parametrize("use", ["step", "spawn", "attribute"])
def test_new_work_waits_for_a_value_that_is_incomplete_or_rejected(app, sandbox, file, done, kind, cls, use):
    @app.task
    def child() -> None:
        done.append("child")

    @task_of(app, kind)
    async def archive(ctx: AsyncContext, upload: cls) -> None:
        await ctx.step("remove", remove, upload.path)
        await ctx.sleep("rest", 1)
        if use == "step":
            await ctx.step("report", done.append, "report")
        elif use == "spawn":
            await ctx.spawn(child)
        else:
            done.append(upload.text if cls is Derived or not file.exists() else "")

    handle = archive.spawn(cls(file))
    sandbox.drain()
    sandbox.advance(1)
    assert (handle.status(), done) == ("sleeping", [])
    file.write_text("hello")
    sandbox.advance(hours=1)
    assert (handle.status(), len(done)) == ("completed", 1)


def test_arguments_from_outside_are_checked_and_the_reason_names_the_method(app, sandbox, tmp_path, done):
    @app.task(name="archive")
    def archive(upload: Upload | None) -> None:
        done.append(upload)

    params = {"upload": {"path": str(tmp_path / "missing"), "size": 5}}
    task_id = app.engine.spawn_task(name="archive", params=params).task_id
    sandbox.drain()
    assert not done
    with Monitor(app.engine.db_path, clock=app.engine.now) as monitor:
        detail = monitor.snapshot(Want(task_id=task_id)).task
    assert "__post_init__ raised FileNotFoundError" in detail.why[-1].note


def test_a_check_refuses_a_value_that_was_changed_after_it_was_made(app):
    @dataclass
    class Order:
        amount: int

        def __post_init__(self):
            if self.amount < 0:
                raise ValueError("it is negative")

    @app.task
    def pay(order: Order) -> None: ...

    order = Order(1)
    order.amount = -1
    with pytest.raises(NotStorable, match="whose __post_init__ raised ValueError"):
        pay.spawn(order)


@pytest.mark.parametrize("cls", [Upload, Unslotted, Derived, Checked])
def test_a_parent_reads_the_results_of_a_map_after_the_file_is_gone(app, file, cls):
    @app.task
    def find(path: Path) -> cls:
        return cls(path)

    @app.task
    def batch(ctx: Context) -> int:
        found = ctx.map("find", find, [file])
        ctx.step("remove", remove, file)
        return sum(upload.size for upload in found)

    assert batch.spawn().result() == 5
