"""Living pools that take one task with different code, or for different applications, are named in the verdict."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from dura import Dura, DurableEngine, Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems import worker_problems
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want
from dura.workers.background.pool_heartbeat import Registration
from dura.workers.pool_state import PoolState
from support.stores.clocks import ManualClock
from support.stores.pools import seen

SHOP = """
class Tax:
    def of(self, net):
        return net * {rate}

def gross(net):
    return Tax().of(net) if net not in {{"free", "gift", "sample"}} else 0

def price(net: float) -> float:
    return gross(net) if client else 0

client = None
"""


def price(rate: float = 1.2, file: str = "shop.py", more: str = "") -> Any:
    names: dict[str, Any] = {"__name__": "shop"}
    exec(compile(more + SHOP.format(rate=rate), file, "exec"), names)
    return names["price"]


def start(
    engine: DurableEngine, pid: int, function: Any, *, name: str = "shop", queue: str = "default"
) -> Registration:
    """Register a pool without a lock, which lives while it is renewed."""
    app = Dura("unused.db", name=name)
    app.use(engine)
    app.task(function)
    options = PoolState(engine=engine, handlers=app.handlers(), queues=[queue])
    registration = Registration(options, [f"w{pid}"], "")
    registration._facts = registration._facts._replace(host="web", pid=pid)
    registration.renew()
    return registration


def said(engine: DurableEngine) -> list[tuple[str, str]]:
    snapshot = seen(engine, with_verdict(Want()))
    found = problems(snapshot, snapshot.taken_at)
    return [(each.severity, plain(each.text)) for each in found if each.kind == "mixed_code"]


def test_different_code_is_a_notice_then_a_warning_and_ends_with_the_old_pool(
    engine: DurableEngine, clock: ManualClock
) -> None:
    old = start(engine, 1, price())
    clock.advance(60)
    new = [start(engine, pid, price(1.25)) for pid in (2, 3)]
    assert said(engine) == [
        ("notice", "price runs with different code: on web:1 for 1m, and on web:2 for 0s (and 1 more)")
    ]
    for seconds, severity in ((3_599, "notice"), (1, "warning")):
        clock.advance(seconds)
        for each in (old, *new):
            each.renew()
        assert said(engine)[0][0] == severity
    old.stop()
    assert said(engine) == []


def test_different_applications_are_named_if_they_share_a_queue(engine: DurableEngine) -> None:
    start(engine, 1, price(), name="production")
    start(engine, 2, price(1.25), name="reports", queue="reports")
    assert said(engine) == []
    start(engine, 3, price(), name="staging")
    assert said(engine) == [
        (
            "notice",
            "price runs in different applications: production on web:1 for 0s, and staging on web:3 for 0s",
        )
    ]


def test_neither_the_file_nor_the_values_of_variables_are_code(engine: DurableEngine) -> None:
    class Client:
        def send(self) -> None: ...

    start(engine, 1, price())
    moved = price(file="releases/7/shop.py", more="\n\n")
    moved.__globals__["client"] = Client()
    start(engine, 2, moved)
    assert said(engine) == []


def test_the_code_of_different_compilers_is_not_compared(
    engine: DurableEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    start(engine, 1, price())
    monkeypatch.setattr("dura.app.definitions.code_checksums._PYTHON", "another")
    start(engine, 2, price(1.25))
    assert said(engine) == []


def test_the_checksum_does_not_depend_on_the_order_of_sets(tmp_path: Path) -> None:
    script = tmp_path / "shop.py"
    script.write_text(
        f"from dura.app.definitions.code_checksums import code_checksum\n{SHOP.format(rate=1.2)}print(code_checksum(price))"
    )
    first, second = (
        subprocess.check_output(
            [sys.executable, script], env=os.environ | {"PYTHONHASHSEED": seed}, timeout=60
        )
        for seed in "12"
    )
    assert first == second


def test_definitions_are_read_again_only_when_the_pools_change(
    engine: DurableEngine, clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    start(engine, 1, price())
    start(engine, 2, price(1.25))
    with Monitor(engine.database.address, clock=clock) as monitor:
        found = monitor.snapshot(Want(holdups=True, complete=True)).mixed_code
        monkeypatch.delattr(worker_problems, "task_origins")
        engine.spawn_task(name="price", params=None)
        assert monitor.snapshot(Want(holdups=True)).mixed_code == found != ()
