"""Dialogs cut no name while the screen has room for it, and never show different names alike."""

import re

import pytest

from dura import Context, Dura, Step, process_task
from dura_tui.dialogs.dialog import Dialog
from dura_tui.settings import bookmarks
from dura_tui.settings.bookmarks import Bookmark
from support.stores.claims import claim
from support.stores.stores import rows
from tui.snapshots.scenes import wait
from tui.support.company import (
    CREDIT_NOTE,
    EVENTS,
    IMPORT,
    INVOICE,
    KEYS,
    NAMESPACES,
    QUEUES,
    REFUND,
    STEPS,
    fill_company,
)
from tui.support.harness import (
    ask,
    caught_up,
    go_to,
    running,
    says,
    table,
    text,
    type_over,
    until,
)

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]

SIZES = [(80, 24), (200, 50)]
USUAL_WIDTH = 76
BOOKING = "travel.tasks.reservations.book_hotel_and_flight_for_customer"
REVIEW = "billing.tasks.reviews.review_unusually_large_invoice"
SHIPPING = "warehouse.tasks.shipping.ship_order_with_carrier"
FILTER = f"name:{INVOICE} queue:{QUEUES[0]}"
HUGE = "company.departments.finance.billing.tasks.{}.synchronise_with_the_external_accounting_system"


def box(pilot):
    """The lines of the open dialog, with its frame."""
    left, top, right, bottom = pilot.app.screen.box.region.corners
    return [
        strip.crop(left, right).text for strip in pilot.app.screen._compositor.render_strips()[top:bottom]
    ]


def width(pilot):
    return pilot.app.screen.box.region.width


def check(pilot, *names, row="", count=0):
    """Check both rules. The dialog is about `names`, and has `count` rows in which the pattern `row` finds different texts."""
    assert isinstance(pilot.app.screen, Dialog), text(pilot)
    drawn = "\n".join(box(pilot))
    if width(pilot) < pilot.app.size.width * 0.95:
        assert [name for name in names if name not in drawn] == [], drawn
        # A parameter has the short name that the lists give it, such as `…id=`.
        assert "…" not in re.sub(r"… (and )?\d+ more|…id=", "", drawn), drawn
    if row:
        assert len(set(re.findall(row, drawn))) == count, drawn


async def go_to_row(pilot, view, words):
    """Show a view, and put the cursor on the first row whose record has these words."""
    await pilot.press(view)
    await until(pilot, lambda: table(pilot).row_count)
    table(pilot).move_to(next(key for key, record in table(pilot).records.items() if words in repr(record)))
    await caught_up(pilot)


async def leave(pilot):
    await pilot.press("escape")
    assert not isinstance(pilot.app.screen, Dialog)


def add_dialog_subjects(engine, path):
    """Add what the company lacks: a task that asks whether to undo, a failed step, a question and a saved filter."""
    app = Dura(path)
    app.use(engine)

    @app.task(name=BOOKING, ask_before_undo=True, attempts=1)
    def book(ctx: Context, customer_reference_number: str) -> None:
        ctx.on_failure("release", int)
        raise KeyError(customer_reference_number)

    @app.task(name=SHIPPING)
    def shipping(ctx: Context) -> None:
        ctx.step(Step(STEPS[0], attempts=1), int, "many")

    booking = book.spawn("C-1").task_id
    process_task(engine, handlers=app.handlers(), task=claim(engine))
    engine.spawn_task(name=REVIEW, params=None)
    ask(engine, claim(engine), "Is the amount right?", {"type": "boolean"})
    given = shipping.spawn().task_id
    process_task(engine, handlers=app.handlers(), task=claim(engine))
    bookmarks.save(bookmarks.default_path(), Bookmark("tasks", FILTER, name="invoices"))
    return booking, given


