"""An agent of Pydantic AI asks before it refunds, and streams its answer. Needs the extra `pydantic-ai`; the model is a script.

Usage: python examples/agent.py [path or address]
"""

import sys
import tempfile
import time

import pydantic_ai
from pydantic_ai import Agent, ToolReturnPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from dura import AsyncContext, Dura
from dura.contrib.pydantic_ai import Approvals, Durability


async def script(messages, _info):
    last = messages[-1].parts[-1]
    if isinstance(last, ToolReturnPart):
        for words in ("Sorry about that. ", "I have ", f"{last.content}."):
            yield words
    else:
        print("the model asks for a refund")  # Once, although the task's function runs twice.
        yield {0: DeltaToolCall("refund", '{"order": "ord_1"}')}


pydantic_ai.BANNER_ENABLED = False
app = Dura("agent.db")  # Replaced below by the argument, or by a temporary file.
model = FunctionModel(stream_function=script)  # Or a real one, such as "openai:gpt-5.2".
agent = Agent(model, name="support", capabilities=[Approvals(), Durability(stream="default")])


@agent.tool_plain(requires_approval=True)
def refund(order: str) -> str:
    """Give the money for an order back."""
    return f"refunded {order}"


@app.task
async def support(ctx: AsyncContext, request: str) -> str:
    return (await agent.run(request)).output


def main():
    with app.workers():
        handle = support.spawn("my parcel is broken")
        while handle.status() in ("pending", "running"):
            time.sleep(0.02)
        # A person would answer with `dura answer`, or in `dura-tui`.
        [asked] = app.engine.open_questions(handle.task_id)
        print(f"{asked.question} {asked.details}")
        app.answer(handle, True, by="ada")
        for item in handle.stream(str):
            print(item.value, end="", flush=True)
        print()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/agent.db"
        main()
