"""Messages, answers, events and streams whose type is a union of classes that look alike."""

import json
import re
from contextlib import nullcontext
from dataclasses import dataclass, make_dataclass
from datetime import datetime, timedelta, timezone
from enum import Enum
from typing import Any, Literal

import pytest
from pydantic import BaseModel, Field, model_validator

from cli.program.shop import run_command
from dura import AsyncContext, Context, Dura, Unfit
from dura.testing import UnsafeDeploy, check_deploy
from dura.values.codecs.builder import codec_of, form_of
from dura.values.codecs.codec import as_new
from dura.values.json_schema import describe
from support.scenarios.kinds import both_kinds, task_of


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


@dataclass
class Ok[T]:
    value: T


@dataclass
class Err[T]:
    value: T


class Found[T](BaseModel):
    value: T


class Lost[T](BaseModel):
    value: T


class Pay(BaseModel, title="Pay the expense"):
    comment: str = ""


class Refuse(BaseModel, title="Refuse the expense"):
    comment: str = Field("", max_length=20)


@dataclass
class Thread:
    replies: list[Thread]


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


@pytest.mark.parametrize("is_read", [False, True])
@pytest.mark.parametrize("other", ["OrderV1", "CancelOrder"])
def test_a_message_that_its_class_no_longer_fits_waits_for_that_class(sandbox, done, is_read, other):
    old = resize_with("job", name="Order")
    handle = manager_of(old, done)[1].spawn()
    handle.send(old("billing"))
    if is_read:
        sandbox.drain()
    sandbox.add(
        manager_of(resize_with("job", "zone", name="Order") | resize_with("job", name=other), done)[0]
    )
    sandbox.advance(3601)
    assert done == []
    sandbox.add(manager_of(resize_with("job", "zone", name="OrderV2") | old, done)[0])
    sandbox.advance(days=1)
    assert done == ["Order"]


@pytest.mark.parametrize("is_read", [False, True])
def test_only_a_message_that_was_used_is_read_as_a_renamed_class(sandbox, done, is_read):
    old = resize_with("job")
    manager_of(old, done)[1].spawn().send(old("billing"))
    if is_read:
        sandbox.drain()
    sandbox.add(manager_of(resize_with("job", name="Scale"), done)[0])
    sandbox.advance(3601)
    assert done == (["Scale"] if is_read else [])


@pytest.mark.parametrize(
    ("union", "sent", "expected"),
    [
        (Ok[str] | Err[str], Err("declined"), Err("declined")),
        (Ok[str] | Err[int] | Err[str], Err("declined"), Err("declined")),
        (Ok[int] | Err[float] | Err[int], Err(7), Err(7)),
        (Found[str] | Lost[str], Lost(value="a"), Lost[str](value="a")),
        (Found | Lost, Lost[str](value="a"), Lost(value="a")),
        (Lost[Any] | Lost[str], Lost[str](value="a"), Lost[str](value="a")),
    ],
    ids=str,
)
def test_a_generic_message_or_answer_keeps_its_class(sandbox, app, done, union, sent, expected):
    @app.task
    def payment(ctx: Context) -> None:
        done.append(repr([ctx.receive("bank", union), ctx.ask("clerk", "Is it settled?", union)]))

    handle = payment.spawn()
    handle.send(sent)
    sandbox.drain()
    app.answer(handle, sent)
    handle.result()
    assert done == [repr([expected] * 2)]


def test_a_generic_message_that_no_longer_fits_does_not_become_another_member(sandbox, done):
    manager_of(Err[list[str]], done)[1].spawn().send(Err(["declined"]))
    sandbox.add(manager_of(Err[bool] | Err[int] | Ok[list[str]], done)[0])
    sandbox.advance(3601)
    assert done == []


@pytest.mark.parametrize(
    ("union", "fields", "expected"),
    [
        (Pay | Refuse, {"comment": "no receipt"}, Refuse(comment="no receipt")),
        (Ok[str] | Err[str], {"value": "declined"}, Err("declined")),
    ],
    ids=["title", "generic"],
)
def test_the_tag_that_a_form_offers_chooses_its_class(sandbox, app, done, capsys, union, fields, expected):
    @app.task
    def expense(ctx: Context, first: union) -> None:
        done.append([first, ctx.ask("review", "Pay?", union)])

    typed = {re.findall(r'"(\$.*?)"', describe(form_of(union)))[1]: fields}
    handle = expense.spawn(expected)
    sandbox.drain()
    assert (
        run_command(capsys, "answer", app.engine.database.path, handle.task_id, json.dumps(typed)).code == 0
    )
    handle.result()
    assert done == [[expected] * 2]
    assert expense.definition.parameters.load({"first": typed}) == ([expected], {})


