"""What the page and `dura why` say about a handler that has failed: the checkpoint, the attempt and the retry."""

import gc
import json
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from dura import RetryStrategy, process_task
from dura.monitor.format.cells import plain
from dura.monitor.task.error import error_lines, frames_of, short_path
from dura.monitor.task.explain import task_sentence
from dura.monitor.task.header import summary
from dura.monitor.task.page import retry_policy
from dura.monitor.task.printed_waterfall import page_facts
from dura.records import Want
from monitor.lists import sites
from support.scenarios.retried import retried
from support.scenarios.stalled import throw

site = sites.site

MINUTE = RetryStrategy(kind="fixed", base_seconds=60, jitter_factor=0)


def send():
    raise TimeoutError("no answer")


def spawn(site, attempts=1):
    return site.engine.spawn_task(name="mail", params=None, max_attempts=attempts, retry=MINUTE).task_id


def attempt(site, body):
    """Run one attempt, in which `render` finishes. `body` gets a function that calls a checkpoint."""

    def handler(engine, task):
        def step(name, fn):
            return engine.checkpoint(task_id=task.task_id, step_name=name, fn=fn)

        step("render", str)
        body(step)

    process_task(site.engine, handlers={"mail": handler}, task=site.engine.claim_task(worker_id="worker"))


def read(site, task_id):
    return site.monitor.snapshot(Want(task_id=task_id)).task


def place(site, task_id):
    return plain(error_lines(read(site, task_id), site.clock())[-1]).strip()


def rows(site, task_id):
    found = page_facts(read(site, task_id), site.clock())
    return [(plain(fact.label).strip(), plain(fact.value)) for fact in found]


def in_a_checkpoint(step):
    step("send", send)


def in_a_nested_checkpoint(step):
    step("outer", lambda: step("send", send))


def in_a_thread(step):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(step, "send", send).result()


def with_a_result_that_is_not_json(step):
    step("send", object)


def wrapped(step):
    try:
        step("send", send)
    except TimeoutError as error:
        raise RuntimeError("not sent") from error


def raised_again_after_a_cleanup(step):
    try:
        step("send", send)
    except TimeoutError:
        with suppress(TimeoutError):
            step("clean", send)
        raise


def with_the_same_exception_twice(step):
    fail = partial(throw, TimeoutError("no answer"))
    with suppress(TimeoutError):
        step("probe", fail)
    step("send", fail)


def after_a_caught_exception(step):
    with suppress(TimeoutError):
        step("send", send)
    send()


def in_the_except_block(step):
    try:
        step("send", send)
    except TimeoutError:
        send()


def with_a_name_that_is_not_a_string(step):
    step(object(), str)


def with_an_exception_that_is_its_own_cause(step):
    error = TimeoutError("no answer")
    raise error from error


@pytest.mark.parametrize(
    "body",
    [
        in_a_checkpoint,
        in_a_nested_checkpoint,
        in_a_thread,
        with_a_result_that_is_not_json,
        wrapped,
        raised_again_after_a_cleanup,
        with_the_same_exception_twice,
    ],
)
def test_a_failure_in_a_checkpoint_names_it(site, body):
    task_id = spawn(site)
    attempt(site, body)
    assert place(site, task_id) == "in step send   attempt 1 of 1 failed 0s ago"


@pytest.mark.parametrize(
    "body",
    [
        after_a_caught_exception,
        in_the_except_block,
        with_a_name_that_is_not_a_string,
        with_an_exception_that_is_its_own_cause,
    ],
)
def test_a_failure_outside_checkpoints_names_none(site, body):
    task_id = spawn(site)
    attempt(site, body)
    assert place(site, task_id).startswith("after step render")


def test_an_exception_that_the_handler_has_caught_is_not_kept_alive(site):
    class RefusedError(Exception):
        pass

    def body(step):
        try:
            step("send", lambda: throw(RefusedError()))
        except RefusedError as error:
            caught = weakref.ref(error)
        gc.collect()
        assert caught() is None

    task_id = spawn(site)
    attempt(site, body)
    assert read(site, task_id).task.state == "completed"


