"""The fragments and commands of the guides that are not whole programs have the effects that their pages describe."""

import shlex
from unittest.mock import Mock

from docs.support.pages import DOCS, blocks
from dura import Context, Dura, Every, Item, Step
from dura.base.clock import system_clock
from dura.cli import main
from dura.testing import Sandbox


def block_with(guide: str, text: str) -> str:
    [found] = [block.text for block in blocks(DOCS / "howto" / guide) if text in block.text]
    return found


def test_a_job_with_once_and_a_key_is_called_once_and_then_asks(dura_sandbox):
    app, calls = Dura("jobs.db"), []

    def transfer_money(invoice):
        calls.append(invoice)
        raise TimeoutError

    names = {"__name__": "jobs", "app": app, "transfer_money": transfer_money}
    exec(block_with("jobs.md", "once=True"), names)
    job = names["pay_out"].options(key="pay_out:17").spawn("17")
    dura_sandbox.advance(days=1)
    app.answer(job, "done")
    assert (job.result(), calls) == (None, ["17"])


def test_the_commands_for_an_outage_move_only_the_retries():
    errors = [ConnectionError()] * 2
    # The commands read the real clock.
    with Sandbox(now=system_clock()) as sandbox:
        app = Dura("shop.db")

        def send() -> None:
            if errors:
                raise errors.pop()

        def run(text):
            for line in block_with("retries.md", text).splitlines():
                assert (
                    main(shlex.split(line.replace("shop.db", shlex.quote(str(app.engine.db_path))))[1:]) == 0
                )

        mail, urgent = app.task(send, queue="mail"), app.task(send, name="urgent", attempts=1)
        tasks = [mail.spawn(), urgent.spawn(), mail.options(delay="1d").spawn()]
        sandbox.drain()
        run("dura reschedule")
        sandbox.advance(hours=1)
        assert [task.status() for task in tasks] == ["sleeping", "failed", "sleeping"]
        run("dura pause")
        run("dura resume")
        sandbox.advance(minutes=30)
        assert [task.status() for task in tasks] == ["completed", "completed", "sleeping"]


def test_an_old_order_runs_the_new_step_and_not_the_renamed_one(dura_sandbox):
    old, new, calls = Dura("shop.db"), Dura("shop.db"), []

    @old.task
    def order(ctx: Context, number: str) -> None:
        ctx.step("charge", calls.append, "charge")
        ctx.wait_for_event(f"packed:{number}")

    placed = order.spawn("o1")
    dura_sandbox.drain()
    names = {"__name__": "shop", "app": new, "Context": Context, "Step": Step, "weigh": calls.append}
    exec(
        block_with("changing-code.md", "def purchase"),
        names | {"charge_card": lambda *_: calls.append("pay")},
    )
    dura_sandbox.add(new)
    new.emit("packed:o1")
    dura_sandbox.drain()
    assert (placed.status(), calls) == ("completed", ["charge", "o1"])


def test_a_reader_drops_the_items_that_a_reset_withdraws():
    items = [
        Item(number=1, step="first", value="kept", since=None),
        Item(number=2, step="write", value="It", since=None),
        Item(number=3, step="write", value=None, since=2),
    ]
    names = {"handle": Mock(**{"stream.return_value": items})}
    exec(block_with("conversations.md", "withdraws"), names)
    assert names["shown"] == items[:1]


def test_advance_runs_the_schedules_of_a_used_application_unless_told_not_to(dura_sandbox):
    app, calls = Dura("shop.db"), []

    @app.task
    def note(what: str) -> None:
        calls.append(what)

    app.schedule("hourly", Every("1h"), note, "scheduled")
    note.spawn("spawned")
    dura_sandbox.advance(minutes=90)
    assert calls == ["spawned", "scheduled"]
    dura_sandbox.run_schedules = False
    dura_sandbox.advance(days=1)
    assert calls == ["spawned", "scheduled"]


def test_the_settings_for_django_keep_the_options_of_a_project():
    databases = {"default": {"OPTIONS": {"init_command": "PRAGMA foreign_keys=ON"}}}
    exec(block_with("django.md", "INSTALLED_APPS"), {"INSTALLED_APPS": [], "DATABASES": databases})
    assert databases["default"]["OPTIONS"].keys() == {"init_command", "transaction_mode", "timeout"}
