"""Values of other libraries are stored, or refused with advice that works. The tests take the advice out of the message."""

import io
import json
import re
from collections import Counter, OrderedDict, defaultdict
from dataclasses import make_dataclass
from datetime import date, datetime, timedelta
from enum import Enum
from fractions import Fraction
from http import HTTPMethod, HTTPStatus
from typing import Any

import fastapi
import pandas as pd
import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db.models import IntegerChoices, TextChoices
from django.http import QueryDict
from django.template import Context as Variables
from django.template import Engine
from django.utils import translation
from django.utils.functional import Promise
from django.utils.safestring import SafeString
from markupsafe import Markup
from pydantic import create_model
from starlette.datastructures import UploadFile
from werkzeug.datastructures import FileStorage, ImmutableMultiDict

from dura import AsyncContext, Context, Dura, InvalidValue, NotStorable, Step, register_type
from dura.testing import Sandbox
from dura.values import as_payload, codec_of, parameters, returns
from dura.values.builder import forget_annotations
from dura.values.naming import load_named
from dura.values.registry import registered

Mixed = Enum("Mixed", {"PAID": "paid"}, type=str)
DAY = date(2026, 1, 31)
NOON = datetime.fromisoformat("2026-01-31T12:00Z")
FORM = {"a": ["1", "2"]}


@pytest.fixture
def own_settings_and_types(monkeypatch):
    """Run no worker under these settings: Django would remember for later tests that there is no database."""
    own = UserSettingsHolder(global_settings)
    own.USE_I18N = False
    previous, settings._wrapped = settings._wrapped, own
    monkeypatch.setattr(translation, "_trans", type(translation._trans)())
    before = dict(registered)
    yield
    settings._wrapped = previous
    registered.clear()
    registered.update(before)
    forget_annotations()


def rendered() -> str:
    return Engine().from_string("<b>{{ name }}").render(Variables({"name": "Ada"}))


@pytest.fixture(params=["argument", "result"])
def carry(request, own_settings_and_types):
    """A function that stores a value and reads it back. The annotation None stands for no annotation."""

    def there_and_back(value, annotation):
        def function(given): ...

        if annotation is not None:
            function.__annotations__ = {"given": annotation, "return": annotation}
        if request.param == "result":
            return returns(function).load(json.loads(json.dumps(returns(function).dump(value))))
        return parameters(function).load(json.loads(json.dumps(parameters(function).dump((value,), {}))))[0][
            0
        ]

    return there_and_back


def refusal(call, *args):
    with pytest.raises(InvalidValue) as caught:
        call(*args)
    return str(caught.value)


def followed(message, value, annotation):
    """Return the value and the annotation as the message advises them."""
    code = re.search(r"write `(.+?)`", message)
    declared = re.search(r"[Dd]eclare \S+ as `(.+?)`", message)
    assert code or declared, message
    return eval(code[1], {"value": value}) if code else value, eval(declared[1]) if declared else annotation


def assert_same(found, expected):
    assert (type(found), repr(found)) == (type(expected), repr(expected))


# How to make the value, the annotations under which it is refused, and what must arrive in the end.
REFUSED = {
    "SafeString": (rendered, [None, SafeString, str | date], "<b>Ada"),
    "Markup": (lambda: Markup("<b>"), [None, str, str | None, Markup], "<b>"),
    "enum": (lambda: Mixed.PAID, [str, str | None], "paid"),
    "Counter": (lambda: Counter("aa"), [None, dict, dict[str, int] | None, Counter[str]], {"a": 2}),
    "defaultdict": (lambda: defaultdict(list, FORM), [None, dict[str, list[str]], defaultdict], FORM),
    "OrderedDict": (lambda: OrderedDict(b=1, a=2), [None, dict[str, int], OrderedDict], {"b": 1, "a": 2}),
    "QueryDict": (lambda: QueryDict("a=1&a=2"), [None, dict, dict[str, str], QueryDict], FORM),
    "Flask's form": (lambda: ImmutableMultiDict(FORM), [None, dict[str, str]], FORM),
    "translation": (lambda: translation.gettext_lazy("Paid"), [None, str, str | None, Promise], "Paid"),
    "FastAPI's file": (
        lambda: fastapi.UploadFile(io.BytesIO(b"\xff")),
        [None, bytes, fastapi.UploadFile],
        b"\xff",
    ),
    "Starlette's file": (
        lambda: UploadFile(io.BytesIO(b"\xff")),
        [None, UploadFile, fastapi.UploadFile, fastapi.UploadFile | None],
        b"\xff",
    ),
    "Django's file": (lambda: SimpleUploadedFile("a", b"\xff"), [None, bytes, SimpleUploadedFile], b"\xff"),
    "Flask's file": (lambda: FileStorage(io.BytesIO(b"\xff")), [None, bytes, FileStorage], b"\xff"),
}