def test_a_failure_in_a_checkpoint_uses_up_an_attempt_of_the_task(site):
    task_id = spawn(site, attempts=2)
    for _ in range(2):
        attempt(site, in_a_checkpoint)
        site.clock.advance(60)
    detail = read(site, task_id)
    reason = json.loads(detail.attempts[-1].failure_reason)
    # Every release counts a run whose reason has `step` as an attempt of that step.
    assert (detail.task.state, reason["checkpoint"], "step" in reason) == ("failed", "send", False)


def test_the_checkpoint_is_listed_as_failed_until_it_has_a_result(site):
    task_id = spawn(site, attempts=2)
    attempt(site, in_a_checkpoint)
    assert rows(site, task_id) == [
        ("retry", "after 1m each time, no jitter"),
        ("✓ render", '""'),
        ("↻ send", "attempt 2 of 2"),
        ("✗ attempt 1", "TimeoutError: no answer"),
    ]
    site.clock.advance(60)
    attempt(site, lambda step: step("send", str))
    assert [label for label, _ in rows(site, task_id) if "send" in label] == ["✓ send"]


def test_a_task_without_steps_has_a_row_for_what_it_waits_for(site):
    assert rows(site, spawn(site))[1:] == [("○ ready", "waits for a worker")]


def test_a_retry_says_which_attempt_failed_and_when_the_next_one_starts(site):
    task_id = spawn(site, attempts=10)
    attempt(site, in_a_checkpoint)
    site.clock.advance(15)
    progress = summary(read(site, task_id), site.clock())[1]
    assert plain(progress) == "steps 1   attempt 2 of 10 starts in 45s"
    assert place(site, task_id) == "in step send   attempt 1 of 10 failed 15s ago"
    assert plain(task_sentence(read(site, task_id), site.clock())).endswith(
        "will be retried in 45s (attempt 2 of 10), "
        "after attempt 1 failed in step send with TimeoutError: no answer"
    )


def test_the_retry_of_a_step_counts_the_attempts_of_that_step(site):
    detail = read(site, retried(site.engine, site.clock))
    assert "attempt 4 of 5 starts in 20s" in plain(summary(detail, site.clock())[1])
    assert plain(task_sentence(detail, site.clock())).endswith(
        "(attempt 4 of 5), after attempt 3 failed in step flight with OSError: no seats"
    )


@pytest.mark.parametrize(
    ("strategy", "words"),
    [
        ({"kind": "exponential", "base_seconds": 5, "max_seconds": 600}, "after 5s, doubling up to 10m"),
        ({"kind": "exponential", "base_seconds": 3, "factor": 3}, "after 3s, tripling up to 5m"),
        (
            {"kind": "exponential", "base_seconds": 0.5, "factor": 1.5, "max_seconds": 90},
            "after 0.5s, growing by a factor of 1.5 up to 1m 30s",
        ),
        ({"kind": "fixed", "base_seconds": 7200, "jitter_factor": 0.5}, "after 2h each time, 50% jitter"),
        ({"kind": "none"}, "at once"),
        ({"kind": "fibonacci"}, None),
        ({"kind": "fixed", "base_seconds": "[hidden]"}, None),
        ([1], None),
    ],
)
def test_a_retry_strategy_is_described_if_it_can_be_read(strategy, words):
    assert retry_policy(json.dumps(strategy), 3) == words


def test_a_task_without_a_limit_is_not_said_to_be_retried_at_once_each_time():
    assert retry_policy('{"kind": "none"}', None) == "immediately the first time, then with growing delays"


@pytest.mark.parametrize("path", ["/srv/releases/41/shop/tasks/mail.py", r"C:\srv\41\shop\tasks\mail.py"])
@pytest.mark.parametrize("margin", ["", "    | "])
def test_a_traceback_has_the_same_short_paths_as_the_summary(path, margin):
    traceback = f'{margin}  File "{path}", line 7, in send\n{margin}OSError: gone\n'
    [frame] = frames_of(json.dumps({"type": "OSError", "message": "gone", "traceback": traceback}))
    assert (short_path(frame.path), frame.line, frame.function) == ("shop/tasks/mail.py", 7, "send")
