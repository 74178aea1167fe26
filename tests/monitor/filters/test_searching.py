"""Finding tasks: by text in any case, by pasted ids, by their end, and by whether their failure was acknowledged."""

import json
import random
import uuid
from collections.abc import Iterator
from typing import Any
from unicodedata import normalize

import pytest

from dura import DurableEngine
from dura.base.text.case_folding import contains
from dura.cli.command import CommandFailed
from dura.cli.open_and_print import find_task
from dura.filters import parse
from dura.filters.formatter import quoted
from dura.monitor import Monitor
from dura.monitor.format import task_labels
from dura.records import AuditQuery, TaskQuery, TaskRow, Want
from dura.redaction import Redaction
from monitor.lists.monitored import park
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.stores import Address, plain

pytestmark = pytest.mark.server


@pytest.fixture
def monitor(path: Address, clock: ManualClock, engine: DurableEngine) -> Iterator[Monitor]:
    with Monitor(path, clock=clock, redaction=Redaction()) as monitor:
        yield monitor


def found(monitor: Monitor, line: str, *, text: str | None = None, **query: Any) -> list[TaskRow]:
    """The tasks of all pages."""
    tasks: list[TaskRow] = []
    after = None
    while True:
        page = monitor.snapshot(
            Want(tasks=TaskQuery(where=parse(line), text=text, after=after, **query))
        ).tasks
        assert page is not None
        tasks += page.tasks
        if (after := page.next_page) is None:
            return tasks


def names(monitor: Monitor, line: str, **query: Any) -> str:
    return " ".join(task.name for task in found(monitor, line, **query))


def actors_like(monitor: Monitor, part: str) -> set[str]:
    query = AuditQuery(where=parse(f"actor:{quoted(part)}", ["actor"]), limit=200)
    page = monitor.snapshot(Want(audit_query=query)).audit_page
    assert page is not None
    return {entry.actor for entry in page.entries}


def change(path: Address, statement: str, *values: str) -> None:
    with plain(path) as connection:
        connection.execute(statement, values)


# --- letters ----------------------------------------------------------------------------------------------------------

SAME = (
    ("Özdemir", "özdemir", "ÖZDEMİR", "O\u0308ZDEMIR"),
    ("οδός", "ΟΔΟΣ", "οδοσ", "οδο\u0301ς"),
    ("Straße", "STRASSE", "STRAẞE"),
    ("İzmir", "izmir", "i\u0307zmir", "IZMIR"),
    ("Diyarbakır", "DIYARBAKIR"),  # noqa: RUF001
    ("Жуковский", "ЖУКОВСКИЙ", "жуковскии\u0306"),
    ("서울", normalize("NFD", "서울")),
    ("\U00010400\U00010401", "\U00010428\U00010429"),
    ('É "1.5%_\\"', 'é "1.5%_\\"'),
)


def test_every_spelling_finds_every_other_in_names_keys_and_parameters(
    engine: DurableEngine, path: Address, monitor: Monitor
) -> None:
    for group, spellings in enumerate(SAME):
        for word in spellings:
            queue = f"q{group}"
            engine.spawn_task(name=word, params=None, queue=queue)
            engine.spawn_task(name="job", params=None, queue=queue, idempotency_key=f"to {word}")
            engine.spawn_task(name="job", params={"to": word}, queue=queue)
            old = engine.spawn_task(name="job", params=None, queue=queue)
            change(path, "UPDATE tasks SET params = ? WHERE task_id = ?", json.dumps([word]), old.task_id)
    for group, spellings in enumerate(SAME):
        for word in spellings:
            assert [task.queue for task in found(monitor, "", text=word)] == [f"q{group}"] * 4 * len(
                spellings
            )
            assert len(found(monitor, "", text=f"TO {word}")) == len(spellings)
    assert found(monitor, "Üzdemir") == found(monitor, "É.*") == []


