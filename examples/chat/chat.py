"""A chat in the browser, with an agent whose refunds need approval. Kill it at any time, and start it again: the chat goes on.

Usage: python examples/chat/chat.py [path or address]

It needs `pip install '.[pydantic-ai]' fastapi sse-starlette uvicorn` in the checkout. Open http://127.0.0.1:8000, and write "refund order 7". Approve that in
`dura-tui chat.db` with the key 8, or with `dura questions chat.db` and `dura answer chat.db ID yes`.

The model is a script, which needs no network. For a real one, set CHAT_MODEL to its name in Pydantic AI, "provider:model", and set
that provider's key. A cookie stands in for a login: a chat belongs to the browser that has begun it.
"""

import os
import secrets
import sys
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict
from hashlib import sha256
from pathlib import Path
from typing import Annotated
from uuid import UUID

import shop
import uvicorn
from fastapi import Body, Cookie, Depends, FastAPI, Header, HTTPException, Response
from fastapi.responses import FileResponse, JSONResponse
from pydantic_ai import Agent, ModelMessagesTypeAdapter, Tool
from sse_starlette import EventSourceResponse, JSONServerSentEvent

from dura import ActionRefused, AsyncContext, Dura, Handle, InvalidValue, TaskNotFound
from dura.contrib.pydantic_ai import Approvals, Durability

model = os.environ.get("CHAT_MODEL") or shop.scripted_model
tools = [Tool(shop.refund, requires_approval=True)]


def current_user(response: Response, visitor: Annotated[str, Cookie()] = "") -> str:
    """Identify the browser by a secret cookie. Only its hash is stored, because the monitor shows metadata."""
    if not visitor:
        visitor = secrets.token_urlsafe()
        response.set_cookie("visitor", visitor, max_age=365 * 24 * 3600, httponly=True)
    return sha256(visitor.encode()).hexdigest()


User = Annotated[str, Depends(current_user)]

# --- The dura part begins.
app = Dura("chat.db")
agent = Agent(model, name="shop", tools=tools, capabilities=[Approvals(), Durability(stream="default")])


@app.task
async def chat(ctx: AsyncContext, history: str = "[]") -> None:
    text = await ctx.receive("message", str)
    ctx.publish({"user": text})
    earlier = ModelMessagesTypeAdapter.validate_json(history)
    result = await agent.run(text, message_history=earlier)
    await ctx.restart(result.all_messages_json().decode())  # So a replay covers only one turn.


@asynccontextmanager
async def lifespan(web: FastAPI):
    with app.workers():
        yield


web = FastAPI(lifespan=lifespan)


async def own_chat(chat_id: str, user: User) -> Handle[None]:
    with suppress(InvalidValue, TaskNotFound):
        info = await chat.handle(chat_id).ainfo()  # A handle accepts the id of any task.
        if info.name == "chat" and info.meta.get("user") == user:
            return chat.handle(chat_id)
    raise HTTPException(404)


OwnChat = Annotated[Handle[None], Depends(own_chat)]


@web.post("/chats")
async def begin(user: User) -> str:
    return (await chat.options(meta={"user": user}).aspawn()).task_id


@web.post("/chats/{chat_id}/messages")
async def say(handle: OwnChat, text: Annotated[str, Body(max_length=8000)], key: Annotated[UUID, Body()]):
    await handle.asend(text, key=key.hex)  # The key makes it safe to repeat the request.


@web.get("/chats/{chat_id}/events")
async def follow(handle: OwnChat, last_event_id: Annotated[int, Header(ge=0, lt=2**63)] = 0):
    async def events():
        async for item in handle.astream(after=last_event_id):
            yield JSONServerSentEvent(asdict(item), id=str(item.number))
        yield JSONServerSentEvent(await handle.astatus(), event="end")

    return EventSourceResponse(events())  # Unlike FastAPI's own, it ends when the server shuts down.


# --- The dura part ends.


@web.get("/")
def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))


for refusal, status in {TaskNotFound: 404, ActionRefused: 409}.items():
    web.add_exception_handler(refusal, lambda _, error, status=status: JSONResponse(str(error), status))

if __name__ == "__main__":
    app.path = sys.argv[1] if len(sys.argv) > 1 else app.path
    uvicorn.run(web)
