"""The commands and queries with which the manual of 2.13.0 operates a shop have the effects that it describes."""

import json
import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from docs.support.pages import ENVIRONMENT, session
from dura import Context, Dura, DurableEngine, GiveUp, Step
from dura.cli import main
from releases.manual.manuals import RELEASED
from support.processes.waiting import wait_until

pytestmark = pytest.mark.slow

OPERATE, BACKUPS = "docs/howto/operate.md", "docs/howto/backups.md"
HEALTH, DEPLOY = "docs/howto/health-and-metrics.md", "docs/howto/deploy.md"

LABELS = """
from dura import Context, Dura, Step

app = Dura("shop.db")

def print_label(number, country):
    raise KeyError(country)

@app.task(attempts=1)
def order(ctx: Context, number: str, country: str) -> None:
    paid = ctx.step("charge", lambda: f"ch_{number}")
    ctx.step(Step("label", attempts=1), print_label, number, country)

if __name__ == "__main__":
    with app.workers():
        placed = order.spawn("o2", "de")
        print(placed.task_id)
        placed.result()
"""


class Shop:
    """An application on `shop.db` in the current folder, and its operator."""

    def __init__(self, capsys):
        self.app, self._capsys = Dura("shop.db"), capsys
        self.effects, self.errors = [], {}

        @self.app.task
        def charge_order(
            ctx: Context, once: bool = False, asks: bool = False, iban: str = "", session: str = ""
        ):
            ctx.step("reserve", self._call, "reserve")
            if asks and not ctx.ask("review", "Ship o1?"):
                return None
            paid = ctx.step(Step("charge", once=once), self._call, "charge")
            ctx.step("invoice", self._call, "invoice")
            return paid

        self.order = charge_order

    def _call(self, name):
        if name in self.errors:
            raise self.errors.pop(name)
        self.effects.append(name)
        return name

    def work_until(self, handle, state):
        with self.app.workers():
            wait_until(lambda: handle.status() == state)
        return handle

    def failed_at(self, step):
        self.errors[step] = GiveUp("timeout at the bank")
        return self.work_until(self.order.spawn(), "failed")

    def asking(self, **arguments):
        handle = self.order.spawn(**arguments)
        with self.app.workers():
            wait_until(
                lambda: self.app.engine.open_questions(handle.task_id) and handle.status() == "sleeping"
            )
        return handle

    def run(self, line, handle=None, exit_code=0):
        """Run a command with this task in place of the page's, and return what it prints."""
        line = re.sub(r"\b(ID|[0-9a-f]{8})\b", lambda _: handle.task_id, line)
        self._capsys.readouterr()
        code, printed = main(shlex.split(line, comments=True)[1:]), self._capsys.readouterr()
        assert code == exit_code, f"{line}\n{printed.out}{printed.err}"
        return printed.out