def test_the_store_finds_what_python_does(engine: DurableEngine, monitor: Monitor) -> None:
    """The quick tests that come before the regular expression rule out no match."""
    rng = random.Random(28)

    def word(length: int) -> str:
        return "".join(rng.choices("sSßiİıoöÖ\u0308жЖσς漢%_\\.[\n", k=length))  # noqa: RUF001

    actors = {f"{word(4)}." for _ in range(150)}
    for actor in actors:
        engine.spawn_many([{"name": "job", "params": None}], actor=actor)
    for _ in range(60):
        part = rng.choice([word(1), word(2), word(3), f"*{word(1)}*{word(1)}.", f"{word(1)}*"])
        assert actors_like(monitor, part) == {
            actor for actor in actors if contains(actor, part, wildcard=True)
        }, part


def test_the_longest_searches_are_answered(engine: DurableEngine, monitor: Monitor) -> None:
    engine.spawn_many([{"name": "job", "params": ["ЖöΣß" * 250]}], actor="ö" * 200)
    assert names(monitor, "", text="жÖςẞ" * 250) == "job"
    assert actors_like(monitor, "*Ö" * 40 + "*üö") == set()
    assert not contains("ö" * 5000, "*Ö" * 40 + "*ü", wildcard=True)


def test_errors_events_state_and_audit_are_searched_in_any_case(
    engine: DurableEngine, monitor: Monitor
) -> None:
    task = started(engine, max_attempts=1)
    engine.fail_run(run_id=task.run_id, reason={"message": "Ошибка"})
    engine.requeue_task(task.task_id, actor="Émile")
    engine.cancel_task(task.task_id)
    waits = started(engine, name="waits")
    park(engine, waits, "Öl", step="s")
    engine.emit_event(event_name="Übung", payload=None)
    engine.set_state(namespace="n", key="Ärger", value=1)
    assert (names(monitor, "error:ОШИБКА"), names(monitor, "event:Öl")) == ("job", "waits")
    seen = monitor.snapshot(Want(events=5, events_like="übung", namespace="n", state_like="äRGER"))
    assert (len(seen.events), len(seen.state)) == (1, 1)
    assert len(monitor.snapshot(Want(approvals=5, events_like="öl")).approvals) == 1
    asked = AuditQuery(actor="E\u0301MILE", target=str(uuid.UUID(task.task_id)))
    page = monitor.snapshot(Want(audit_query=asked)).audit_page
    assert page is not None
    assert len(page.entries) == 1


def test_the_jump_finds_keys_and_names_in_any_case(engine: DurableEngine, monitor: Monitor) -> None:
    engine.spawn_task(name="Überweisung", params=None)
    engine.spawn_task(name="job", params=None, idempotency_key="ÜBER-3")
    assert [task.name for task in monitor.snapshot(Want(find="über")).found] == ["job", "Überweisung"]
    assert monitor.find_tasks("über") == ()


# --- ids --------------------------------------------------------------------------------------------------------------


def pasted(identifier: str) -> list[str]:
    dashed = str(uuid.UUID(identifier))
    return [
        identifier.upper(), dashed, f" {identifier} ", f"{identifier}\r\n", f"'{identifier}'", f'"{dashed}",',
        f"{{{dashed.upper()}}}", f"\ufeff“{identifier}”", f"{identifier[:20]}\n{identifier[20:]}",
    ]  # fmt: skip


def test_pasted_ids_are_found_wherever_an_id_is_taken(
    engine: DurableEngine, path: Address, monitor: Monitor
) -> None:
    task, child = started(engine, name="parent"), engine.spawn_task(name="child", params=None)
    change(
        path,
        "UPDATE tasks SET parent_id = ?, parent_step = 's' WHERE task_id = ?",
        task.task_id,
        child.task_id,
    )
    for text in (*pasted(task.task_id), f"`{task.task_id[-8:].upper()}`"):
        assert find_task(monitor, text).task.name == "parent"
        assert [row.name for row in monitor.snapshot(Want(find=text)).found] == ["parent"]
        assert names(monitor, f"id:{quoted(text)}") == names(monitor, "", text=text) == "parent"
        assert names(monitor, f"parent:{quoted(text)}") == "child"
    for text in pasted(task.run_id):
        assert find_task(monitor, text).run_id == task.run_id
    named = find_task(monitor, f"'{task.run_id.upper()}@1'\n")
    assert (named.run_id, named.claim_token) == (task.run_id, 1)
    assert names(monitor, f"id: {task.task_id}\n") == "parent"
    assert names(monitor, f"id:{task.task_id} state:failed") == ""


