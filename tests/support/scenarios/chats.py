"""Tasks that receive messages and publish items."""

import json
from collections.abc import Callable
from typing import Any

from dura import ClaimedTask, Context, Dura, DurableEngine, process_task
from dura.store.steps.checkpoints import Holder
from dura.store.waits import streams
from support.stores.claims import claim


class Chat:
    """A task that answers each text on its topic, letter by letter, until it reads `bye`."""

    def __init__(self, engine: DurableEngine, topic: str = "chat") -> None:
        self.engine, self.app = engine, Dura("chat.db")
        self.app.use(engine)

        @self.app.task(name="chat", queue="chat")
        def chat(ctx: Context) -> None:
            for turn in range(1, 10):
                if (text := ctx.receive(f"message {turn}", str, topic=topic)) == "bye":
                    return
                ctx.step(f"answer {turn}", lambda: [ctx.publish(each) for each in f"You said: {text}"])

        self.task_id = chat.spawn().task_id
        self.work()

    def send(self, message: Any, topic: str = "chat") -> None:
        self.engine.send_message(task_id=self.task_id, message=message, topic=topic, actor="ann@web1")

    def work(self) -> None:
        """Run it until it waits."""
        while task := self.engine.claim_task(worker_id="web1:4711:1", queue="chat"):
            process_task(self.engine, handlers=self.app.handlers(), task=task)


def chatted(engine: DurableEngine, advance: Callable[[float], object]) -> Chat:
    """A chat with an answered message, one that was set aside, and an unread one."""
    chat = Chat(engine)
    for message, topic in (
        ("Where is [b]ord_7[/b]? token=abc123", "chat"),
        ({"n": 1}, "chat"),
        ("stop", "other"),
    ):
        advance(5)
        chat.send(message, topic)
        chat.work()
    return chat


def publisher(engine: DurableEngine) -> ClaimedTask:
    """A running task, for which the test publishes."""
    engine.spawn_task(name="writer", params=None)
    return claim(engine)


def publish(
    engine: DurableEngine, task: ClaimedTask, step: str, *values: Any, stream: str = "default"
) -> None:
    items = [streams.NewItem(stream, step, None, json.dumps(value)) for value in values]
    holder = Holder(run_id=task.run_id, token=task.claim_token)
    call = streams.Appending([streams.Batch(holder, items, is_needed=True)], {})
    engine.database.write(lambda tx: streams.append_all(tx, [call]))


def withdraw(engine: DurableEngine, task: ClaimedTask, step: str) -> None:
    engine.database.write(lambda tx: streams.withdraw(tx, task.task_id, step))
