"""One turn of a long task, as in a conversation: a step that returns a reply, then a short sleep."""

from __future__ import annotations

from typing import Final

PAUSE_SECONDS: Final = 0.005

PATIENCE_SECONDS: Final = 300
"""How long a whole task may take."""


def reply(turn: int) -> str:
    return f"{turn:x>500}"


async def async_reply(turn: int) -> str:
    return reply(turn)
