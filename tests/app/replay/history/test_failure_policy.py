"""One function classifies the exceptions of steps and tasks."""

import pytest

from dura import EventTimeout, GiveUp, InvalidValue, NotStorable, RetryAfter, StepFailed, Unfit
from dura.app.replay.failure_policy import Next, classify, is_for_good
from dura.workers.exception_text import chain_of

pytestmark = pytest.mark.core


def nested(*errors):
    return BaseExceptionGroup("outer", [BaseExceptionGroup("inner", errors)])


@pytest.mark.parametrize("wrap", [lambda error: error, nested], ids=["alone", "in a group"])
@pytest.mark.parametrize(
    ("error", "in_step", "between_steps"),
    [
        (OSError(), Next.RETRY, Next.RETRY),
        (SystemExit(2), Next.RETRY, Next.RETRY),
        (KeyError("k"), Next.GIVE_UP, Next.GIVE_UP),
        (GiveUp(), Next.GIVE_UP, Next.GIVE_UP),
        (NotStorable(), Next.GIVE_UP, Next.GIVE_UP),
        (RetryAfter(3), Next.PAUSE, Next.PAUSE),
        (InvalidValue(), Next.RETRY, Next.GIVE_UP),
        (StepFailed("s", "OSError", ""), Next.RETRY, Next.GIVE_UP),
        (Unfit(), Next.RETRY, Next.DEFER),
    ],
)
def test_an_exception_means_the_same_inside_a_group(error, in_step, between_steps, wrap):
    found = [classify(wrap(error), in_step=each, give_up_on=KeyError) for each in (True, False)]
    assert [(each.next, each.error) for each in found] == [(in_step, error), (between_steps, error)]


def test_the_gravest_member_decides_and_the_longest_pause_is_kept():
    short, long, broken, final = RetryAfter(1), RetryAfter(9), OSError(), GiveUp()
    assert classify(nested(short, long), in_step=True).pause is long
    assert classify(nested(long, broken), in_step=True) == (Next.RETRY, broken, long)
    assert classify(nested(broken, final), in_step=True).error is final


def test_the_last_attempt_gives_up_unless_it_only_pauses():
    found = [classify(error, in_step=True, is_last=True).next for error in (OSError(), RetryAfter(1))]
    assert found == [Next.GIVE_UP, Next.PAUSE]


def test_a_step_may_give_up_on_groups_as_such():
    assert classify(nested(OSError()), in_step=True, give_up_on=ExceptionGroup).next is Next.GIVE_UP


def test_only_an_exception_that_no_attempt_gets_past_is_for_good():
    errors = (
        EventTimeout(),
        GiveUp(),
        KeyError(),
        OSError(),
        TimeoutError(),
        nested(EventTimeout(), OSError()),
    )
    assert [is_for_good(error, KeyError) for error in errors] == [True, True, True, False, False, False]


def test_an_exception_involves_its_causes_and_members_even_in_a_circle():
    first, second = OSError(), KeyError()
    first.__context__, second.__cause__ = second, first
    assert second in chain_of(nested(first))
    assert OSError() not in chain_of(nested(first))
