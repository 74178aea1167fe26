"""Which calls of `spawn` get an earlier task, and which are new."""

import json

import pytest

from dura import Unfit
from dura.app.replay.spawns import Spawns
from dura.app.replay.state import Replay
from dura.engine.tasks import new_task
from dura.records.outcomes import History, of_spawn

NOW = 1_800_000_000.0


def decided(earlier, calls, *, where, debounced=False):
    """For each call, the number of the earlier task that it gets, or "new"; and how many have got one with other arguments."""
    scope, history = "in send: " if where == "step" else "", History()
    for number, params in enumerate(earlier):
        step = f"{scope}mail" + (f" #{number + 1}" if number else "")
        (history.step_spawns if scope else history.outcomes)[step] = of_spawn(
            str(number), in_step=bool(scope)
        )
        history.child_params[step] = json.dumps(params)
    if where == "after a wait":
        history.waits["result of mail"], history.of_this_attempt = False, {step}
    spawns = Spawns(Replay("t", history), scope, None if where == "between steps" else lambda: NOW)
    tasks = [new_task(["a", "b"], name="mail", params=params) for params in calls]
    requests = [
        spawns.request("", new._replace(debounce_key="k" if debounced else None), None, None) for new in tasks
    ]
    plan = spawns.decide(everything=True)
    assert len(plan.new) == sum(not each.task_id for each in requests)
    return [int(each.task_id) if each.task_id else "new" for each in requests], len(plan.reused)


ADA, BOB, CY = ({"to": name} for name in ("ada", "bob", "cy"))


@pytest.mark.parametrize("where", ["step", "plain task"])
def test_in_a_new_attempt_a_call_that_shares_no_argument_is_new(where):
    assert decided([ADA, BOB], [BOB, CY], where=where) == ([1, "new"], 0)
    assert decided([{"ids": [1, 2]}], [{"ids": [1, 3]}], where=where) == (["new"], 0)


@pytest.mark.parametrize(
    ("before", "now"),
    [
        ({"at": NOW - 60}, {"at": NOW}),
        ({"at": int(NOW * 1000) - 9}, {"at": int(NOW * 1000)}),
        ({"at": "2027-01-15T08:00:00+00:00"}, {"at": "2027-01-15T08:00:01.5+00:00"}),
        ({"to": "ada", "nonce": 1}, {"to": "ada", "nonce": 2}),
        ({"mail": {"to": "ada", "nonce": 1}}, {"mail": {"to": "ada", "nonce": 2}}),
    ],
)
def test_a_call_that_shares_an_argument_or_differs_only_in_times_gets_the_earlier_task(before, now):
    assert decided([before], [now], where="plain task") == ([0], 1)


@pytest.mark.parametrize(("before", "now"), [("2027-01-15", "2027-01-16"), (4_917_000_001, 4_917_000_002)])
def test_days_and_large_ids_are_not_times(before, now):
    assert decided([{"of": before}], [{"of": now}], where="plain task") == (["new"], 0)


@pytest.mark.parametrize("where", ["between steps", "after a wait"])
@pytest.mark.parametrize("debounced", [False, True])
def test_a_replay_never_spawns_anew(where, debounced):
    assert decided([ADA], [BOB], where=where, debounced=debounced) == ([0], 1)


def test_a_replay_after_a_wait_gets_the_task_of_its_own_attempt():
    assert decided([ADA, BOB], [CY], where="after a wait") == ([1], 1)
    assert decided([ADA, ADA], [ADA], where="after a wait", debounced=True) == ([1], 0)


@pytest.mark.parametrize("where", ["step", "plain task"])
def test_in_a_new_attempt_a_debounced_call_always_counts(where):
    assert decided([ADA], [ADA], where=where, debounced=True) == (["new"], 0)


def test_a_call_that_cannot_be_told_from_the_earlier_ones_is_refused():
    with pytest.raises(Unfit, match="give each task a key"):
        decided([ADA | {"text": "hi"}, BOB | {"text": "hi"}], [CY | {"text": "hi"}], where="step")
