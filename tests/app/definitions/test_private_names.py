"""Private names of CPython and pydantic that dura reads. If one of them changes, dura would go on, and do something else."""

import asyncio
import json
import threading
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from types import SimpleNamespace
from typing import Any

import pydantic
import pytest

from dura import DurableEngine
from dura.app.execution.aio.call_runner import _only_callback
from dura.app.execution.aio.timers import Activity
from dura.store.claim_state.held_claim import current
from dura.values import stored_json
from dura.values.codecs.builder import codec_of
from dura.values.codecs.codec import parts_of
from dura.workers.aio.blocked_loop_watch import LoopWatch
from dura.workers.aio.event_loop import new_loop, observer

pytestmark = [pytest.mark.sqlite, pytest.mark.windows]


def run(coroutine: Coroutine[Any, Any, Any]) -> Any:
    with asyncio.Runner(loop_factory=new_loop) as runner:
        return runner.run(coroutine)


def observed(activity: Activity, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
    (context := copy_context()).run(observer.set, activity)
    return asyncio.create_task(coroutine, context=context)


async def in_timeout(never: asyncio.Future[None]) -> None:
    async with asyncio.timeout(3600):
        await never


@pytest.mark.parametrize(
    ("wait", "kind"),
    [
        (lambda _: asyncio.sleep(3600), "asyncio.sleep"),
        (in_timeout, "asyncio.timeout"),
        (lambda never: asyncio.wait_for(never, 3600), "asyncio.timeout"),
        (lambda never: asyncio.wait([never], timeout=3600), "asyncio.timeout"),
    ],
    ids=["sleep", "timeout", "wait_for", "wait"],
)
def test_timers_keep_the_names_under_which_stores_have_them(wait: Callable[..., Any], kind: str) -> None:
    async def main() -> list[str]:
        activity = Activity(lambda: None, lambda _: None, float)
        activity.called("charge")
        task = observed(activity, wait(activity.loop.create_future()))
        await asyncio.sleep(0)
        names = activity.name_timers()
        task.cancel()
        await asyncio.wait([task])
        return names

    assert run(main()) == [f"{kind} at charge"]


def test_a_timer_that_resolves_a_future_is_asyncio_s_own() -> None:
    async def main() -> list[str]:
        activity = Activity(lambda: None, lambda _: None, float)
        activity.called("charge")
        activity.timer(
            activity.loop.time() + 3600, activity.loop.create_future().set_result, (1,), copy_context()
        )
        return activity.name_timers()

    assert run(main()) == ["asyncio.timeout at charge"]


def test_tasks_begin_and_resume_through_call_soon() -> None:
    async def main() -> list[bool]:
        activity = Activity(lambda: None, lambda _: None, float)
        future = activity.loop.create_future()

        async def function() -> None:
            await future

        task, busy = observed(activity, function()), []
        busy.append(activity.is_busy())
        await asyncio.sleep(0)
        busy.append(activity.is_busy())
        future.set_result(None)
        busy.append(activity.is_busy())
        await task
        return busy

    assert run(main()) == [True, False, True]


def test_the_callback_of_a_future_is_found() -> None:
    async def main() -> object:
        (future := asyncio.get_running_loop().create_future()).add_done_callback(id)
        return _only_callback(future)

    assert run(main()) is id


def test_the_task_that_blocks_a_loop_is_found(engine: DurableEngine) -> None:
    async def blocking() -> str | None:
        current.set(SimpleNamespace(task=SimpleNamespace(task_id="it")))
        return LoopWatch(
            asyncio.get_running_loop(), threading.get_ident(), engine.database, ()
        )._blocking_task()

    assert run(blocking()) == "it"


def test_the_encoder_of_json_does_what_its_public_function_does() -> None:
    value = {"a": [1, 2.5, None, True, "é\n"]}
    text = json.dumps(value, ensure_ascii=False)
    assert "".join(stored_json._write(value, 0)) == text


class Order(pydantic.BaseModel, extra="allow"):
    number: int
    note: str = ""
    _seen: int = 0


@pydantic.dataclasses.dataclass
class Line:
    amount: int


def test_pydantic_keeps_the_parts_of_a_model_where_dura_looks() -> None:
    order = Order(number=1, colour="red")
    assert parts_of(order) == {"number": 1, "note": "", "colour": "red"}
    assert order.__pydantic_private__ == {"_seen": 0}
    assert order.__pydantic_fields_set__ is order.model_fields_set
    assert "__pydantic_core_schema__" in vars(Line)
    back = codec_of(Order).load(codec_of(Order).dump(order))
    assert (back, back.model_fields_set) == (order, {"number", "colour"})
