"""Messages, answers, events and streams whose type is a union of classes that look alike."""

import json
from dataclasses import dataclass, make_dataclass
from enum import Enum
from typing import Literal

import pytest
from pydantic import BaseModel, model_validator

from cli.shop import run_command
from dura import AsyncContext, Context, Dura
from dura.forms import describe, form_of
from dura.testing import UnsafeDeploy, check_deploy
from support.kinds import both_kinds, task_of


class Settings(BaseModel):
    limit: int = 100


@dataclass
class Approve:
    comment: str


@dataclass
class Reject:
    comment: str


@dataclass
class Paid:
    reference: str
    kind: Literal["paid"] = "paid"


@dataclass
class Declined:
    reference: str
    kind: Literal["declined"] = "declined"


@dataclass
class Delete:
    job: str


def manager_of(kind, done):
    app = Dura("cluster.db")

    @app.task
    def manager(ctx: Context) -> None:
        command = ctx.receive("next", kind)
        ctx.sleep("until the night", 3600)
        ctx.step("act", done.append, type(command).__name__)

    return app, manager


def resize_with(*names, name="Resize"):
    return make_dataclass(name, [(each, str) for each in names])


@both_kinds
def test_an_optional_message_keeps_its_values(sandbox, app, kind):
    @task_of(app, kind)
    async def importer(ctx: AsyncContext) -> Settings | None:
        return await ctx.receive("settings", Settings | None)

    handle = importer.spawn()
    handle.send(Settings(limit=5))
    assert handle.result() == Settings(limit=5)


@pytest.mark.parametrize("is_read", [False, True])
def test_a_message_does_not_become_another_member_after_a_deploy(sandbox, done, is_read):
    old = resize_with("job", "nodes")
    handle = manager_of(old | Delete, done)[1].spawn()
    sandbox.drain()
    handle.send(old("billing", "5"))
    if is_read:
        sandbox.drain()
    new = manager_of(resize_with("job", "nodes", "zone") | Delete, done)[0]
    sandbox.add(new)
    with pytest.raises(UnsafeDeploy):
        check_deploy(new)
    sandbox.advance(3601)
    assert done == []
    assert handle.status() in ("sleeping", "pending")


def test_a_message_is_read_as_the_older_version_of_its_class(sandbox, done):
    old = resize_with("job")
    handle = manager_of(old, done)[1].spawn()
    handle.send(old("billing"))
    sandbox.add(manager_of(resize_with("job", "zone") | resize_with("job", name="ResizeV1"), done)[0])
    sandbox.advance(3601)
    assert done == ["ResizeV1"]


@both_kinds
@pytest.mark.parametrize("by", ["program", "command"])
@pytest.mark.parametrize("member", [Approve, Reject])
def test_an_answer_keeps_its_class(sandbox, app, done, caplog, capsys, kind, by, member):
    @task_of(app, kind)
    async def expense(ctx: AsyncContext) -> None:
        done.append(await ctx.ask("review", "Pay?", Approve | Reject))
        await ctx.sleep("rest", 60)

    handle = expense.spawn()
    sandbox.drain()
    if by == "program":
        app.answer(handle, member("seen"))
    else:
        typed = json.dumps({f"${member.__name__}": {"comment": "seen"}})
        assert run_command(capsys, "answer", app.engine.database.path, handle.task_id, typed).code == 0
    sandbox.advance(61)
    assert done == [member("seen")] * 2
    assert "fits both" not in caplog.text


def test_a_form_names_the_tags_only_of_members_that_look_alike():
    small, large = Enum("Small", {"A": "a"}), Enum("Large", {"A": "a", "B": "b"})
    assert describe(form_of(Approve | Reject | Delete)) == (
        '{"$Approve": {comment (text)}} or {"$Reject": {comment (text)}} or job (text)'
    )
    assert describe(form_of(small | large)) == '{"$Small": one of: a} or {"$Large": one of: a, b}'
    assert "$" not in describe(form_of(Paid | Declined))


@pytest.mark.parametrize(
    ("union", "sent", "is_warned"),
    [
        (Approve | Reject, Approve("a"), True),
        (Reject | Approve, Approve("a"), True),
        (Paid | Declined, Declined("r"), False),
        (Approve | Delete, Delete("j"), False),
    ],
)
@pytest.mark.parametrize("channel", ["event", "stream"])
def test_events_and_streams_warn_only_of_members_that_look_alike(
    sandbox, app, done, caplog, request, channel, union, sent, is_warned
):
    @app.task
    def publisher(ctx: Context) -> None:
        ctx.step("publish", ctx.publish, sent)

    @app.task(name=request.node.name)
    def reader(ctx: Context, task_id: str) -> None:
        if channel == "event":
            done.append(ctx.wait_for_event("payment", union))
        else:
            done.extend(item.value for item in publisher.handle(task_id).stream(union))

    app.emit("payment", sent)
    published = publisher.spawn()
    published.result()
    for _ in range(2):
        reader.spawn(published.task_id).result()
    warnings = [text for text in caplog.messages if "fits both" in text]
    if is_warned:
        assert ["`Literal` field" in text for text in warnings] == [True]
    else:
        assert (done, warnings) == ([sent] * 2, [])


def test_a_long_stream_tries_the_other_members_of_its_union_only_once(sandbox, app):
    tried = []

    class Refund(BaseModel):
        kind: Literal["refund"]

        @model_validator(mode="before")
        @classmethod
        def note(cls, value):
            tried.append(value)
            return value

    @app.task
    def publisher(ctx: Context) -> None:
        ctx.step("publish", lambda: [ctx.publish(Paid(str(number))) for number in range(50)] and None)

    handle = publisher.spawn()
    handle.result()

    assert [item.value for item in handle.stream(Paid | Refund)] == [Paid(str(each)) for each in range(50)]
    assert len(tried) == 1