REGISTRATIONS = {
    SafeString: (str.__str__, SafeString),
    Markup: (str, Markup),
    Counter: (dict, Counter),
    defaultdict: (dict, lambda stored: defaultdict(list, stored)),
    OrderedDict: (dict, OrderedDict),
    QueryDict: (QueryDict.urlencode, QueryDict),
    ImmutableMultiDict: (lambda form: dict(form.lists()), ImmutableMultiDict),
}


@pytest.mark.parametrize("name", REFUSED)
def test_each_way_that_a_refusal_offers_works(carry, name):
    make, annotations, expected = REFUSED[name]
    kind = type(make())
    for annotation, message in [(each, refusal(carry, make(), each)) for each in annotations]:
        assert_same(carry(*followed(message, make(), annotation)), expected)
        if "register_type" in message:
            encode, decode = REGISTRATIONS[kind]
            register_type(kind, encode=encode, decode=decode)
        if "register_type" in message or "in the annotation" in message:
            assert_same(carry(make(), kind), make())


@pytest.mark.parametrize("name", [name for name in REFUSED if name != "enum"])
@pytest.mark.usefixtures("own_settings_and_types")
def test_the_advice_works_for_a_payload(name):
    make, _, expected = REFUSED[name]
    value, annotation = followed(refusal(as_payload, make()), make(), Any)
    assert_same(load_named(codec_of(annotation), as_payload(value), None), expected)


@pytest.mark.parametrize("name", ["SafeString", "Markup", "translation"])
def test_the_advice_works_for_a_key(carry, name):
    make, _, expected = REFUSED[name]
    key, _ = followed(refusal(carry, {make(): 1}, None), make(), None)
    assert_same(carry({key: 1}, None), {expected: 1})


@pytest.mark.parametrize("annotation", [None, dict[str, int]])
def test_no_registration_is_advised_for_a_key_since_it_would_not_help(carry, annotation):
    assert "register" not in refusal(carry, {Markup("a"): 1}, annotation)
    register_type(Markup, encode=str, decode=Markup)
    assert "cannot be stored" in refusal(carry, {Markup("a"): 1}, dict[Markup, int])
    assert "Use strings as keys" in refusal(carry, {Markup("a"): 1}, annotation)


@pytest.mark.parametrize("value", [Counter([7, 7]), defaultdict(set, a={1}), OrderedDict(a=DAY)], ids=repr)
def test_the_advice_declares_items_that_are_not_json(carry, value):
    assert_same(carry(*followed(refusal(carry, value, None), value, None)), dict(value))


def test_the_annotation_that_is_shown_for_a_rendered_template_is_enough(carry):
    text = rendered()
    for value in (text, [text, "a", None], {"html": text, "size": 1, text: [text]}):
        _, annotation = followed(refusal(carry, value, None), text, None)
        assert carry(value, annotation) == value
    assert "Declare" not in refusal(carry, [text, DAY], None)


