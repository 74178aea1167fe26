"""The examples that end by themselves print what they promise, and leave a valid store."""

import inspect
import json
import re
import runpy
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from docs.support.stories import run, story
from dura import DurableEngine
from releases.manual.manuals import manuals_with
from support.processes.sandboxes import sandbox_on
from support.processes.waiting import wait_until
from support.stores.stores import Address, plain, rows

pytestmark = pytest.mark.slow

# Each example may log only the lines that its story explains. Their wording may change.
GAVE_UP = r"(.*nobody approved it.*\n)+"
TOOK_OVER = r"worker .*\n"


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run a test on today's example too only if that very example has changed."""
    [name] = set(re.findall(r'examples / "(.+?)"', inspect.getsource(metafunc.function)))
    metafunc.parametrize("manual", manuals_with(f"examples/{name}"), ids=lambda each: each.name)


def test_quickstart_runs_each_step_once_and_spawns_once(examples: Path, path: Address) -> None:
    assert story(examples / "quickstart.py", path) == [
        "spawned twice with the same key, which made one task: True",
        "  step charge: 42 EUR for ord_1",
        "  step receipt: for charge ch_ord_1",
        "result: ch_ord_1",
    ]


def test_approval_ships_what_was_approved_and_refunds_what_was_not(examples: Path, path: Address) -> None:
    lines = story(examples / "approval.py", path, warning=GAVE_UP)
    assert sorted(lines[:2]) == ["charging ord_1", "charging ord_2"]
    assert lines[2:] == [
        "both orders wait, and the only worker is free",
        "bob was too late: ada has answered",
        "ord_1 is shipped",
        "refunding ch_ord_2",
        "ord_2 failed: GiveUp",
    ]


def test_retries_keep_the_finished_step_and_end_when_the_task_gives_up(examples: Path, path: Address) -> None:
    lines = story(examples / "retries.py", path)
    assert sum("loaded" in line for line in lines) == 2
    assert [line for line in lines if line.startswith("  flaky: push")] == [
        f"  flaky: push, attempt {attempt}" for attempt in (1, 2, 3)
    ]
    assert sum(line.startswith("  hopeless: push") for line in lines) == 1
    assert lines[-3:] == [
        "synced flaky",
        "hopeless: the record has no e-mail address",
        "failed attempts in the store: 1",
    ]


def test_booking_goes_on_with_something_else_or_undoes_everything(examples: Path, path: Address) -> None:
    assert story(examples / "booking.py", path) == [
        *("ada: booked a flight", "ada: booked a car", "ada: booked a tent", "tent of ada"),
        *(
            "bob: booked a flight",
            "bob: booked a car",
            "cancelled the car of bob",
            "cancelled the flight of bob",
        ),
        "bob stays at home: GiveUp",
    ]


def test_etl_fetches_again_only_what_failed(examples: Path, path: Address) -> None:
    lines = story(examples / "etl.py", path)
    assert sorted(lines[:3]) == ["fetching north", "fetching south", "fetching west"]
    assert lines[3:] == ["fetching south", "2026-01-31: sold 15", "total: 15"]


def test_crash_and_resume_runs_the_finished_step_once_and_the_interrupted_one_again(
    examples: Path, path: Address
) -> None:
    assert story(examples / "crash_and_resume.py", path, warning=TOOK_OVER) == [
        "the function starts, attempt 1",
        "  step reserve runs",
        "  step charge runs",
        "the worker's process was killed in the middle of that step: exit code -9",
        "the function starts, attempt 1",
        "  step charge runs",
        "ord_1 is shipped",
    ]


def test_two_machines_share_the_work_and_one_takes_over(examples: Path, path: Address) -> None:
    assert story(
        examples / "two_machines.py", path, warning=rf"({TOOK_OVER}|.*no worker has taken task .*\n)*"
    ) == [
        "north begins to ship ord_1",
        "ord_2: charged on south, shipped from south, attempt 1",
        "north has failed",
        "ord_1: charged on north, shipped from south, attempt 1",
    ]


def test_sleep_and_schedule_lets_turns_pass_while_the_only_worker_is_free(
    examples: Path, path: Address
) -> None:
    lines = story(examples / "sleep_and_schedule.py", path, warning=r"(schedule .*\n){2}")
    assert [line for line in lines if line.startswith("remind")] == [
        "remind ada: first mail",
        "remind ada: second mail",
    ]
    assert lines.index("report: orders") < lines.index("remind ada: second mail")