@pytest.mark.parametrize(
    ("union", "stored", "expected"),
    [
        (Pay | Refuse, {"$Refuse": {"comment": "no"}}, Refuse(comment="no")),
        (Thread | Pay | Refuse, {"$Refuse the expense": {}}, Refuse()),
        (Ok[str] | Err[int] | Err[str], {"$Err": {"value": "no"}}, Err("no")),
        (Err[str] | dict[str, int], {"$Err": 5}, {"$Err": 5}),
        (Pay | Refuse, {"#Refuse the expense": {}}, Pay()),
        (Pay | Refuse, {"$Refuse the expense": {}, "comment": "yes"}, Pay(comment="yes")),
        (Pay | Refuse, {"$ref": {}}, Pay()),
    ],
    ids=str,
)
def test_a_title_is_a_tag_only_as_the_single_key_of_a_value_that_no_member_keeps(union, stored, expected):
    assert codec_of(union).load(stored, is_input=True) == expected


def test_an_invalid_value_under_a_title_does_not_become_another_member():
    with pytest.raises(Unfit, match="at most 20 characters"):
        codec_of(Pay | Refuse).load({"$Refuse the expense": {"comment": "no" * 20}}, is_input=True)


@both_kinds
@pytest.mark.parametrize("by", ["program", "command"])
@pytest.mark.parametrize("member", [Approve, Reject])
def test_an_answer_keeps_its_class(sandbox, app, done, capsys, kind, by, member):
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


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_parameter_waits_if_a_deploy_adds_a_member_that_it_fits_too(sandbox, done, has_begun):
    def release(kind):
        app = Dura("expenses.db")

        @app.task
        def expense(ctx: Context, review: kind) -> None:
            ctx.sleep("rest", 60)
            ctx.step("act", done.append, review)

        return app, expense

    release(Approve)[1].spawn(Approve("seen"))
    if has_begun:
        sandbox.drain()
    sandbox.add(new := release(Approve | Reject)[0])
    with nullcontext() if has_begun else pytest.raises(UnsafeDeploy, match="It fits both"):
        check_deploy(new)
    sandbox.advance(61)
    assert done == ([Approve("seen")] if has_begun else [])


def test_a_form_names_the_tags_only_of_members_that_look_alike():
    small, large = Enum("Small", {"A": "a"}), Enum("Large", {"A": "a", "B": "b"})
    assert describe(form_of(Approve | Reject | Delete)) == (
        '{"$Approve": {comment (text)}} or {"$Reject": {comment (text)}} or job (text)'
    )
    assert describe(form_of(small | large)) == '{"$Small": one of: a} or {"$Large": one of: a, b}'
    assert "$" not in describe(form_of(Paid | Declined))


def test_a_long_stream_does_not_try_the_other_members_of_its_union(sandbox, app):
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
    assert tried == []


def test_a_message_keeps_its_time_zone_in_a_member_of_a_union(sandbox, app, done):
    @dataclass
    class Postpone:
        until: datetime

    @app.task
    def meeting(ctx: Context) -> None:
        done.append(ctx.receive("next", Delete | Postpone))

    until = datetime(2026, 1, 31, 9, tzinfo=timezone(timedelta(hours=1), "CET"))
    handle = meeting.spawn()
    handle.send(Postpone(until))
    handle.result()
    assert (done[-1], done[-1].until.tzname()) == (Postpone(until), "CET")


def test_a_new_value_is_refused_only_if_it_fits_two_members():
    @dataclass
    class Remind:
        text: str
        urgent: bool = False

    @dataclass
    class Escalate:
        text: str
        urgent: bool

    codec = codec_of(Remind | Escalate)
    assert as_new(codec.load, {"text": "pay"}) == Remind("pay")
    with pytest.raises(Unfit, match="fits both Remind and Escalate"):
        as_new(codec.load, {"text": "pay", "urgent": True})
    assert codec.load({"text": "pay", "urgent": True}) == Remind("pay", True)


def test_a_member_that_would_drop_a_key_is_no_rival():
    class Move(BaseModel):
        job: str
        zone: str

    class Pause(BaseModel):
        job: str

    assert as_new(codec_of(Move | Pause).load, {"job": "billing", "zone": "eu"}) == Move(
        job="billing", zone="eu"
    )
