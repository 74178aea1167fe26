"""The advice that a beginner gets from the commands works when it is followed."""

import re
import runpy
import sys
from contextlib import closing
from pathlib import Path

import pytest

from dura import Dura
from support.processes.shells import split
from support.processes.waiting import wait_until

PROGRAM = """\
from dura import Context, Dura, Step

app = Dura({store!r})

@app.task
def order(ctx: Context):
    ctx.step("charge", int)
    return ctx.ask("ship", "Ship it?")

@app.task
def basket(ctx: Context):
    return order.spawn().result()

@app.task
def chat(ctx: Context):
    return ctx.receive("next", topic="orders")
"""


@pytest.fixture
def code(ready_store, tmp_path, monkeypatch):
    """The variables of shop.py, which is in the working folder."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.delitem(sys.modules, "shop", raising=False)
    Path("shop.py").write_text(PROGRAM.format(store=str(ready_store)))
    variables = runpy.run_path("shop.py")
    with closing(variables["app"].engine):
        yield variables
    forget()


@pytest.fixture
def served(monkeypatch):
    """The modules of the applications that `dura worker` would have run until Ctrl-C."""
    modules = []
    monkeypatch.setattr(Dura, "run", lambda app, *_, **__: modules.append(app.module))
    monkeypatch.setattr("dura.cli.commands.worker.log_to_stderr", lambda: None)
    return modules


def forget():
    if module := sys.modules.pop("shop", None):
        module.app.engine.close()


def edit(old, new):
    forget()
    Path("shop.py").write_text(Path("shop.py").read_text().replace(old, new))


def work_until(code, **counts):
    with code["app"].workers(1):
        wait_until(lambda: code["app"].engine.task_counts_by_state() == counts)


@pytest.mark.parametrize(("name", "tasks"), [("order", 1), ("basket", 2)])
def test_why_gives_the_command_that_answers_the_task_that_asks(dura, code, ready_store, name, tasks):
    handle = code[name].spawn()
    work_until(code, sleeping=tasks)
    _, *words, last = split(dura("why", ready_store, handle.task_id).out.split("`")[1])
    assert last == "ANSWER"
    assert "yes or no" in dura(*words).out
    assert dura(*words, "yes").code == 0
    work_until(code, completed=tasks)
    assert handle.result() is True


def test_why_says_how_to_write_a_short_key(dura, code, ready_store):
    handle = code["order"].options(key="o1").spawn()
    refused = dura("why", ready_store, "o1")
    assert refused.code == 2
    advised = refused.err.split("'")[-2]
    assert dura("why", ready_store, advised, "--json").json["task_id"] == handle.task_id
    for other in ("o2", ""):
        assert "at least 4 characters" in dura("why", ready_store, other).err


def test_why_points_to_the_topic_if_a_message_is_unread(dura, code, ready_store):
    handle = code["chat"].spawn()
    handle.send("hello", topic="order")
    work_until(code, sleeping=1)
    advice = dura("why", ready_store, handle.task_id, "--json").json["advice"]
    assert advice.startswith("check the sender's topic")
    handle.send("hello", topic=advice.split("'")[-2])
    work_until(code, completed=1)


@pytest.mark.parametrize(
    ("renamed", "mended"), [('"pay"', 'Step("pay", {})'), ('Step("pay", attempts=2)', '"pay", {}')]
)
def test_replay_spells_out_the_code_for_a_renamed_step(dura, code, renamed, mended):
    code["order"].spawn()
    work_until(code, sleeping=1)
    edit('"charge"', renamed)
    unsafe = dura("replay", "shop:app")
    assert unsafe.code == 1
    edit('"pay"', mended.format(re.search(r"its old name, which is `(was=.+?)`", unsafe.out)[1]))
    assert dura("replay", "shop:app").out.startswith("Safe: 1 task")


@pytest.mark.parametrize("command", ["replay", "worker"])
@pytest.mark.parametrize("given", ["shop.db", "./shop.db", "{store}", "shop.app"])
def test_a_store_or_a_dotted_name_leads_to_the_application(dura, code, served, ready_store, command, given):
    Path("shop.db").touch()
    refused = dura(command, given.format(store=ready_store))
    assert refused.code == 2
    assert ("with a colon" if given == "shop.app" else "not a store") in refused.err
    assert dura(command, re.search(r"\w+:app", refused.err)[0]).code == 0
    assert served == ["shop"] * (command == "worker")


def test_a_file_with_the_name_of_the_module_does_not_hide_it(dura, code):
    Path("shop").touch()
    assert dura("replay", "shop").code == 0


def test_help_begins_with_commands_that_work(dura, code, served, ready_store):
    meant = {"shop.db": ready_store, "ID": code["order"].spawn().task_id}
    _, _, first_steps, first_group, *_ = dura("--help").out.split("\n\n")
    *lines, monitor = (line.split("  ")[1].split() for line in first_steps.splitlines()[1:])
    for _, *words in lines:
        assert dura(*(meant.get(word, word) for word in words)).code == 0
    assert served == ["shop"]
    assert monitor == ["dura-tui", "shop.db"]
    assert first_group.startswith("run tasks:\n  worker ")


@pytest.mark.parametrize(
    ("line", "exit_code", "advice"),
    [
        ("worker shop:app --concurrency 1", 0, "pass --workers 1"),
        ("worker shop:app --queue mail,reports", 0, "--queue mail --queue reports"),
        ("worker -A shop", 2, "unrecognized arguments: -A"),
    ],
)
def test_flags_of_celery_get_what_to_write(dura, code, served, line, exit_code, advice):
    done = dura(*line.split())
    assert (done.code, advice in done.err) == (exit_code, True)


def test_a_module_that_exits_does_not_pass_the_gate(dura, code):
    Path("shop.py").write_text("import sys; sys.exit()")
    done = dura("replay", "shop:app")
    assert (done.code, "exited while it was being imported" in done.err) == (2, True)


def test_an_unknown_task_leads_to_its_import(dura, code, caplog):
    app = code["app"]
    task_id = app.engine.spawn_task(name="mail", params={}).task_id
    with app.workers(1):
        wait_until(lambda: "import the module" in caplog.text)
        wait_until(lambda: "import" in dura("why", app.engine.database.address, task_id).out.split())