@pytest.mark.parametrize("size", SIZES, ids=str)
async def test_every_dialog_shows_long_names_whole_or_tells_them_apart(
    engine, path, clock, size, monkeypatch, tmp_path
):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    booking, given = add_dialog_subjects(engine, path)
    fill_company(engine, clock)
    tasks = rows(path, "SELECT task_name, task_id FROM tasks ORDER BY enqueue_at")
    newest, failed = dict(tasks), dict(reversed(tasks))[INVOICE]
    async with running(path, clock, size=size) as pilot:

        async def visit(keys, *names, **listed):
            await pilot.press(*keys)
            check(pilot, *names, **listed)
            await leave(pilot)

        await go_to(pilot, "5", failed)
        for key in "RKO":
            await visit(key, INVOICE, "id=1201")
        await go_to(pilot, "5", newest[IMPORT])
        for key in "cxXW":
            await visit(key, IMPORT, "globex")
        await go_to(pilot, "5", booking)
        await visit("i", BOOKING)
        await go_to(pilot, "5", newest[INVOICE])
        await visit("w", INVOICE)
        await pilot.press("enter")
        await visit("m", INVOICE)
        await go_to(pilot, "5", given)
        await pilot.press("enter")
        await visit("H", SHIPPING, STEPS[0])

        await go_to_row(pilot, "6", "ConnectionError")
        await visit("R", INVOICE, CREDIT_NOTE, row=r"(\S+) \S*id=\d+ \w{8} ", count=2)

        await go_to_row(pilot, "4", "Is the amount right?")
        await visit("i", REVIEW)
        await go_to_row(pilot, "4", EVENTS[0])
        await visit("e", REFUND, EVENTS[0])
        await visit("*e", *EVENTS, row=r"billing\.refund\S*8812\d", count=len(EVENTS))

        await pilot.press("7", "tab")
        for key in "ED":
            await visit(key, f"{NAMESPACES[0]}/{KEYS[0]}")
        await visit("*D", *KEYS, row=r"(\S*\d{4}\S*last_invoice)", count=len(KEYS))

        await go_to_row(pilot, "2", QUEUES[0])
        await visit("z", QUEUES[0])
        await pilot.press("5")
        await visit("f", FILTER)
        for key, typed, *names in [(":", "billing.tasks", INVOICE, CREDIT_NOTE), (":", "tenant", *KEYS)]:
            await pilot.press(key)
            await type_over(pilot, typed)
            await caught_up(pilot)
            check(pilot, *names)
            await leave(pilot)
        await pilot.press("o")
        await type_over(pilot, BOOKING)
        await caught_up(pilot)
        await visit("", BOOKING)
        for key in ":sC":
            await visit(key)
        await pilot.press("?")
        assert width(pilot) == size[0]


async def test_a_dialog_grows_only_for_its_names_and_does_not_shrink(engine, path, clock):
    fill_company(engine, clock)
    short = engine.spawn_task(name="ping", params=None).task_id
    async with running(path, clock, size=(200, 50)) as pilot:
        await go_to(pilot, "5", short)
        await pilot.press("c")
        assert width(pilot) == USUAL_WIDTH
        await pilot.press("escape", ":")
        widths = []
        for typed in ("ping", "billing.tasks", "ping"):
            await type_over(pilot, typed)
            await caught_up(pilot)
            widths.append(width(pilot))
        assert USUAL_WIDTH == widths[0] < widths[1] == widths[2]


async def test_choices_and_payload_stay_visible_however_long_the_names_are(engine, path, clock):
    names = [HUGE.format(each) for each in ("invoices", "credit_notes")]
    for number in range(10):
        engine.spawn_task(name=names[number % 2], params={"number": number}, max_attempts=1)
        task = claim(engine)
        for step in names:
            engine.checkpoint(task_id=task.task_id, step_name=step, fn=int)
        engine.fail_run(run_id=task.run_id, reason={"type": "OSError", "message": "no route"})
    for number in range(8):
        wait(engine, HUGE.format(f"approved_{number}"), name=names[0])
    async with running(path, clock) as pilot:
        await pilot.press("6", "R", "down")
        await says(pilot, "Resume", "Start from scratch", "to continue")
        check(pilot, row=r"Rerun from (\S+)", count=2)
        await pilot.resize_terminal(200, 50)
        await says(pilot, *(f"Rerun from {name}" for name in names), f"{names[0]} number=")
        await pilot.resize_terminal(80, 24)
        await leave(pilot)
        await pilot.press("4")
        for keys in ("e", "*e"):
            await pilot.press(*keys)
            editor = pilot.app.screen.query_one("#payload")
            left, top, _, bottom = editor.content_region.corners
            assert all(pilot.app.screen.get_widget_at(left, y)[0] is editor for y in range(top, bottom)), (
                text(pilot)
            )
            await leave(pilot)
