"""`dura replay`: its options, its output and its exit codes."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from cli.program.shop import Command
from dura import Context, Dura, DurableEngine
from support.processes import forked
from support.processes.shells import split
from support.processes.waiting import OWN_CONSOLE, press_ctrl_c, wait_until
from support.stores.stores import Address, dump, files_beside

SECRET = "hunter2-opens-all"

PROGRAM = """\
import atexit, os, pathlib, threading, time
from dura import Context, Dura

app = Dura({store!r})
{at_import}

def effect():
    pathlib.Path("effect").touch()

@app.task
def order(ctx: Context, password: str):
    {before}
    ctx.step({step!r}, effect)
    ctx.wait_for_event("paid")
"""


@dataclass
class Deploy:
    """Three orders that wait after their step `charge`, and the module `orders` in the working folder."""

    store: Address
    ids: list[str]

    def write(self, *, step: str = "charge", before: str = "", at_import: str = "", store: str = "") -> None:
        sys.modules.pop("orders", None)
        code = PROGRAM.format(store=store or str(self.store), step=step, before=before, at_import=at_import)
        Path("orders.py").write_text(code)


@pytest.fixture
def deploy(ready_store: Address, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Deploy]:
    app = Dura(ready_store)

    @app.task
    def order(ctx: Context, password: str) -> None:
        ctx.step("charge", lambda: None)
        ctx.wait_for_event("paid")

    with closing(DurableEngine(ready_store, synchronous="NORMAL")) as engine:
        app.use(engine)
        deploy = Deploy(ready_store, [order.spawn(SECRET).task_id for _ in range(3)])
        with app.workers(1):
            wait_until(lambda: engine.task_counts_by_state() == {"sleeping": 3})
    (tmp_path / "code").mkdir()
    monkeypatch.chdir(tmp_path / "code")
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    deploy.write()
    before = dump(ready_store)
    yield deploy
    sys.modules.pop("orders", None)
    assert dump(ready_store) == before
    assert not Path("effect").exists()


def program(*words: str) -> subprocess.Popen[str]:
    line = [sys.executable, "-m", "dura", "replay", "orders", *words]
    return forked.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **OWN_CONSOLE)


def test_unchanged_code_is_safe(dura: Command, deploy: Deploy) -> None:
    done = dura("replay", "orders:app")
    assert (done.code, done.err) == (0, "")
    assert done.out.splitlines() == [
        "Safe: 3 tasks replayed, and none would repeat an effect or get stuck.",
        "Each task's code was checked only as far as the task has run, and no step was called.",
    ]
    assert files_beside(deploy.store) in ([], ["code"])


def test_a_renamed_step_is_reported_with_its_line_and_a_command_that_works(
    dura: Command, deploy: Deploy
) -> None:
    deploy.write(step="pay", store="missing.db")
    done = dura("replay", "orders.py", "--store", deploy.store)
    assert done.code == 1
    message, advice, example, source, _, verdict, _, command = done.out.splitlines()
    assert message.startswith("UNSAFE  3 tasks of `order`")
    assert 'was="charge"' in advice
    assert example.endswith(", at orders.py:13")
    assert source == "    ctx.step('pay', effect)"
    assert verdict == "Unsafe: 3 of 3 tasks would go wrong."
    name, *words, last = split(command)
    assert (name, last) == ("dura", "--pdb")
    assert "Unsafe: 1 of 1 task would" in dura(*words).out
    assert not Path("missing.db").exists()


def test_an_allowed_call_is_reported_and_safe(dura: Command, deploy: Deploy) -> None:
    deploy.write(before="ctx.sleep('check stock', 1)")
    assert dura("replay", "orders", "--allow", "other").code == 1
    done = dura("replay", "orders", "--allow", "other", "--allow", "check *", "--json")
    assert (done.code, done.json["is_safe"], done.json["replayed"]) == (0, True, 3)
    [finding] = done.json["findings"]
    assert (finding["judgement"], finding["step"], finding["count"]) == ("allowed", "check stock", 3)
    assert finding["example"] in deploy.ids


def test_a_filter_or_a_part_of_an_id_chooses_tasks(dura: Command, deploy: Deploy) -> None:
    for option in (f"--filter=id:{deploy.ids[1]}", f"--task={deploy.ids[1][-8:]}"):
        deploy.write(step="pay")
        found = dura("replay", "orders", option, "--json").json
        assert (found["replayed"], found["findings"][0]["example"]) == (1, deploy.ids[1])
    done = dura("replay", "orders", "--filter", "name:refund")
    assert (done.code, done.err) == (0, "note: no task matches the filter\n")
    done = dura("replay", "orders", "--task", "no such id")
    assert (done.code, done.out) == (1, "")
    assert "has no task with" in done.err


def test_secrets_are_hidden_unless_they_are_asked_for(dura: Command, deploy: Deploy) -> None:
    deploy.write(before="raise ValueError(f'cannot log in with password={password}')")
    for words in ([], ["--json"], ["--task", deploy.ids[0]]):
        done = dura("replay", "orders", *words)
        assert (done.code, "cannot log in" in done.out, SECRET in done.out + done.err) == (1, True, False)
    assert SECRET in dura("replay", "orders", "--reveal").out


def test_what_functions_print_is_only_shown_for_one_task(dura: Command, deploy: Deploy) -> None:
    deploy.write(before="print('chatter')")
    done = dura("replay", "orders", "--json")
    assert (done.json["is_safe"], done.err) == (True, "")
    done = dura("replay", "orders", "--json", "--task", deploy.ids[0])
    assert (done.json["is_safe"], done.err) == (True, "chatter\n")
    assert dura("replay", "orders", "--task", deploy.ids[0]).out.startswith("chatter\nSafe: ")


@pytest.mark.parametrize("at_import", ["app.engine", "import dura; app.use(dura.DurableEngine(app.path))"])
def test_a_missing_store_is_an_error_and_the_import_does_not_create_it(
    dura: Command, deploy: Deploy, at_import: str
) -> None:
    deploy.write(store="missing.db", at_import=at_import)
    done = dura("replay", "orders")
    assert (done.code, done.out) == (3, "")
    assert os.listdir() == ["orders.py"]


def test_a_module_that_writes_when_it_is_imported_is_refused(dura: Command, deploy: Deploy) -> None:
    deploy.write(at_import="app.emit('paid')")
    done = dura("replay", "orders")
    assert (done.code, done.out) == (2, "")
    assert "orders.py:5 writes to a store while the module is imported" in done.err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("orders --pdb", "--task ID"),
        ("orders --task 1234 --filter name:order", "--filter cannot be used with --task"),
        ("orders --task 1234 --pdb --json", "--json cannot be used with --pdb"),
        ("orders --store=", "--store is empty"),
        ("orders --timeout 0", "longer than 0"),
        ("orders --filter status:failed", "state"),
        ("no_such_orders", "there is no module"),
    ],
)
def test_a_wrong_command_line_says_what_is_wrong(
    dura: Command, monkeypatch: pytest.MonkeyPatch, words: str, message: str
) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    done = dura("replay", *words.split())
    assert (done.code, done.out) == (2, "")
    assert message in done.err


@pytest.mark.sqlite
def test_threads_and_processes_of_a_function_neither_write_nor_spoil_the_result(deploy: Deploy) -> None:
    meddling = """
