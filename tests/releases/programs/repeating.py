"""Tasks that spawn and send in every way, and are then interrupted: `repeating.py begin|finish STORE`.

Release 2.13.0 begins them, and today's code finishes them two hours later. Each call passes its task's name.
"""

import os
import sys
import time
from datetime import UTC, datetime, timedelta

from dura import Context, Dura, DurableEngine, RetryAfter

is_begun_now, store = sys.argv[1] == "begin", sys.argv[2]
now = datetime(2026, 3, 1, tzinfo=UTC) + timedelta(hours=0 if is_begun_now else 2)
app = Dura(store)
app.use(DurableEngine(store, clock=lambda: now))
mail = app.task(lambda who: None, name="mail", queue="unserved")
slow = app.task(lambda: None, name="slow")
inbox = app.task(lambda: None, name="inbox", queue="unserved").options(key="inbox").spawn()
interrupted = set()


def call_in_every_way(who: str) -> None:
    """Spawn four tasks, and send three messages."""
    mail.spawn(who), mail.spawn(who)
    inbox.send(who), inbox.send(who)
    with app.transaction() as tx:
        tx.spawn(mail, who)
        tx.send(inbox, who)
    app.engine.spawn_task(name="mail", params={"who": who}, queue="unserved")


def work(who: str) -> None:
    call_in_every_way(who)
    if is_begun_now:
        raise RetryAfter(3600)


@app.task(name="plain")
def plain() -> None:
    work("plain")


@app.task(name="step")
def step(ctx: Context) -> None:
    ctx.step("work", work, "step")


@app.task(name="between_steps")
def between_steps(ctx: Context) -> None:
    try:
        raise ConnectionError
    except ConnectionError:
        call_in_every_way("between_steps")
    ctx.sleep("pause", "1h")
    call_in_every_way("between_steps")
    ctx.sleep("once more", 0)
    work("between_steps")
    if "between_steps" not in interrupted:
        interrupted.add("between_steps")
        raise RetryAfter(0)


@app.task(name="suspended")
def suspended() -> None:
    call_in_every_way("suspended")
    slow.options(delay="1h").spawn().result()


@app.task(name="repeating", repeat_spawns=True)
def repeating() -> None:
    work("repeating")


@app.task(name="suspended_and_repeating", repeat_spawns=True)
def suspended_and_repeating() -> None:
    call_in_every_way("suspended_and_repeating")
    slow.options(delay="1h").spawn().result()


@app.task(name="killed")
def killed() -> None:
    """It leaves no row in `checkpoints`."""
    with app.transaction() as tx:
        for _ in range(4):
            tx.spawn(mail, "killed")
    for _ in range(3):
        inbox.send("killed")
    interrupted.add("killed")
    if is_begun_now:
        time.sleep(600)


@app.task(name="not_begun")
def not_begun() -> None:
    call_in_every_way("not_begun")
    if "not_begun" not in interrupted:
        interrupted.add("not_begun")
        raise RetryAfter(0)


tasks = (plain, step, between_steps, suspended, repeating, suspended_and_repeating)
handles = [each.options(key=each.name).spawn() for each in tasks]
if not is_begun_now:  # The upgrade has failed the two tasks that wait without a context.
    assert {handles.pop(5).status(), handles.pop(3).status()} == {"failed"}
handles.append(not_begun.options(key="not_begun", delay="1h").spawn())
last = killed.options(key="killed").spawn()
with app.workers(3, queues=["default"]):
    end = time.monotonic() + 120
    while "killed" not in interrupted or {each.status() for each in handles} != {
        "sleeping" if is_begun_now else "completed"
    }:
        assert time.monotonic() < end, [each.status() for each in handles]
        time.sleep(0.02)
    if is_begun_now:
        os._exit(0)
    last.result(120)
