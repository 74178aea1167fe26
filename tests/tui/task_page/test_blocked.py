"""A task that changed code has blocked shows the difference and both cures, on its page, in `dura why` and in the log."""

import json

import pytest

from dura import Context, Dura, Step
from dura.cli import main
from support.scenarios import stalled, waterfalls
from support.stores.stores import rows
from tui.support.drawn_rows import detail_of
from tui.support.harness import go_to, open_task, running, says, unbroken

pytestmark = pytest.mark.sqlite

LONG = ("charge_customer_card_with_provider_v1", "take_payment_from_customer_with_provider")


def cures(old, new):
    return (
        f"Is {new} the step {old} under a new name?",
        f'Step("{new}", was="{old}")',
        f'Step("{new}", new=True) ▲ RUNS THE STEP',
        f"If it is {old} after all, {old} happens twice.",
        "use ctx.patched.",
    )


@pytest.mark.parametrize(
    "names", [("charge", "take payment"), LONG, ("[b]a", "[/b]")], ids=["short", "long", "markup"]
)
async def test_the_smallest_screen_has_both_cures_whole(path, engine, clock, names):
    task_id = waterfalls.renamed(engine, clock, *names)
    async with running(path, clock, size=(80, 24)) as pilot:
        await open_task(pilot, task_id)
        await says(
            pilot, "■ blocked   the code has changed", "not called", "ctx.patched", "ctx.step(Step(...), ...)"
        )
        difference = (
            f"This task ran reserve → {names[0]} → settle",
            f"The code calls reserve → {names[1]} → …",
        )
        assert [words for words in (*difference, *cures(*names)) if words not in unbroken(pilot)] == []


@pytest.mark.parametrize("size", [(80, 24), (130, 38)], ids=str)
async def test_below_a_list_the_dangerous_cure_never_stands_alone(path, engine, clock, size):
    task_id = waterfalls.renamed(engine, clock, count=6)
    async with running(path, clock, size=size) as pilot:
        await go_to(pilot, "5", task_id)
        await says(pilot, "the code has changed")
        shown = unbroken(pilot)
        assert "new=True" not in shown or ("was=" in shown and "RUNS THE STEP" in shown)


def test_why_and_the_log_say_the_same_in_short_lines(path, engine, clock, capsys, caplog):
    task_id = waterfalls.renamed(engine, clock)
    [logged] = [each.getMessage() for each in caplog.records if "cannot run task" in each.getMessage()]
    main(["why", str(path), task_id])
    for said in (logged, capsys.readouterr().out):
        assert [
            words for words in cures("charge", "take payment") if " ".join(said.split()).count(words) != 1
        ] == []
        assert max(map(len, said.splitlines()[1:])) < 80


def test_the_cure_for_a_renamed_step_in_a_scope_works_as_it_is_written(engine, clock):
    charges = []

    def deploy(step):
        def before(ctx: Context) -> None:
            ctx.scope("eu").step("charge", charges.append, 1)
            ctx.wait_for_event("packed")

        def after(ctx: Context) -> None:
            ctx.scope("eu").step(step, charges.append, 2)
            ctx.wait_for_event("packed")

        app = Dura(engine.db_path)
        app.use(engine)
        return app, app.task(name="order", queue=stalled.QUEUE)(before if step is None else after)

    app, task = deploy(None)
    task_id = task.spawn().task_id
    stalled.work(engine, app)
    engine.emit_event(event_name="packed")
    stalled.work(engine, deploy("pay")[0])
    change = detail_of(engine, clock, task_id).code_change
    assert (change.called, change.finished) == ("eu/pay", "eu/charge")
    assert change.cures()[0].change == 'Step("pay", was="charge")'
    clock.advance(60)
    stalled.work(engine, deploy(Step("pay", was="charge"))[0])
    detail = detail_of(engine, clock, task_id)
    assert (detail.task.state, detail.code_change, charges) == ("completed", None, [1])


@pytest.mark.parametrize("record", [None, "[]", '{"change": {"kind": "other"}, "claim": 0}'])
async def test_without_the_two_names_the_whole_sentence_is_shown(path, engine, clock, record):
    task_id = waterfalls.renamed(engine, clock)
    [(stored,)] = rows(path, "SELECT unfit_payload FROM runs")
    assert json.loads(stored)["change"] == {
        "kind": "step",
        "called": "take payment",
        "finished": "charge",
        "scope": "",
    }
    rows(path, "UPDATE runs SET unfit_payload = ?", record)
    async with running(path, clock, size=(80, 24)) as pilot:
        await open_task(pilot, task_id)
        await says(pilot, "■ blocked", "ctx.patched")
        assert [words for words in cures("charge", "take payment") if words not in unbroken(pilot)] == []
