"""`dura spawn`, `rerun`, `acknowledge` and `stack`."""

import json
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cli.program.shop import Command
from dura import Context, Dura, DurableEngine, InvalidValue
from dura.actions.parameters import with_secrets
from dura.monitor import Monitor
from dura.records import Want
from dura.redaction import MARK, Redaction
from support.stores.audit import audit_entries
from support.stores.claims import claim
from support.stores.registered import registered
from support.stores.stores import Address, rows

pytestmark = [pytest.mark.core, pytest.mark.server]


@pytest.fixture
def app(ready_store: Address) -> Iterator[Dura]:
    with registered(ready_store) as app:
        yield app


def params(path: Address) -> list[Any]:
    return [json.loads(row[0]) for row in rows(path, "SELECT params FROM tasks ORDER BY rowid")]


def test_a_spawned_task_is_stored_as_the_application_would_store_it(
    dura: Command, app: Dura, path: Address
) -> None:
    done = dura("spawn", path, "send_invoice", "order=007", "copies=0", "--key", "k", "rate=1.25", "--json")
    [task] = done.json["tasks"]
    with app.workers():
        handle = app.tasks["send_invoice"].handle(task["task_id"])
        assert handle.result(30) == "007 0 1.25"
        app.tasks["send_invoice"].spawn("007", 0, 1.25).result(30)
    columns = "t.params, t.queue, r.priority, t.undoes, t.limit_key, t.max_reclaims, t.deadline_at IS NULL"
    ours, theirs = rows(path, f"SELECT {columns} FROM tasks t JOIN runs r ON r.run_id = t.last_attempt_run")
    assert tuple(ours) == tuple(theirs)
    again = dura("spawn", path, "send_invoice", "order=007", "rate=1.25", "copies=0", "--key", "k", "--json")
    assert (again.code, again.json["tasks"]) == (0, [task | {"created": False}])
    assert dura("audit", path).out.count("send_invoice in queue mail") == 1


def test_what_does_not_fit_the_registration_is_refused_unless_forced(
    dura: Command, app: Dura, path: Address
) -> None:
    for words, said in [
        (["send_invoce"], "Similar names: send_invoice"),
        (["send_invoice"], "order is missing"),
        (["send_invoice", "order=a", "copies=many"], "copies must be a whole number"),
        (["send_invoice", "order=a", "copy=2"], "copy is not one of the fields"),
        (["send_invoice", '{"order": "a"}'], "--params"),
        (["send_invoice", f"order={MARK}"], "enter the real value"),
        (["tidy_up", "--params", "[]"], "the parameters must be"),
    ]:
        done = dura("spawn", path, *words)
        assert (done.code, said in done.err) == (2, True), done.err
    assert params(path) == []
    assert "not checked" in dura("spawn", path, "send_invoce", "a=1", "b=x", "--force", "--delay", "1h").err
    assert params(path) == [{"a": 1, "b": "x"}]
    with Monitor(path, redaction=Redaction(hide=("copies",))) as monitor:
        form = json.loads(monitor.snapshot(Want(registered=True)).registered[0].form)
    assert form["properties"]["password"]["type"] == "string"
    assert form["properties"]["copies"] == {"type": "integer", "default": MARK}


def test_bad_lines_are_named_and_nothing_is_spawned_until_all_fit(
    dura: Command, app: Dura, path: Address, tmp_path: Path
) -> None:
    file = tmp_path / "rows.jsonl"
    command = ("spawn", path, "send_invoice", "copies=2", "--lines", file, "--key", "i:{order}")
    file.write_text('{"order": "a"}\n\n{"order": 5}\n{"order": \n{"order": "a", "rate": 1}\n')
    done = dura(*command)
    assert done.code == 2
    assert [line.split(":")[0].strip() for line in done.err.splitlines()[1:]] == [
        "line 3",
        "line 4",
        "line 5",
    ]
    file.write_text('{\n"order": "a"\n}')
    assert "Put each task on a line" in dura(*command).err
    assert params(path) == []
    file.write_text('{"order": "a\u2028"}\r\n{"order": "b"}', encoding="utf-16", newline="")
    assert dura(*command, "--json").json["created"] == 2
    file.write_text('{"order": "b"}\n{"order": "c"}\n')
    assert dura(*command, "--json").json["created"] == 1
    assert params(path) == [{"order": order, "copies": 2} for order in ("a\u2028", "b", "c")]
    assert "changed 1 of 2, skipped 1" in dura("audit", path).out


def test_whole_numbers_may_have_a_point(dura: Command, app: Dura, path: Address) -> None:
    dura("spawn", path, "send_invoice", "--params", '{"order": "a", "copies": 1200.0}')
    assert json.dumps(params(path)) == '[{"order": "a", "copies": 1200}]'