def test_signs_around_an_id_do_not_count_for_its_least_length(
    engine: DurableEngine, monitor: Monitor
) -> None:
    task = engine.spawn_task(name="job", params=None)
    with pytest.raises(CommandFailed, match="too short"):
        find_task(monitor, f"'{task.task_id[-2:]}' ")


# --- ends -------------------------------------------------------------------------------------------------------------


def test_tasks_are_found_by_their_end_the_last_first(
    engine: DurableEngine, clock: ManualClock, monitor: Monitor
) -> None:
    runs = [started(engine, name=name, max_attempts=1) for name in "dcbae"]
    ends = []
    for place, run in enumerate(reversed(runs[:4])):
        ends.append(clock())
        if place % 3 == 0:
            engine.complete_run(run_id=run.run_id)
        elif place % 3 == 1:
            engine.fail_run(run_id=run.run_id, reason={})
        else:
            engine.cancel_task(run.task_id)
        clock.advance(5)
    for line, expected in (
        ("ended<1h", "d c b a"), ("ended<=10s", "d c"), ("ended<10s", "d"), ("ended>5s ended<20s", "c b"),
        ("ended>=15s state:completed", "a"), ("ended<1h -state:completed", "c b"), ("ended>2d", ""),
        (f"ended>={ends[2]:%Y-%m-%d %H:%M:%S}", "d c"), (f"ended<{ends[2].isoformat()}", "b a"),
    ):  # fmt: skip
        assert names(monitor, line, limit=1) == names(monitor, line, sort="due") == expected, line
        assert (
            names(monitor, line, sort="oldest", limit=1)
            == names(monitor, line, sort="name")
            == expected[::-1]
        )
        assert monitor.snapshot(Want(matching=parse(line))).matching == len(expected.split())
    assert names(monitor, "-ended<12s", sort="name") == "a b e"


def test_an_acknowledgement_holds_until_the_task_fails_again(engine: DurableEngine, monitor: Monitor) -> None:
    for name in ("seen", "unseen"):
        engine.fail_run(run_id=started(engine, name=name, max_attempts=1).run_id, reason={})
    seen = found(monitor, "name:seen")[0]
    engine.acknowledge_task(seen.task_id)
    engine.cancel_task(engine.spawn_task(name="other", params=None).task_id)
    assert {task.name for task in found(monitor, "") if task.acknowledged} == {"seen"}
    assert (names(monitor, "acknowledged:yes"), names(monitor, "acknowledged:no")) == ("seen", "unseen")
    assert names(monitor, "-acknowledged:yes") == "other unseen"
    engine.requeue_task(seen.task_id)
    engine.fail_run(run_id=claim(engine).run_id, reason={}, retryable=False)
    assert names(monitor, "acknowledged:yes") == ""


# --- parameters -------------------------------------------------------------------------------------------------------


def test_rows_have_short_parameters_that_follow_a_huge_one_and_no_secret(
    engine: DurableEngine, monitor: Monitor
) -> None:
    engine.spawn_task(name="job", params={"api_key": "s3cret" * 50_000, "row": 17, "password": "s3cret"})
    [task] = found(monitor, "")
    assert task.params == '{"row": 17, "password": "[hidden]", "api_key": "[hidden]…'


def test_long_parameters_for_which_a_snapshot_has_no_time_come_with_the_next_ones(
    engine: DurableEngine, monitor: Monitor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_labels, "_SECONDS_FOR_LONG", -1)
    engine.spawn_many([{"name": "job", "params": ["x" * 5000]}] * 3)
    lengths = [[len(task.params or "") for task in found(monitor, "")] for _ in range(3)]
    assert lengths == [[2001, 0, 0], [2001, 2001, 0], [2001, 2001, 2001]]


def test_a_search_through_hundreds_of_tasks_finds_only_the_matches(engine, monitor):
    engine.spawn_many([{"name": "mail", "params": None}] * 300)
    wanted = engine.spawn_task(name="invoice", params=None).task_id
    assert [task.task_id for task in found(monitor, "name:invoice")] == [wanted]
