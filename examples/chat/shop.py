"""The chat's tool, and a script that stands for a model. Both print when they are called, and are slow enough to be killed."""

import json
import re
from asyncio import sleep

import pydantic_ai
from pydantic_ai import ToolReturnPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

pydantic_ai.BANNER_ENABLED = False  # The banner would look for updates on the network.


async def refund(order: int) -> str:
    """Pay back the money for an order."""
    # A crash here repeats the call, so give a real bank `dura.current_context().step_key()`.
    print(f"tool: refund {order}", flush=True)
    await sleep(3)
    return f"Order {order} is refunded."


async def script(messages, info):
    last, order = messages[-1].parts[-1], None
    print(f"model: {last.content!r}", flush=True)
    if isinstance(last, ToolReturnPart):
        answer = f"{last.content} Is there anything else that I can do for you today?"
    elif order := re.search(r"refund\D*(\d{1,9})", last.content, re.IGNORECASE):
        answer = "I will ask a colleague to approve that."
    else:
        answer = 'I am only a script. Try "refund order 7".'
    for word in re.findall(r"\S+\s*", answer):
        yield word
        await sleep(0.2)
    if order:
        yield {0: DeltaToolCall("refund", json.dumps({"order": int(order[1])}))}


scripted_model = FunctionModel(stream_function=script)
