"""Collect a burst of requests, and handle them in batches. `Debounce` would keep only the last request.

Each request is a task that gets its own result, and waits for it without a worker.

Usage: python examples/batches.py [path or address]
"""

import sys
import tempfile

from dura import Context, Dura, GiveUp, StepFailed

app = Dura("batches.db")  # Replaced below by the argument, or by a temporary file.

BATCH = 3


def translate_all(words: list[str]) -> list[str]:
    """Pretend to call a service that charges for each call."""
    print("translating", ", ".join(words))
    return [word.upper() for word in words]


@app.task
def collect(ctx: Context) -> None:
    """Handle a batch when it is full, or when no request has come for half a second."""
    batch = [ctx.receive("request 0", tuple[str, str])]
    while len(batch) < BATCH:
        request = ctx.receive(f"request {len(batch)}", tuple[str, str], timeout=0.5, default=None)
        if request is None:
            break
        batch.append(request)
    try:
        replies = ctx.step("translate", translate_all, [word for _, word in batch])
    except StepFailed:
        replies = [None] * len(batch)  # The requests fail, and the collector keeps running.
    for (task_id, _), reply in zip(batch, replies, strict=True):
        app.emit(f"translated:{task_id}", reply)
    ctx.restart()  # Unread messages stay for the next round.


def start_collector() -> str:
    """Return the id of the one task that all requests share.

    `collect.spawn()` would make it a child of the first request, and cancelling that request would cancel it
    for everybody. A task that the engine spawns is nobody's child.
    """
    return app.engine.spawn_task(name="collect", params={}, idempotency_key="collect").task_id


@app.task
def translate(ctx: Context, word: str) -> str:
    collect.handle(ctx.step("find collector", start_collector)).send([ctx.task_id, word])
    reply = ctx.wait_for_event(f"translated:{ctx.task_id}", str | None)
    if reply is None:
        raise GiveUp("the translation of its batch failed")
    return reply


def main():
    requests = [translate.spawn(word) for word in "abcde"]
    with app.workers(1):
        print("results:", *(request.result() for request in requests))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/batches.db"
        main()
