"""A result is stored as an SDK has made it. Input is validated all the same."""

from dataclasses import dataclass
from typing import Any

import httpx2
import openai
import pytest
from openai.types.chat import ChatCompletion, ParsedChatCompletion
from openai.types.responses import ParsedResponse
from pydantic import BaseModel

from dura import AsyncContext, Context, EventTimeout, NotStorable, Step
from dura.errors import Unfit
from dura.values.codecs.builder import codec_of
from dura.values.codecs.codec import leniently
from dura.values.codecs.signatures import parameters
from dura.values.payloads import load_named


class Order(BaseModel):
    number: str


class Page[T](BaseModel):
    items: list[T]


class Turns(BaseModel):
    replies: list[ChatCompletion]


@dataclass
class Turn:
    reply: ChatCompletion | None


def client_for(body):
    transport = httpx2.MockTransport(
        lambda _: httpx2.Response(200, json=body, headers={"x-request-id": "r1"})
    )
    return openai.OpenAI(
        base_url="http://127.0.0.1", api_key="none", http_client=httpx2.Client(transport=transport)
    )


def chat(tier="on_demand", *, parses=False):
    choice = {
        "index": 0,
        "finish_reason": "stop",
        "message": {"role": "assistant", "content": '{"number": "o1"}'},
    }
    body = {"id": "c1", "object": "chat.completion", "created": 1, "model": "m", "choices": [choice]}
    with client_for(body | {"service_tier": tier}) as client:
        if parses:
            return client.chat.completions.parse(model="m", messages=[], response_format=Order)
        return client.chat.completions.create(model="m", messages=[])


def response():
    """A reply that lacks required fields, as those of compatible servers do."""
    text = {"type": "output_text", "text": '{"number": "o1"}', "annotations": []}
    message = {"type": "message", "id": "m1", "role": "assistant", "status": "completed", "content": [text]}
    with client_for({"id": "r1", "object": "response", "created_at": 1, "output": [message]}) as client:
        return client.responses.parse(model="m", input="", text_format=Order)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("kind", "make"),
    [
        (Page[Order], lambda: Page(items=[Order(number="o1")])),
        (ChatCompletion, chat),
        (ChatCompletion | Order, chat),
        (list[Turn], lambda: [Turn(chat())]),
        (ParsedChatCompletion[Order], lambda: chat("default", parses=True)),
        pytest.param(ParsedChatCompletion[Order], lambda: chat(parses=True), id="parsed, with a new value"),
        (ParsedResponse[Order], response),
    ],
)
def test_a_reply_comes_back_from_a_step_and_a_task(sandbox, app, done, kind, make, is_async):
    def ask() -> kind:
        done.append(make())
        return done[-1]

    def job(ctx: Context) -> kind:
        reply = ctx.step("model", ask)
        ctx.sleep("pause", "1h")
        return reply

    async def async_job(ctx: AsyncContext) -> kind:
        reply = await ctx.step("model", ask)
        await ctx.sleep("pause", "1h")
        return reply

    handle = app.task(name="job")(async_job if is_async else job).spawn()
    sandbox.advance("2h")
    assert [handle.result()] == done


def test_input_is_validated_even_with_the_note_of_a_result(sandbox, app):
    def take(reply: ChatCompletion) -> None: ...

    @app.task
    def listen(ctx: Context) -> str | None:
        return ctx.receive("next", ChatCompletion).service_tier

    noted = leniently(codec_of(ChatCompletion).dump, chat())
    with pytest.raises(NotStorable, match="its own validation"):
        app.task(take).spawn(chat())
    with pytest.raises(Unfit, match="service_tier"):
        parameters(take).load({"reply": noted})
    with pytest.raises(Unfit, match="service_tier"):
        load_named(codec_of(ChatCompletion), noted, None)
    handle = listen.spawn()
    handle.send(noted)
    handle.send(chat("default"))
    sandbox.advance("1h")
    assert handle.result() == "default"


def test_a_union_keeps_the_type_arguments_of_a_result(app):
    @app.task
    def job() -> Page[int] | Page[str]:
        return Page[str](items=[])

    assert type(job.spawn().result()) is Page[str]


def test_a_generic_parameter_is_advised_to_name_its_type_arguments():
    with pytest.raises(NotStorable, match=r"`Page\[int\]\(...\)`"):
        codec_of(Page[int]).dump(Page(items=[1]))
    assert codec_of(Page[int]).dump(Page[int](items=[1])) == {"items": [1]}


@pytest.mark.parametrize(
    ("kind", "make", "words"),
    [
        (Any, lambda: chat(parses=True), "must be a JSON value"),
        (dict, chat, "must be dict"),
        (ChatCompletion, lambda: chat(parses=True), "must be ChatCompletion"),
        (ParsedChatCompletion, lambda: chat("default", parses=True), "must be ParsedChatCompletion"),
        (Turns, lambda: Turns(replies=[chat()]), "its own validation"),
        (Order, lambda: Order.model_construct(number=1), "its own validation"),
        (Page[int], lambda: Page(items=["1"]), "must be Page"),
    ],
)
def test_a_result_that_would_change_stays_refused(app, kind, make, words):
    @app.task
    def job(ctx: Context) -> None:
        ctx.step(Step("model", returns=kind), make)

    with pytest.raises(EventTimeout, match=words):
        job.spawn().result()


def test_a_reply_can_be_stored_as_plain_json(app):
    @app.task
    def job() -> dict:
        return chat(parses=True).to_dict(mode="json", warnings=False)

    assert job.spawn().result()["choices"][0]["message"]["parsed"] == {"number": "o1"}
