"""The recipes for agent libraries run as the page shows them. Only their workers import those libraries, which is slow."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from docs.programs import save_files
from docs.support.scripted_model import OUTAGE, SILENCE, ScriptedModel, scripted_model, tool_outputs
from dura import DurableEngine
from releases.manual.manuals import manuals
from support.processes import forked
from support.processes.waiting import wait_until
from support.runner.needs import require_group

pytestmark = [pytest.mark.crash, pytest.mark.slow]

PAGE = "docs/howto/agent-libraries.md"
manual = manuals(PAGE)

# A worker that records the calls of the shop's functions, lets some fail, and prints the outcome of each prompt.
WORKER = """
import functools, importlib, sys
from pathlib import Path

import dura, shop

def recorded(function):
    @functools.wraps(function)
    def call(order):
        with open("calls", "a") as calls:
            calls.write(f"{function.__name__} {order}\\n")
        if order == "lost":
            raise dura.GiveUp("there is no such order")
        if order == "o2" and not Path("outage").exists():
            Path("outage").touch()
            raise ConnectionError("the shop is down")
        return function(order)
    return call

shop.look_up, shop.pay_back = recorded(shop.look_up), recorded(shop.pay_back)
recipe = importlib.import_module(sys.argv[1])
with recipe.app.workers(1):
    for prompt in ("My parcels are broken.", "Where is my parcel?"):
        try:
            print(recipe.support.options(key=prompt).spawn(prompt).result())
        except dura.TaskFailed:
            print("failed")
"""


@contextmanager
def worker(recipe: str, folder: Path, model: ScriptedModel) -> Iterator[subprocess.Popen[str]]:
    """Run a worker, and kill it at the end. It gets no key, proxy or tracing of the person who runs the tests."""
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("OPENAI_", "LANGCHAIN_", "LANGSMITH_", "LANGGRAPH_", "OTEL_", "DURA_"))
        and not name.upper().endswith("_PROXY")
    } | {
        "OPENAI_BASE_URL": model.url,
        "OPENAI_API_KEY": "none",
        "OPENAI_AGENTS_DISABLE_TRACING": "1",
        "LANGSMITH_TRACING": "false",
        "OTEL_SDK_DISABLED": "true",
        "NO_PROXY": "*",
    }
    command = [sys.executable, "worker.py", recipe]
    with forked.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def calls_of(tool: str, *orders: str) -> list[tuple[str, dict]]:
    return [(tool, {"order": order}) for order in orders]


@pytest.mark.parametrize("recipe", ["tool_loop", "handoff", "graph"])
def test_no_finished_call_repeats_after_outages_approvals_and_a_kill(
    manual, recipe: str, tmp_path: Path
) -> None:
    require_group("agents", "agents", "langgraph", "langchain_openai")
    save_files(manual.blocks(PAGE), tmp_path)
    (tmp_path / "worker.py").write_text(WORKER)
    handoff = [[("transfer_to_refunds", {})]] if recipe == "handoff" else []
    asked = []

    with scripted_model() as model, closing(DurableEngine(tmp_path / "shop.db")) as engine:

        def answer_until_the_model_is_silent() -> bool:
            assert first.poll() is None
            if engine.task_counts_by_state() == {"sleeping": 1}:  # So that each answer causes a replay.
                for each in engine.open_questions()[:1]:
                    asked.append(text := each.question)
                    engine.answer_question(task_id=each.task_id, step=each.step, answer="o2" not in text)
            return model.is_silent.is_set()

        model.script = [
            *handoff,
            calls_of("find", "o1", "o2"),
            OUTAGE,
            calls_of("refund", "o1", "o2", "o3"),
            SILENCE,
        ]
        with worker(recipe, tmp_path, model) as first:
            wait_until(answer_until_the_model_is_silent, within=300)
        interrupted = model.requests[-1]

        model.requests.clear()
        model.script = ["Two are refunded.", *handoff, calls_of("find", "lost"), "I cannot find it."]
        with worker(recipe, tmp_path, model) as second:
            printed, _ = second.communicate(timeout=300)
        assert second.returncode == 0
        assert engine.check() == ()

    assert model.requests[0] == interrupted
    assert tool_outputs(interrupted)[len(handoff) :] == [
        *("o1 was delivered", "o2 was delivered"),
        *("o1 is refunded", "denied", "o3 is refunded"),
    ]
    assert sorted(asked) == ["Refund o1?", "Refund o2?", "Refund o3?"]
    assert sorted((tmp_path / "calls").read_text().splitlines()) == [
        *("look_up lost", "look_up o1"),
        *("look_up o2", "look_up o2"),  # The first attempt has failed.
        *("pay_back o1", "pay_back o3"),
    ]
    # Only the Agents SDK goes on after a tool has failed for good.
    assert printed.splitlines() == ["Two are refunded.", "I cannot find it." if handoff else "failed"]
    assert len(model.requests) == (4 if handoff else 2)
