"""Old and new pools compete for tasks that fail and are requeued, while one of the new pools is killed."""

import os
import sys
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from dura import Dura, DurableEngine
from simulations.deploys import rolling
from simulations.deploys.rolling import MONTHS, Pool
from support.processes import forked
from support.processes.waiting import wait_until
from support.scenarios.kinds import both_kinds
from support.stores.pools import hurry
from support.stores.stores import Address, rows

pytestmark = pytest.mark.slow


@pytest.mark.crash
@pytest.mark.session
@both_kinds
def test_no_task_takes_both_branches_through_kills_and_requeues(
    kind: str, store: DurableEngine, path: Address, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hurry(monkeypatch)
    random, people = Random(kind), [f"p{number}" for number in range(12)]
    (ledger := tmp_path / "ledger").mkdir()

    def pool(*, is_new: bool) -> Any:
        app = Dura(path)
        app.use(store)
        rolling.define(app, kind, ledger, is_new=is_new)
        return Pool(app).running()

    def requeue_until(condition: Callable[[], object]) -> None:
        def look() -> object:
            for (task_id,) in rows(path, "SELECT task_id FROM tasks WHERE state = 'failed'"):
                store.requeue_task(task_id)
            return condition()

        wait_until(look)

    def all_completed() -> bool:
        return all(each.status() == "completed" for each in handles)

    def add_person_if_idle() -> None:
        """One may not be enough, since the event loop of a pool goes on claiming while its worker is busy."""
        if all_completed():
            people.append(f"p{len(people)}")
            handles.append(subscription.spawn(people[-1], MONTHS))

    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, rolling.__file__, str(path), kind, str(ledger), str(random.randint(3, MONTHS))]
    with pool(is_new=False) as old, pool(is_new=True) as new:
        subscription = old.app.tasks["subscription"]
        handles = [subscription.spawn(who, random.randrange(MONTHS + 2)) for who in people[:2]]
        with forked.Popen(command, env=environment) as doomed:
            try:
                wait_until(lambda: any(ledger.iterdir()))
                old.free()
                handles += [subscription.spawn(who, random.randrange(MONTHS + 2)) for who in people[2:]]
                requeue_until(lambda: doomed.poll() is not None or all_completed())
                if doomed.poll() is None:
                    # The old pool was so fast that the doomed one did not come to its last payment.
                    old.occupy()
                    wait_until(lambda: doomed.poll() is not None or add_person_if_idle())
                    old.free()
            finally:
                doomed.kill()
        # Only the old pool is free, so it gets the task of the killed one.
        requeue_until(lambda: rows(path, "SELECT 1 FROM runs WHERE reclaims > 0 AND sleep_cause IS NOT NULL"))
        new.free()
        requeue_until(all_completed)
    paid = sorted(each.name.rpartition(" ")[0] for each in ledger.iterdir())
    assert paid == sorted(f"{who} {month}" for who in people for month in range(MONTHS))
    assert rows(path, "SELECT 1 FROM runs WHERE unfit IS NOT NULL OR deferrals > 0") == []