@pytest.mark.parametrize("published", ["may", None], ids=["approved", "timed out"])
def test_engine_report_resumes_after_a_kill_and_keeps_its_state(
    examples: Path, path: Address, published: str | None
) -> None:
    DurableEngine(path).close()
    command = [sys.executable, "-u", str(examples / "engine_report.py"), str(path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as first:
        try:
            wait_until(lambda: rows(path, "SELECT 1 FROM waits"))
        finally:
            first.kill()
        lines = first.communicate()[0].splitlines()
    assert lines[1:] == ["loading may", "uploading, attempt 1", "uploading, attempt 2"]
    if published:
        with closing(DurableEngine(path)) as engine:
            engine.emit_event(event_name="ok:may", payload=None)
    else:
        with plain(path) as connection:
            connection.execute("UPDATE waits SET timeout_at = asked_at")
            connection.execute("UPDATE runs SET available_at = started_at WHERE state = 'sleeping'")
    assert story(examples / "engine_report.py", path)[1:] == [f"published: {published}"]
    assert story(examples / "engine_report.py", path) == [f"published: {published}"]


def test_state_cursor_reads_every_entry_once(examples: Path, path: Address) -> None:
    assert story(examples / "state_cursor.py", path) == [
        "poll from 0: v1.0, v1.1",
        "poll from 2: v1.2, v2.0",
        "poll from 4: v2.1",
        "poll from 5: nothing new",
        "cursor: 5",
        "counters: {'v1': 3, 'v2': 2}",
    ]


def test_queues_and_lanes_keep_to_priority_queue_and_lane(examples: Path, path: Address) -> None:
    lines = story(examples / "queues_and_lanes.py", path)
    assert lines[1:4] == [f"  dura-worker-0: {what}" for what in ("express order", "order", "newsletter")]
    report = lines.index("  dura-worker-0: report")
    assert lines.index("  the report is still pending") < report
    rush = lines[report + 2 :]
    assert len(rush) == 8
    assert all(line.startswith("  dura-worker-1") for line in rush if "express" in line)


def test_monitor_json_prints_a_dashboard_and_json(examples: Path, path: Address) -> None:
    *lines, text = story(examples / "monitor_json.py", path)
    assert lines == [
        "tasks: 2 completed, 1 failed, 1 sleeping",
        "waiting: 1 for approved:ord_3",
        "failed: order, an order cannot cost less than nothing",
        "worker: 2 completed, 1 failed, alive",
    ]
    counts = {row["state"]: row["count"] for row in json.loads(text)["counts"]}
    assert counts == {"completed": 2, "failed": 1, "sleeping": 1}


def test_import_pages_stays_under_the_limit_and_tells_the_team_of_a_missing_page(
    examples: Path, path: Address
) -> None:
    assert story(examples / "import_pages.py", path) == [
        "imported 300 contacts from 150 pages",
        "fetch has failed: HTTP Error 404: Not Found",
        "the API answered: {200: 150, 404: 1, 503: 6}",
    ]


def test_webhook_builds_once_for_a_burst_and_again_for_a_later_webhook(examples: Path, path: Address) -> None:
    assert story(examples / "webhook_builds.py", path) == [
        "41 webhooks have made 1 build",
        *("compiling docs at c41", "published docs-c41.zip"),
        *("compiling docs at c42", "published docs-c42.zip"),
    ]


def test_each_request_of_a_batch_gets_its_own_result(examples: Path, path: Address) -> None:
    *batches, results = story(examples / "batches.py", path)
    assert results == "results: A B C D E"
    words = [batch.removeprefix("translating ").split(", ") for batch in batches]
    assert sorted(word for batch in words for word in batch) == list("abcde")
    assert max(map(len, words)) <= 3


def test_cancelling_the_first_request_spares_the_collector(examples: Path, server) -> None:
    with sandbox_on(server) as sandbox:
        translate = runpy.run_path(str(examples / "batches.py"))["translate"]
        first, second = translate.spawn("a"), translate.spawn("b")
        sandbox.advance(seconds=0.1)
        first.cancel()
        sandbox.advance(seconds=1)
        assert (first.status(), second.result()) == ("cancelled", "B")


def test_newest_wins_cancels_the_build_that_has_begun(examples: Path, path: Address) -> None:
    assert story(examples / "newest_wins.py", path) == [
        "building 1",
        "building 2",
        "published 2",
        "build 1 is cancelled",
    ]


def test_agent_asks_before_it_refunds_and_calls_the_model_once_for_that(
    examples: Path, path: Address
) -> None:
    assert story(examples / "agent.py", path) == [
        "the model asks for a refund",
        "Allow refund? {'order': 'ord_1'}",
        "Sorry about that. I have refunded ord_1.",
    ]


def test_example_without_a_path_leaves_nothing_behind(examples: Path, tmp_path: Path) -> None:
    assert run(examples / "quickstart.py", temporary=tmp_path)[-1].startswith("result")
    assert list(tmp_path.iterdir()) == []