@pytest.fixture
def shop(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    shop = Shop(capsys)
    with closing(shop.app.engine) as engine:
        yield shop
        assert engine.check() == ()


def lines(page, text):
    return RELEASED.block_with(page, text).splitlines()


def output_of(*command, **options):
    return subprocess.check_output(command, env=ENVIRONMENT, text=True, timeout=120, **options)


def test_commands_and_a_program_find_the_failed_task(shop):
    failed = shop.failed_at("charge")
    status, tasks, task = lines(OPERATE, "dura status")
    assert "charge_order" in shop.run(status)
    assert failed.task_id[-8:] in shop.run(tasks)
    assert "timeout at the bank" in shop.run(task, failed)

    listed = output_of(sys.executable, "-c", RELEASED.block_with(OPERATE, "app.find"))
    assert listed.startswith(f"{failed.task_id} charge_order ")
    assert "timeout at the bank" in listed

    text, as_json = lines("docs/reference/output.md", "--json")
    assert failed.task_id[-8:] in shop.run(text)
    assert [row["task_id"] for row in json.loads(shop.run(as_json))["tasks"]] == [failed.task_id]
    assert failed.task_id[-8:] in shop.run(lines("docs/reference/formats.md", "dura tasks")[0])


@pytest.mark.parametrize(
    ("page", "text", "line", "repeated"),
    [
        (OPERATE, "bank is back", 0, []),
        (OPERATE, "bank is back", 1, []),
        ("docs/reference/formats.md", "dura requeue", 1, []),
        (OPERATE, "--from-step charge", 0, ["charge"]),
    ],
)
def test_a_requeue_keeps_the_finished_steps_before_the_one_that_it_names(shop, page, text, line, repeated):
    failed = shop.failed_at("invoice")
    shop.run(lines(page, text)[line], failed)
    shop.work_until(failed, "completed")
    assert shop.effects == ["reserve", "charge", *repeated, "invoice"]


def test_a_rerun_starts_a_copy_that_keeps_the_earlier_steps(shop):
    original = shop.work_until(shop.order.spawn(), "completed")
    shop.run(RELEASED.block_with(OPERATE, "dura rerun"), original)
    [copy] = shop.app.find(state="pending")
    shop.work_until(shop.order.handle(copy.task_id), "completed")
    assert copy.task_id != original.task_id
    assert shop.effects == ["reserve", "charge", "invoice", "invoice"]


def test_a_step_gets_its_result_by_hand(shop):
    failed = shop.failed_at("charge")
    shop.run(RELEASED.block_with(OPERATE, "set-result"), failed)
    assert shop.work_until(failed, "completed").result() == {"id": "ch_81", "cents": 1200}
    assert shop.effects == ["reserve", "invoice"]


def test_a_step_in_doubt_gets_its_result_from_an_answer(shop):
    shop.errors["charge"] = TimeoutError()
    asking = shop.asking(once=True)
    shop.run(RELEASED.block_with("docs/howto/retries.md", "dura answer"), asking)
    assert shop.work_until(asking, "completed").result() == "ch_17"
    assert shop.effects == ["reserve", "invoice"]


def test_a_question_is_listed_explained_and_answered(shop):
    asking = shop.asking(asks=True)
    questions, answer = lines("docs/howto/approvals.md", "dura questions")
    [(why, _)] = session(RELEASED.block_with(OPERATE, "dura why"))
    assert "Ship o1?" in shop.run(questions)
    assert "Ship o1?" in shop.run(why, asking)
    shop.run(answer, asking)
    shop.work_until(asking, "completed")
    assert shop.effects == ["reserve", "charge", "invoice"]


def test_pdb_stops_at_the_failed_step_with_the_stored_results(tmp_path):
    (tmp_path / "shop.py").write_text(LABELS)
    failed = subprocess.run(
        [sys.executable, "shop.py"], cwd=tmp_path, capture_output=True, text=True, timeout=120
    )
    [(command, shown)] = session(RELEASED.block_with(OPERATE, "--pdb"))
    *_, step, typed, values = shown.splitlines()
    words = command.replace("bf0fb1dc", failed.stdout.strip()).split()
    printed = output_of(*words, cwd=tmp_path, input=f"{typed.removeprefix('(Pdb) ')}\ncontinue\n")
    assert step in printed
    assert values in printed


def test_cleanup_removes_the_tasks_of_one_person_and_then_all(shop):
    for user in "78":
        shop.work_until(shop.order.options(meta={"user": user}).spawn(), "completed")
    shop.asking(asks=True)
    dry_run, cleanup = lines(BACKUPS, "--dry-run")
    shop.run(dry_run)
    assert len(shop.app.find()) == 3
    shop.run(cleanup)
    assert [task.meta.get("user") for task in shop.app.find()] == [None, "8"]
    for line in lines(BACKUPS, "--no-undo"):
        shop.run(line)
    assert shop.app.find() == []


def test_the_health_check_exits_with_0_for_no_alarm_2_for_stuck_work_and_3_without_a_store(shop, clock):
    check = RELEASED.block_with(HEALTH, "--check")
    shop.run(check)
    clock.moment = shop.app.engine.now() - timedelta(days=1)
    with closing(DurableEngine("shop.db", clock=clock)) as yesterday:
        yesterday.spawn_task(name="charge_order", params={})
    shop.run(check, exit_code=2)
    shop.run(check.replace("shop.db", "missing.db"), exit_code=3)


def test_the_alert_rules_use_metrics_and_severities_that_exist(shop):
    rules, metrics = RELEASED.files["examples/alert_rules.yml"], shop.run("dura metrics shop.db")
    assert set(re.findall(r"dura_\w+", rules)) <= set(re.findall(r"dura_\w+", metrics))
    assert set(re.findall(r'severity="\w+"', rules)) <= set(re.findall(r'severity="\w+"', metrics))


def test_the_variables_hide_and_show_values(shop):
    placed = shop.order.spawn(iban="DE02120300", session="morning")

    def shown(exports):
        printed = output_of("sh", "-ec", f"{exports}dura task shop.db {placed.task_id}")
        return [value for value in ("DE02120300", "morning") if value in printed]

    assert shown("") == ["DE02120300"]
    assert shown(RELEASED.block_with("docs/reference/secrets.md", "export")) == ["morning"]


def test_the_monitor_takes_a_template_and_its_settings(shop, tmp_path, monkeypatch):
    shop.run(RELEASED.block_with("docs/monitor.md", "set-state"))
    assert shop.app.engine.get_state(namespace="templates", key="approved") == {"approved": True, "by": ""}
    (tmp_path / "dura-tui").mkdir()
    (tmp_path / "dura-tui" / "config.toml").write_text(RELEASED.block_with("docs/monitor.md", "[keys]"))
    monkeypatch.setitem(ENVIRONMENT, "XDG_CONFIG_HOME", str(tmp_path))
    assert "config.toml" not in output_of("dura-tui", "shop.db", "--once", stderr=subprocess.STDOUT)


def test_the_queries_of_the_schema_page_find_their_rows(shop):
    asking = shop.asking(asks=True)
    failed = shop.failed_at("charge")
    engine = shop.app.engine

    @shop.app.task
    def pack(ctx: Context) -> None:
        ctx.wait_for_event("packed")

    waiting = shop.work_until(pack.spawn(), "sleeping")
    unread = pack.spawn()
    unread.send("hello")
    unread.cancel()
    engine.spawn_task(name="held", params=None, queue="other")
    held = engine.claim_task(worker_id="w1", queue="other")
    pending = shop.order.spawn()

    with closing(sqlite3.connect("shop.db")) as connection:
        queries = RELEASED.block_with("docs/reference/schema.md", "SELECT").split("\n\n")
        queries[-1] = (
            "SELECT queue, task_name, state, tasks FROM dura_counts WHERE tasks > 0"  # As the changelog says.
        )
        longest, waits, leases, questions, messages, errors, counts = (
            connection.execute(query).fetchall() for query in queries
        )
    assert [row[1:] for row in longest] == [(0, "charge_order", pending.task_id)]
    assert [(row[0], row[3]) for row in waits] == [("packed", waiting.task_id)]
    assert [row[1:] for row in leases] == [("w1", "held", held.attempt, 0)]
    assert [row[:2] for row in questions] == [(asking.task_id, "Ship o1?")]
    assert messages == [(unread.task_id, 1)]
    assert [row[1:3] for row in errors] == [(failed.info().name, 1)]
    assert ("default", "charge_order", "failed", 1) in counts
    assert sum(row[3] for row in counts) == 6


@pytest.mark.parametrize(
    ("page", "text", "queue"),
    [(DEPLOY, "ExecStart", "default"), ("docs/howto/limits.md", "--queue", "gpu")],
    ids=["systemd", "queue"],
)
def test_a_worker_runs_the_deployed_module_and_stops_on_sigterm(shop, page, text, queue):
    Path("shop.py").write_text(RELEASED.block_with(DEPLOY, "def send_receipt"))
    [command] = re.findall(r"dura worker .*", RELEASED.block_with(page, text))
    engine = shop.app.engine
    engine.spawn_task(name="send_receipt", params={"number": 7}, queue=queue)
    with subprocess.Popen(command.split(), env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as worker:
        try:
            wait_until(lambda: worker.poll() or engine.task_counts_by_state() == {"completed": 1})
        finally:
            worker.terminate()
        assert (worker.stdout.read(), worker.wait()) == ("receipt for order 7\n", 0)


def test_a_script_works_until_nothing_is_left_and_ends(shop):
    Path("shop.py").write_text(RELEASED.block_with(DEPLOY, "def send_receipt"))
    shop.app.engine.spawn_task(name="send_receipt", params={"number": 7})
    script = RELEASED.block_with("docs/reference/workers.md", "task_counts_by_state")
    # On a busy machine, the script may end before its workers have claimed anything. Cron would start it again.
    wait_until(lambda: output_of(sys.executable, "-c", script) == "receipt for order 7\n")
