"""`dura dev` in a real terminal, with a scripted editor."""

import os
import signal
import sys
from contextlib import closing, contextmanager

import pytest

from cli.dev.project import Project
from dura.base.system.processes.processes import local_presence
from support.processes.waiting import wait_until
from tui.support.tmux import FOUND, Tmux

pytestmark = [
    pytest.mark.slow,
    pytest.mark.posix(reason="it needs tmux"),
    pytest.mark.skipif(FOUND is None, reason="tmux is not installed: no real terminal to drive"),
]

EDITOR = """#!/bin/sh
sed "${1#+}$(cat edit)" "$2" > draft && mv draft "$2"
"""
"""Applies the sed command in the file `edit` to the line at which it is opened."""


@pytest.fixture
def project(tmp_path, engine):
    (folder := tmp_path / "project").mkdir()
    (folder / "editor").write_text(EDITOR)
    with closing(Project(folder, engine.database.address)) as project:
        yield project


@contextmanager
def dura_dev(project, size):
    settings = (
        f"SHOP_STORE={project.engine.database.address}",
        "VISUAL=sh editor",
        f"XDG_CONFIG_HOME={project.folder}",
    )
    command = ["env", *settings, sys.executable, "-m", "dura", "dev", "shop:app"]
    terminal = Tmux(["sh", "-c", 'cd "$0" && exec "$@"', project.folder, *command], size=size)
    try:
        yield terminal
    finally:
        terminal.end()


def edit(project, terminal, command):
    (project.folder / "edit").write_text(command)
    terminal.says("v edit line")
    terminal.press("v")


def test_a_developer_fixes_a_step_without_leaving_the_monitor(project):
    project.save("import time\n", "import absent\n")
    with dura_dev(project, (130, 38)) as terminal:
        terminal.says("Cannot load", "No module named 'absent'")
        edit(project, terminal, "s/absent/time/")
        terminal.says("There are no tasks yet", "backs_off", "Press o")

        project.spawn("backs_off")
        terminal.says("raise KeyError(what)", "Values", "'backs_off'", "print  between the steps")
        edit(project, terminal, "s/raise KeyError(what)/effect('fixed'/")
        terminal.says("Cannot load", "SyntaxError", "no workers")
        edit(project, terminal, "s/$/)/")
        terminal.says("✓ completed", "saved shop.py", "Your change", "effect('fixed')")
        terminal.press("q")
        wait_until(lambda: terminal.dead)
    assert project.effects(0) == {"loaded": 1, "backs_off": 2, "fixed": 1}


def test_both_debuggers_return_to_the_monitor(project):
    with dura_dev(project, (80, 24)) as terminal:
        terminal.says("There are no tasks yet")
        project.spawn("converts", row=7)
        terminal.says("stderr  no such format", r"using [hidden] \x1b[2J")
        terminal.press("d")
        terminal.says("stores nothing", "its\nreal side effects.", "(Pdb)")
        assert terminal.shown().count("`into`") == 1
        terminal.press("q", "Enter")
        terminal.says("v edit line")

        task = project.spawn("stops")
        terminal.says("Breakpoint", "total", "more values")
        terminal.press("d")
        terminal.says("Type c to let the task continue", "count()")
        terminal.press("p total + 1000", "Enter")
        terminal.says("1042")
        terminal.press("c", "Enter")
        project.reaches(task, "completed")
        terminal.until(lambda shown: "Overview" in shown and "Breakpoint" not in shown)


def test_every_view_hides_a_copied_secret_and_offers_the_editor(project):
    with dura_dev(project, (100, 30)) as terminal:
        terminal.says("There are no tasks yet")
        task = project.spawn("leaks")
        project.reaches(task, "failed")
        assert "zq777" in project.detail(task).task.error
        terminal.says("✗ failed", "Values")
        for key, words in (("6", "MESSAGE"), ("5", "'false'"), ("1", "failed: CalledProcessError")):
            terminal.press(key)
            terminal.says(words, "v edit line")
            assert "zq777" not in terminal.shown()
        terminal.says("to correct the failing line")

        edit(project, terminal, "s/$/(/")
        terminal.says("Cannot load")
        project.spawn("leaks")
        terminal.says("no worker ")
        # While the old workers stop, another problem may stand in the last row.
        terminal.until(lambda shown: "Correct the error above" in shown or terminal.press("End"))
        edit(project, terminal, "s/false\\(.*\\)($/true\\1/")
        project.reaches(task, "completed")


def test_the_page_follows_a_started_task_through_its_saves(project):
    with dura_dev(project, (100, 30)) as terminal:
        terminal.says("There are no tasks yet")
        project.spawn("backs_off")
        terminal.says("raise KeyError(what)", "'backs_off'")
        terminal.press("o")
        terminal.says("type to search", "asks_before_undo")
        terminal.press("plain_used_up")
        terminal.until(lambda shown: "asks_before_undo" not in shown)
        terminal.press("Enter")
        terminal.says("y  Start")
        terminal.press("y")
        terminal.says("'plain_used_up'", "✗ failed", "< caller")

        (project.folder / "other.py").write_text("ANSWER = 42\n")
        terminal.says("has not retried this task", "no file", "R requeues it")
        for words in (("attempt 4", "◆ saved other.py"), ("◆ saved shop.py", "retried ×2")):
            terminal.press("<")
            terminal.says("> callee")
            project.save_version()
            terminal.says(*words, "✗ failed", "raise KeyError(what)", "< caller")
        assert terminal.shown().count("◆ saved") == 1

        project.save("import time\n", "import absent\n")
        terminal.says("Cannot load")
        terminal.until(lambda shown: "\n" * 5 not in shown)


def test_the_overview_forgets_missing_workers_and_opens_the_failure_of_its_selected_task(project):
    with dura_dev(project, (80, 24)) as terminal:
        terminal.says("There are no tasks yet")
        project.save("import time\n", "import absent\n")
        terminal.says("Cannot load")
        project.spawn("slow")
        terminal.says("no worker ")
        project.save("import absent\n", "import time\n")
        terminal.says("LEASE")
        assert "no worker " not in terminal.shown()

        terminal.press("Tab")
        terminal.says("x extend")
        for gate in ("first gate", "gate"):
            (project.folder / gate).touch()
        terminal.says("raise KeyError(what)", "Values")


@pytest.mark.parametrize("end", ["killed", "terminal lost"])
def test_no_process_is_left_and_the_task_is_handed_back(project, end):
    task = project.spawn("starts_a_program")
    with dura_dev(project, (80, 24)) as terminal:
        terminal.says("watching")
        wait_until(lambda: project.effects(0)["waits for never"])
        worker = project.detail(task).attempts[0].worker_id.split(":")[1]
        pids = [terminal.pid, int(worker), int((project.folder / "program").read_text())]
        if end == "killed":
            os.kill(terminal.pid, signal.SIGKILL)
    wait_until(lambda: all(local_presence(pid) == "gone" for pid in pids))
    assert project.engine.get_task(task).state == "pending"