def meddle():
    while True:
        os.write(1, b"noise")
        try:
            app.emit("paid")
        except BaseException:
            time.sleep(0.001)

atexit.register(lambda: app.emit("paid"))
"""
    deploy.write(
        at_import=meddling,
        before="os.system('echo noise'); threading.Thread(target=meddle, daemon=False).start()",
    )
    with program("--json") as process:
        out, _ = process.communicate(timeout=100)
    assert (process.returncode, "noise" in out, '"replayed": 3' in out) == (0, False, True)


@pytest.mark.sqlite
def test_a_function_that_hangs_is_undecided_and_the_command_ends(deploy: Deploy) -> None:
    deploy.write(before="time.sleep(3600)")
    with program("--timeout", "0.05") as process:
        out, _ = process.communicate(timeout=100)
    assert process.returncode == 1
    assert "Undecided: 3 of 3 tasks" in out


@pytest.mark.sqlite
@pytest.mark.parametrize("one_task", [False, True])
def test_ctrl_c_ends_it_while_a_function_hangs(deploy: Deploy, one_task: bool) -> None:
    deploy.write(before="pathlib.Path('hangs').touch(); [time.sleep(0.05) for _ in range(99999)]")
    with program(f"--task={deploy.ids[0]}" if one_task else "--timeout=1h") as process:
        try:
            wait_until(Path("hangs").exists)
            press_ctrl_c(process.pid)
            assert process.communicate(timeout=100) == ("", "dura: interrupted\n")
        finally:
            process.kill()
    assert process.returncode == 130


@pytest.mark.sqlite
def test_an_unsafe_deploy_gives_1_also_if_nobody_reads_the_result(
    deploy: Deploy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    deploy.write(step="pay")
    for words in ([], ["--task", deploy.ids[0]]):
        with program(*words) as process:
            assert process.stdout is not None
            process.stdout.close()
            assert process.wait(100) == 1


@pytest.mark.sqlite
def test_it_ends_without_a_traceback_if_the_application_keeps_its_modules(deploy: Deploy) -> None:
    deploy.write(at_import="import sys; sys.kept = list(sys.modules.values())")
    with program() as process:
        _, err = process.communicate(timeout=100)
    assert (process.returncode, err) == (0, "")