@pytest.mark.parametrize(
    ("value", "annotation", "advice", "new_value", "new_annotation"),
    [
        (float("nan"), float, "use None or a string", None, float | None),
        (pd.NaT, None, "use None or a string", "NaT", str),
        (pd.Timedelta(1001), timedelta, "round it", pd.Timedelta(1001).round("us"), timedelta),
        (NOON, date, "name datetime in the annotation", NOON, datetime),
        ({1: 1, "a": 2}, None, "convert them first", {"1": 1, "a": 2}, None),
        (DAY, "Day", "import the types that it names at module level", DAY, "date"),
        (Fraction(1, 3), None, "Convert it", "1/3", None),
    ],
)
def test_advice_without_code_works(carry, value, annotation, advice, new_value, new_annotation):
    assert advice in refusal(carry, value, annotation)
    assert carry(new_value, new_annotation) == new_value


def test_a_subclass_that_acts_like_its_declared_base_comes_back_plain(carry):
    for value, plain in [
        (rendered(), "<b>Ada"),
        (HTTPMethod.GET, "GET"),
        (HTTPStatus.OK, 200),
        (TextChoices("State", "PAID").PAID, "PAID"),
        (IntegerChoices("Rank", "FIRST").FIRST, 1),
    ]:
        base = type(plain)
        box = make_dataclass("Box", [("item", base)])
        assert_same(carry(value, base), plain)
        assert_same(carry(value, base | None), plain)
        assert_same(carry(box(value), box).item, plain)
        assert_same(carry({value: [value]}, dict[base, list[base]]), {plain: [plain]})


def test_a_union_that_names_an_enum_keeps_its_member(carry):
    assert carry(HTTPStatus.OK, int | HTTPStatus) is HTTPStatus.OK
    assert carry([HTTPMethod.GET], list[str | None] | list[HTTPMethod])[0] is HTTPMethod.GET
    assert_same(carry((HTTPMethod.GET,) * 2, tuple[str | HTTPMethod, str]), (HTTPMethod.GET, "GET"))


def test_a_model_takes_a_rendered_template_only_in_a_field_of_text(carry):
    mail = create_model("Mail", body=(str | None, None), extra=(Any, None))()
    mail.body = rendered()
    assert_same(carry(mail, type(mail)).body, "<b>Ada")
    mail.extra = rendered()
    with pytest.raises(NotStorable, match=r"Mail\.extra would change"):
        carry(mail, type(mail))


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_gives_the_same_plain_text_in_the_first_run_and_in_a_replay(path, is_async):
    seen = []

    def marked() -> SafeString:
        return rendered()

    def ordinary(ctx: Context, subject: str) -> None:
        ctx.step(Step("preview", discard_result=True), marked)
        seen.extend([subject, ctx.step("render", rendered), ctx.step(Step("mark", returns=str), marked)])
        ctx.sleep("pause", 60)

    async def awaiting(ctx: AsyncContext, subject: str) -> None:
        seen.extend(
            [subject, await ctx.step("render", rendered), await ctx.step(Step("mark", returns=str), marked)]
        )
        await ctx.sleep("pause", 60)

    task = Dura(path).task(awaiting if is_async else ordinary)
    with Sandbox() as sandbox:
        placed = task.spawn(rendered())
        sandbox.advance(minutes=5)
        assert placed.status() == "completed"
    assert [(type(text), text) for text in seen] == [(str, "<b>Ada")] * 6


@pytest.mark.parametrize(
    ("kind", "declared"), [(Context, "Context"), (AsyncContext, "AsyncContext"), (Context | None, "Context")]
)
def test_a_context_in_second_place_gets_the_advice_to_put_it_first(kind, declared):
    def label(parcel: str, ctx: kind) -> None: ...

    with pytest.raises(InvalidValue, match=f"parameter ctx .* first, .*`dura.{declared}`") as raised:
        parameters(label)
    assert "register_type" not in str(raised.value)


def test_another_library_s_context_gets_the_advice_to_register_it():
    def render(page: str, variables: Variables) -> None: ...

    with pytest.raises(InvalidValue, match="register_type"):
        parameters(render)
