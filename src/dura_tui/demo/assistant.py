"""The demo's chat assistant, a scripted agent that streams its answers and asks before it makes a refund."""

from __future__ import annotations

import re
from typing import Final

from dura import Context
from dura_tui.demo.shop import PATIENCE_SECONDS, app, do, work

_TURNS: Final = 50

_REPLIES: Final = {
    r"refund|money|broken|damaged": "I am sorry about that. I can pay {order} back, once somebody in the shop agrees.",
    r"where|when|order|deliver": (
        "I have looked up {order}. It left the warehouse this morning, and should arrive on Thursday between 9 and 12. "
        "The carrier will ring first."
    ),
    r"thank|bye": "You are welcome. Write again whenever you like.",
    r"": (
        "I am only a script, but a durable one: while I wait for you, I occupy no worker. I know two things:\n"
        "- Ask me where an order is, such as ord_1007.\n"
        "- Ask me for a refund, and I will ask for your approval."
    ),
}
"""The scripted replies, by a regular expression that the customer's message must match. The first wins."""


@app.task(queue="support")
def assistant(ctx: Context, customer: str) -> str:
    """Answers one message after the other."""
    order = "ord_1007"
    for turn in range(1, _TURNS + 1):
        message = ctx.receive(f"message {turn}", str)
        order = next(iter(re.findall(r"ord_\d+", message)), order)
        reply = next(text for words, text in _REPLIES.items() if re.search(words, message, re.IGNORECASE))
        ctx.step(f"answer {turn}", say, ctx, reply.format(order=order))
        if "agrees" in reply:
            _refund(ctx, turn, {"tool": "refund", "order": order, "customer": customer, "amount": 49})
    return f"{_TURNS} answers"


def _refund(ctx: Context, turn: int, call: dict[str, object]) -> None:
    ctx.publish(call)
    question = f"Let the assistant refund {call['amount']} EUR for {call['order']}?"
    reply = "The shop has not agreed, so I cannot pay it back. A colleague will call you."
    if ctx.ask(
        f"refund {turn}", question, details=call, to="support", timeout=PATIENCE_SECONDS, default=False
    ):
        paid = ctx.step(f"pay back {turn}", do, 0.5, f"{call['amount']} EUR")
        reply = f"Done: {paid} are on their way back to your card."
    ctx.step(f"answer {turn} again", say, ctx, reply)


def say(ctx: Context, text: str) -> str:
    """Publish a text word by word, as a model does."""
    for token in re.findall(r"\s*\S+", text):
        work(0.08)
        ctx.publish(token)
    return text
