"""What the monitor and the commands say of rate limits, debouncing, metadata and notices."""

import json
import re
from contextlib import closing
from datetime import timedelta

import pytest

from dura import (
    DurableEngine,
)
from dura.base.clock import system_clock
from dura.cli import main as dura
from dura.monitor.format.cells import plain
from dura.monitor.task.explain import advice
from dura.records import Want
from dura.redaction import MARK
from monitor.lists import sites
from monitor.lists.sites import Site
from support.processes.waiting import wait_until
from support.stores.clocks import ManualClock
from support.stores.stores import rows

pytestmark = pytest.mark.server

site = sites.site


def test_a_wait_for_the_rate_of_a_task_is_neither_a_step_nor_an_event_nor_a_problem(site):
    _, *waiting = [site.spawn("fetch", "acme") for _ in range(30)]
    site.work()
    assert re.fullmatch(
        r"fetch waits for rate limit crm:acme \(1 per 1m\), with 28 others; its reserved time is in 1m \d\ds",
        site.why(waiting[0]),
    )
    assert "waits for rate limit" in site.shown(waiting[0])
    assert "dura.rate" not in site.shown(waiting[0])
    assert site.page(waiting[0]).task.steps_done == 0
    assert site.found("step:*") == site.found("event:*crm*") == []
    seen = site.monitor.snapshot(Want(awaited=9, approvals=9, known=True, sleepers=1))
    assert (seen.awaited, seen.approvals, seen.waiting, seen.known.events) == ((), (), 0, ())
    assert (seen.sleepers[0].step_name, seen.sleepers[0].rate.key) == (None, "crm:acme")
    for _ in range(10):
        site.clock.advance(65)
        site.work()
        assert site.problems() == []
    assert (site.page(waiting[0]).task.state, site.page(waiting[0]).waits) == ("completed", ())


def test_a_wait_for_the_rate_of_a_step_names_the_step_and_its_cost(site):
    _, second = site.spawn("summarise"), site.spawn("summarise")
    site.work()
    assert site.why(second).startswith(
        "summarise waits in step model for rate limit tokens (2,000 per 1m30s, cost 1,200); "
        "its reserved time is in 1m"
    )
    assert "◐ model waits for rate limit tokens (2,000 per 1m30s, cost 1,200)" in site.shown(second)
    assert site.found("step:model state:sleeping") == [second]
    site.clock.advance(100)
    assert site.why(second) == "summarise is due, and waits for the next free worker"


def test_of_several_steps_that_wait_the_one_with_the_first_turn_is_named(site):
    task_id = site.spawn("translate")
    with site.app.workers(1):
        wait_until(lambda: site.page(task_id).task.state == "sleeping")
    first, _ = sorted(site.page(task_id).waits, key=lambda wait: wait.timeout_at)
    [sleeper] = site.monitor.snapshot(Want(sleepers=9)).sleepers
    assert (sleeper.step_name, sleeper.rate) == (first.step_name, first.rate)
    assert site.page(task_id).why[0].rate.step_name == first.step_name


def test_a_chain_leads_through_a_key_and_children_to_a_rate(site):
    site.spawn("fetch_all", ["acme"] * 3)
    last = site.spawn("fetch_all", [])
    site.work()
    assert site.why(last).startswith(
        "fetch_all waits for limit key all, held by fetch_all, which waits for its child fetch, "
        "which waits for rate limit crm:acme (1 per 1m), with 1 other; "
    )


def test_a_turn_after_the_deadline_is_a_warning(site):
    tasks = [site.spawn("fetch", "acme", deadline=100) for _ in range(4)]
    site.spawn("fetch", "acme")
    site.work()
    [problem] = site.problems()
    assert (problem.kind, problem.severity, problem.tasks) == ("rate_deadline", "warning", 2)
    assert (
        plain(problem.text) == "2 tasks will miss their deadline, waiting for rate limit crm:acme (1 per 1m)"
    )
    assert problem.task_id in tasks[2:]
    assert site.why(tasks[3]).endswith(", but its deadline is in 1m 40s")
    assert [bool(advice(site.page(each).why[-1])) for each in tasks[1:]] == [False, True, True]
    for seconds in (70, 31):
        site.clock.advance(seconds)
        site.work()
    assert [site.page(each).task.state for each in tasks] == ["completed", "completed", "failed", "failed"]
    assert [problem.kind for problem in site.problems()] == ["failed"]


