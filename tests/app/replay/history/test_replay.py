"""What becomes of each call of a function, decided without a store."""

import pytest

from dura import InvalidValue
from dura.app.definitions.step_options import Undo
from dura.app.replay import undo_search
from dura.app.replay.completion_order import Order
from dura.app.replay.replay import ENDED, RUN, SKIP, Replay, Stop
from dura.records.step_outcomes import CANCELLED, Ending, History, Owed, Stored, UndoKind, UndoRow, of_write

pytestmark = pytest.mark.core

CANCELLING = Ending(is_cancelled=True, reason={})

REFUND = {"refund": UndoRow(UndoKind.ON_FAILURE, 1)}


def history(*steps, **more):
    return History(outcomes={step: Stored(f'"{step}"') for step in steps}, **more)


def undo(name):
    return Undo(name, print, (), {})


def test_a_call_gets_its_recorded_outcome_and_a_new_one_runs():
    replay = Replay("t", history("charge"))
    assert [replay.call(name) for name in ("charge", "ship")] == [Stored('"charge"'), RUN]


def test_a_call_that_was_cancelled_has_no_outcome():
    assert Replay("t", History(outcomes={"charge": CANCELLED})).call("charge") is RUN


def test_a_name_is_used_once_unless_the_call_may_be_repeated():
    replay = Replay("t", history())
    assert replay.begin("charge") == replay.begin("charge", again=True) == "charge"
    with pytest.raises(InvalidValue, match="'charge' was called twice in task t"):
        replay.begin("charge")


def test_a_renamed_step_is_found_by_old_code_and_by_new_code():
    assert Replay("t", history("charge")).begin("pay", was="charge") == "charge"
    assert Replay("t", history("pay", later_names={"charge": "pay"})).begin("charge") == "pay"


def test_finished_steps_that_were_not_called_are_unreached():
    replay = Replay("t", history("a", "b", "c"))
    replay.begin("b")
    assert replay.unreached() == ["a", "c"]


def test_the_owed_undo_steps_follow_the_latest_recorded_step():
    replay = Replay("t", history())
    for name in ("charge", "refund", "ship"):
        replay.begin(name)
    replay.record("charge", Stored("1"))
    replay.record("emit('paid')", of_write(True))
    undo_search.register(replay, undo("refund"))
    assert undo_search.owed(replay) == Owed(after="charge", open=["ship"])


def test_a_run_that_collects_undo_steps_only_makes_calls_that_an_operator_has_allowed():
    replay = Replay("t", history("charge"), CANCELLING._replace(may_run=["check"]))
    assert [replay.call(name) for name in ("charge", "check", "ship")] == [Stored('"charge"'), RUN, SKIP]


def test_an_inserted_step_is_skipped_only_on_the_way_to_an_owed_undo_step():
    replay = Replay("t", history("charge", undo_steps=REFUND, owed=Owed("charge")), CANCELLING)
    assert undo_search.skip(replay, "inserted")
    replay.begin("charge"), replay.note_delivery("charge"), undo_search.register(replay, undo("refund"))
    assert not undo_search.skip(replay, "ship")
    assert replay.begin_undoing() == [undo("refund")]
    assert (replay.allows("refund"), replay.allows("ship")) == (True, False)


def test_the_undo_step_of_a_skipped_call_does_not_count():
    replay = Replay("t", history("charge", undo_steps=REFUND, owed=Owed("charge")), CANCELLING)
    undo_search.skip(replay, "reserve"), undo_search.register(replay, undo("release"))
    assert not replay.undos.registered


def test_a_function_that_hung_stops_when_it_has_registered_what_it_owes():
    replay = Replay("t", history(undo_steps=REFUND, owed=Owed(None, hung=True)), CANCELLING)
    with pytest.raises(Stop):
        undo_search.register(replay, undo("refund"))


def test_a_write_is_made_once_and_never_after_the_run_has_ended():
    replay = Replay("t", History(writes={"emit": of_write(True)}))
    assert [replay.write(replay.names.numbered("emit")) for _ in range(2)] == [of_write(True), RUN]
    replay.end()
    assert (replay.phase, replay.write("cancel")) == (ENDED, SKIP)


def test_a_task_that_is_undone_writes_nothing_that_follows_a_skipped_step():
    replay = Replay("t", history("later"), CANCELLING)
    assert replay.write("emit") is RUN
    undo_search.skip(replay, "charge")
    assert replay.write("emit") is SKIP


def test_an_async_function_gets_outcomes_in_the_order_in_which_they_were_stored():
    order = Order(Replay("t", history("first", "second")))
    order.append("third", Stored("3"))
    for step in ("third", "second", "first"):
        order.want(step)
    assert [order.take(order.first_wanted()).value for _ in range(3)] == ['"first"', '"second"', "3"]


@pytest.mark.parametrize(("stopped_after", "missed"), [("ship", None), ("charge", "ship")])
def test_the_stored_undo_steps_are_complete_only_if_no_step_has_finished_since(stopped_after, missed):
    replay = Replay("t", history("charge", "ship", owed=Owed(stopped_after)), CANCELLING)
    replay.begin("charge")
    assert (undo_search.missed(replay), undo_search.owes_nothing(replay)) == (missed, missed is None)
