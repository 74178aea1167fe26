"""The commands and workers of earlier releases on a store that has the warning `undo_left`. Needs the git history."""

import os
import subprocess
import sys
from contextlib import closing

import pytest

from dura import Dura
from dura.cli import main
from released import history
from support.left_undo import order_with_undo_left

OLD_PROGRAM = """
import sys
import dura
from dura.cli import main

store, task_id, source = sys.argv[1:]
assert dura.__file__.startswith(source)
for command, *rest in (
    ["status"], ["status", "--json"], ["check"], ["metrics"], ["tasks"], ["task", task_id],
    ["task", task_id, "--json"], ["why", task_id],
):
    assert main([command, store, *rest]) == 0, command

app = dura.Dura(store)

@app.task
def order(ctx: dura.Context) -> None:
    ctx.step("mail", print, "has worked")

order.spawn()
dura.process_task(app.engine, handlers=app.handlers(), task=app.engine.claim_task(worker_id="old"))
app.engine.close()
"""


@pytest.mark.parametrize("release", ["2.4.0", "2.9.0"])
def test_they_work_and_keep_the_warning(path, tmp_path, capsys, release):
    if problem := history.missing(release):
        pytest.skip(problem)
    history.extract(release, tmp_path, "src")
    source = str(tmp_path / "src")
    app = Dura(path)
    with closing(app.engine):
        task_id = order_with_undo_left(app)
    old = subprocess.run(
        [sys.executable, "-c", OLD_PROGRAM, str(path), task_id, source], env=os.environ | {"PYTHONPATH": source},
        capture_output=True, text=True, check=False, timeout=100,
    )  # fmt: skip
    assert (old.returncode, "has worked" in old.stdout) == (0, True), old.stdout + old.stderr
    assert "of an unknown kind" in old.stdout
    assert main(["check", str(path)]) == main(["acknowledge", str(path), task_id]) == 0
    assert "`undo_left` warning for 1 task" in capsys.readouterr().err