@pytest.mark.parametrize("stored", ["no JSON", "[1]", '{"count": "x", "per": NaN, "cost": []}', None])
def test_a_damaged_rate_is_shown_by_its_key(site, path, stored):
    _, second = site.spawn("fetch", "acme"), site.spawn("fetch", "acme")
    site.work()
    rows(path, "UPDATE waits SET rate = ?", stored)
    assert site.why(second).startswith("fetch waits for rate limit crm:acme; its reserved time is in ")
    site.engine.cancel_task(second)


def test_a_debounced_task_says_what_it_stands_for_and_when_it_starts(site):
    task_id = site.spawn("build", "docs")
    site.clock.advance(25)
    site.spawn("build", "docs")
    assert site.why(task_id) == (
        "build is debounced: it combines 2 spawns of site:docs, and starts in 30s; "
        "further spawns can delay it, but it starts in 45s at the latest"
    )
    site.clock.advance(25)
    site.spawn("build", "docs")
    assert site.why(task_id).endswith("3 spawns of site:docs, and starts in 20s, even if it is spawned again")
    assert site.problems() == []
    site.engine.wake_task(task_id)
    assert site.page(task_id).why[0].cause == "ready"
    site.work()
    assert "debounced 3 spawns" in site.shown(task_id)
    assert site.page(task_id).task.debounce.key is None


def test_metadata_is_shown_without_secrets_and_can_be_searched(site):
    first = site.spawn("fetch", "a", meta={"tenant": "Müller & Co", "api_key": "hunter2"})
    second = site.spawn("fetch", "b", meta={"tenant": "Müller", "app.user": "\x1b[31m"})
    third = site.spawn("fetch", "meta:c")
    assert json.loads(site.page(first).meta) == {"tenant": "Müller & Co", "api_key": MARK}
    assert "Müller & Co" in site.shown(first)
    assert "\x1b" not in site.shown(second)
    assert site.page(third).meta is None
    assert site.found('meta:"tenant=Müller & Co"') == [first]
    assert site.found("meta:tenant=Müller") == site.found("meta:app.user=*") == [second]
    assert site.found("meta:tenant=Mü*") == [first, second]
    assert site.found("-meta:tenant=*") == site.found("meta:c") == [third]


def test_a_notice_names_the_task_that_it_is_about(site, path):
    failed = site.spawn("broken", meta={"tenant": "Müller"})
    site.work()
    [notice] = site.found(f"meta:dura.notice_of={failed} meta:tenant=Müller")
    assert f"notification of broken {failed[-8:]} (failed)" in site.shown(notice)
    assert re.search(r"↑ notification of broken .*no route", site.shown(notice))
    rows(path, "UPDATE tasks SET notice_of = ? WHERE task_id = ?", "0123abcd", notice)
    assert "notification of 0123abcd (removed)" in site.shown(notice)


def test_the_commands_print_all_of_it(path, capsys):
    def printed(*arguments):
        assert dura([arguments[0], str(path), *arguments[1:]]) == 0
        return capsys.readouterr().out

    # The commands read the machine's clock, which must not overtake the waits.
    clock = ManualClock()
    clock.moment = system_clock() + timedelta(days=1)
    with closing(DurableEngine(path, clock=clock)) as engine, closing(Site(engine, path, clock)) as site:
        site.spawn("fetch", "acme")
        limited = site.spawn("fetch", "acme", meta={"user": "[bold]ann", "token": "hunter2"})
        debounced = site.spawn("build", "docs")
        site.work()
    [reason] = json.loads(printed("why", limited, "--json"))["why"]
    assert (reason["cause"], reason["subject"]) == ("rate", "crm:acme")
    assert reason["rate"] == {
        "key": "crm:acme", "count": 1, "per_seconds": 60.0, "cost": 1, "step_name": None, "turn_at": reason["until"],
        "missed_deadline": None, "waiting": 1, "waiting_capped": False,
    }  # fmt: skip
    assert "→ wake the task to start it now" in printed("why", debounced)
    assert re.search(
        r"◷ debounce .*1 spawn of site:docs\n.*‖ rate .*crm:acme \(1 per 1m\)", printed("sleeping")
    )
    assert json.loads(printed("task", limited, "--json"))["meta"] == {"user": "[bold]ann", "token": MARK}
    text = printed("task", limited)
    assert '"[bold]ann"' in text.partition("Metadata")[2]
    assert "hunter2" not in text
    assert "hunter2" in printed("task", limited, "--reveal")