def test_a_key_of_another_task_in_the_last_line_spawns_nothing(
    dura: Command, engine: DurableEngine, path: Address, tmp_path: Path
) -> None:
    engine.spawn_task(name="other", params=None, idempotency_key="299")
    (file := tmp_path / "rows.jsonl").write_text("".join(f'{{"id": {n}}}\n' for n in range(300)))
    assert dura("spawn", path, "row", "--lines", file, "--key", "{id}").code != 0
    assert params(path) == [None]


def test_a_rerun_keeps_secrets_also_in_parameters_too_long_to_show(
    dura: Command, engine: DurableEngine, path: Address
) -> None:
    stored = {"text": "x" * 300_000, "to": "a", "login": {"user": "u", "password": "hunter2"}}
    old = engine.spawn_task(name="mail", params=stored, queue="q", priority=4, idempotency_key="k").task_id
    engine.complete_run(run_id=claim(engine).run_id)
    done = dura("rerun", path, old, "to=b", f'login={{"user": "v", "password": "{MARK}"}}', "--json")
    assert params(path) == [stored, stored | {"to": "b", "login": {"user": "v", "password": "hunter2"}}]
    assert claim(engine, queue="q").task_id == (new := done.json["tasks"][0]["task_id"])
    [entry] = map(str, audit_entries(path))
    assert (old in entry, new in entry, "hunter2" in entry + done.out) == (True, True, False)


def test_a_stored_secret_that_no_longer_fits_is_not_shown(dura: Command, app: Dura, path: Address) -> None:
    old = app.engine.spawn_task(name="send_invoice", params={"order": "a", "password": 987654}).task_id
    done = dura("rerun", path, old)
    assert (done.code, done.err.strip()) == (2, "dura: password must be text")


def test_no_item_of_a_list_gets_the_secret_of_another() -> None:
    stored = [{"user": user, "token": f"secret of {user}"} for user in "abc"]
    a, b, c = ({"user": user, "token": MARK} for user in "abc")
    assert with_secrets([c, a], stored) == [stored[2], stored[0]]
    assert with_secrets([a, b | {"user": "x"}, c], stored)[1] == {"user": "x", "token": "secret of b"}
    for edited, original in [
        ([b | {"user": "x"}, c], stored),
        ({"tokens": [MARK]}, {"tokens": ["one", "two"]}),
        ({"note": MARK}, {"password": "one"}),
        ({"url": f"postgresql://u:{MARK}@new/db"}, {"url": "postgresql://u:one@old/db"}),
    ]:
        with pytest.raises(InvalidValue, match="cannot tell which hidden value"):
            with_secrets(edited, original)


def test_an_acknowledgement_covers_one_failure(dura: Command, engine: DurableEngine, path: Address) -> None:
    ids = [engine.spawn_task(name=name, params=None).task_id for name in "aab"]
    assert "not failed" in dura("acknowledge", path, ids[0]).err

    def fail_all() -> None:
        while task := engine.claim_task(worker_id="w"):
            engine.fail_run(run_id=task.run_id, reason={}, retryable=False)

    def acknowledged(*words: str) -> set[str]:
        return {
            each["task_id"]
            for each in dura("acknowledge", path, *words, "--json").json["outcomes"]
            if each["done"]
        }

    fail_all()
    assert dura("acknowledge", path).code == 2
    assert acknowledged("--filter", "name:a") == set(ids[:2])
    assert acknowledged(ids[0]) == set()
    engine.requeue_task(ids[0])
    fail_all()
    assert acknowledged("--all") == {ids[0], ids[2]}
    assert dura("acknowledge", path, "--all").code == 1


def test_the_stack_of_a_running_task_has_its_line(dura: Command, app: Dura, path: Address) -> None:
    began, release = threading.Event(), threading.Event()

    def call_the_bank() -> None:
        began.set()
        release.wait(60)

    @app.task
    def pay(ctx: Context) -> None:
        ctx.step("charge", call_the_bank)

    with app.workers():
        task_id = pay.spawn().task_id
        try:
            assert began.wait(30)
            done = dura("stack", path, task_id, "--wait", "30s")
        finally:
            release.set()
    assert "in step charge" in done.out
    assert "release.wait(60)" in done.out


def test_the_command_says_why_no_stack_came(dura: Command, engine: DurableEngine, path: Address) -> None:
    task_id = engine.spawn_task(name="job", params=None).task_id
    assert "pending, not running" in dura("stack", path, task_id).err
    claim(engine)
    done = dura("stack", path, task_id, "--wait", "0")
    assert (done.code, "not part of a registered worker pool" in done.err) == (1, True)


def test_a_rerun_takes_its_options_and_keeps_a_hidden_value(dura: Command, app: Dura, path: Address) -> None:
    old = app.engine.spawn_task(name="send_invoice", params={"order": "a", "password": "s3cret"}).task_id
    changes = f'{{"order": "b", "password": "{MARK}"}}'
    assert dura("rerun", path, old, "--changes", changes, "--queue", "urgent", "--priority", "9").code == 0
    [new] = [each for each in app.find() if each.task_id != old]
    assert (new.queue, new.priority, new.params) == ("urgent", 9, {"order": "b", "password": "s3cret"})
