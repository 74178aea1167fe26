"""The examples on the page of exact rules do what the page says."""

from datetime import timedelta
from unittest.mock import Mock

import pytest

import dura
from dura import Context, Dura, GiveUp
from dura.testing import Sandbox
from releases.manual.manuals import manuals

PAGE = "docs/reference/rules.md"
manual = manuals(PAGE)

EFFECTS = (
    "post", "charge", "refund", "ship", "send_mail", "send_sms", "send_coupon", "revoke_coupon", "reserve",
    "release", "next_user", "count_unread", "mark_greeted", "geocode",
)  # fmt: skip


class Page:
    """Runs the page's examples, and records their effects."""

    def __init__(self, manual, app, sandbox):
        self.manual, self.app, self.sandbox = manual, app, sandbox
        self.effects = Mock(**{f"{name}.return_value": None for name in EFFECTS})
        self.mails = []

        @app.task
        def mail(user: str, text: str) -> None:
            self.mails.append((user, text))

        self.names = {name: getattr(dura, name) for name in dura.__all__}
        self.names |= {name: getattr(self.effects, name) for name in EFFECTS}
        self.names |= {"__name__": __name__, "app": app, "timedelta": timedelta, "mail": mail}

    def run(self, text, **names):
        self.names |= names
        exec(self.manual.block_with(PAGE, text), self.names)
        return self.names

    def task(self, name):
        return self.run(f"def {name}(")[name]

    def called(self):
        return [call[0] for call in self.effects.mock_calls]

    def requeue(self, handle):
        self.effects.reset_mock(side_effect=True)
        self.app.engine.requeue_task(handle.task_id)
        handle.result()


@pytest.fixture
def page(manual, tmp_path):
    with Sandbox() as sandbox:
        yield Page(manual, Dura(tmp_path / "rules.db"), sandbox)


def test_own_delays_are_kept_and_a_requeue_repeats_the_last_call(page):
    page.effects.post.side_effect = ConnectionError
    handle = page.task("deliver").spawn("url")
    page.sandbox.advance(minutes=60)
    assert page.called() == ["post"] * 2
    page.sandbox.advance(minutes=1)
    assert page.called() == ["post"] * 3
    page.requeue(handle)
    assert page.called() == ["post"]


@pytest.mark.parametrize(("delay", "called"), [("9m", ["send_mail"]), ("11m", [])])
def test_task_that_starts_late_is_skipped(page, delay, called):
    handle = page.task("remind").options(delay=delay).spawn()
    page.sandbox.advance(delay)
    assert (handle.status(), page.called()) == ("completed", called)


def test_irreversible_step_of_a_child_protects_what_precedes_the_spawn(page):
    handle = page.task("order").spawn()
    page.sandbox.drain()
    handle.cancel()
    page.sandbox.drain()
    assert page.called() == ["charge", "ship", "send_coupon", "revoke_coupon"]


def test_undo_step_below_a_raise_does_not_run(page):
    handle = page.task("buy").spawn(5)
    page.sandbox.advance(minutes=10)
    with pytest.raises(dura.TaskFailed) as failed:
        handle.result()
    assert "UndoFailed" not in str(failed.value)
    assert page.called() == ["reserve", "charge", "release"]


@pytest.mark.parametrize(("failing", "called"), [("ship", ["ship"]), ("send_mail", ["send_mail", "ship"])])
def test_requeue_keeps_a_failure_that_has_led_to_a_fallback(page, failing, called):
    page.effects.send_sms.side_effect = GiveUp("down")
    getattr(page.effects, failing).side_effect = GiveUp("down")
    handle = page.task("dispatch").spawn()
    page.sandbox.drain()
    page.requeue(handle)
    assert page.called() == called


def test_key_passes_on_only_after_the_end(page):
    @page.app.task
    def export() -> None:
        pass

    names = page.run("new_if_ended", export=export)
    assert names["first"].task_id != names["second"].task_id == names["third"].task_id


@pytest.mark.parametrize(
    ("user", "unread", "second_mails"),
    [("bob", 1, [("bob", "1 unread")]), ("ann", 2, [("ann", "2 unread")]), ("ann", 1, [])],
)
def test_retry_spawns_a_new_task_unless_the_arguments_are_equal(page, user, unread, second_mails):
    page.effects.next_user.side_effect = ["ann", user]
    page.effects.count_unread.side_effect = [1, unread]
    page.effects.mark_greeted.side_effect = [ConnectionError, None]
    handle = page.task("greet").spawn()
    page.sandbox.advance(minutes=2)
    assert (handle.status(), page.mails) == ("completed", [("ann", "1 unread"), *second_mails])


def test_rate_of_a_step_holds_under_that_of_its_task(page):
    locate = page.task("locate")
    for number in range(11):
        locate.spawn(str(number))
    page.sandbox.drain()
    assert len(page.called()) == 10
    page.sandbox.advance(seconds=2)
    assert len(page.called()) == 11


@pytest.mark.parametrize("first_reads", [True, False])
def test_message_is_read_by_exactly_one_task(page, first_reads):
    @page.app.task
    def chat(ctx: Context, reads: bool = True) -> None:
        if reads:
            ctx.step("post", page.effects.post, ctx.receive("message", str))

    page.run("except ActionRefused", chat=chat, handle=chat.spawn(first_reads))
    page.sandbox.drain()
    page.effects.post.assert_called_once_with("hello")
