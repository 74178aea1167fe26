"""A backup replaces the store while workers run: a claim from before the restore is never taken for a later one."""

from pathlib import Path
from random import Random

import pytest

from dura import ClaimedTask, DurableEngine, EngineError
from store.operators.file_backups import copy
from support.stores.claims import claim, started
from support.stores.clocks import ManualClock
from support.stores.counts import Count
from support.stores.stores import Address, rows

pytestmark = [pytest.mark.server, pytest.mark.slow]


class Play:
    """Backups, restores, claims and endings of one task's runs, in an order that chance chooses."""

    def __init__(self, engine: DurableEngine, clock: ManualClock, backup: Path, chance: Random) -> None:
        self.engine, self.clock, self.backup, self.chance = engine, clock, backup, chance
        self.holders: list[ClaimedTask] = []
        self.live: ClaimedTask | None = None
        """Whose claim holds the run."""
        self.kept: ClaimedTask | None = None
        """Whose claim held it when the backup was made."""
        engine.spawn_task(name="job", params=None)
        self.back_up()

    def back_up(self) -> None:
        copy(Path(self.engine.db_path), self.backup)
        self.kept = self.live

    def restore(self) -> None:
        copy(self.backup, Path(self.engine.db_path))
        self.live = self.kept

    def claims(self) -> None:
        task = self.engine.claim_task(worker_id="w", timeout_secs=10)
        if task is not None:
            self.holders.append(task)
            self.live = task

    def ends(self) -> None:
        """Somebody who holds the run, or once did, ends its claim."""
        if not self.holders:
            return
        task, how = self.chance.choice(self.holders), self.chance.choice(("complete", "fail", "give back"))
        try:
            if how == "complete":
                self.engine.complete_run(run_id=task.run_id, claim_token=task.claim_token)
            elif how == "fail":
                self.engine.fail_run(run_id=task.run_id, claim_token=task.claim_token, reason={})
            else:
                self.engine.give_back_run(run_id=task.run_id, claim_token=task.claim_token)
        except EngineError:
            assert task is not self.live, "the holder was refused"
        else:
            assert task is self.live, "a holder from before was believed"
            self.live = None

    def time_passes(self) -> None:
        """It may stand still, too, and be set back."""
        self.clock.advance(self.chance.choice((0, 11, 0.001, -0.001, -3600, 3600)))


def test_in_any_order_of_backups_restores_claims_and_endings_only_the_holder_is_believed(
    tmp_path: Path, count: Count
) -> None:
    orders = 40
    for seed in range(orders):
        chance, clock = Random(seed), ManualClock()
        engine = DurableEngine(tmp_path / f"{seed}.db", clock=clock, synchronous="NORMAL")
        play = Play(engine, clock, tmp_path / f"{seed}.backup", chance)
        moves = [play.back_up, play.restore, play.claims, play.claims, play.ends, play.ends, play.time_passes]
        for _ in range(30):
            chance.choice(moves)()
        engine.close()
    count("orders of backup, restore, claim and settle", orders)


@pytest.mark.parametrize("year", [1, 1969, 1970, 2026, 2255, 9999])
def test_tokens_rise_and_stay_exact_in_json_whatever_the_clock_says(
    engine: DurableEngine, clock: ManualClock, path: Address, year: int
) -> None:
    clock.moment = clock.moment.replace(year=year)
    tokens = [started(engine).claim_token or 0]
    for moment in (clock.moment, clock.moment.replace(year=1970), clock.moment.replace(year=2026)):
        clock.moment = moment
        ((run_id,),) = rows(path, "SELECT run_id FROM runs")
        engine.give_back_run(run_id=run_id)
        tokens.append(claim(engine).claim_token or 0)
    assert tokens == sorted(set(tokens))
    assert tokens[0] > 0
    assert tokens[-1] < 2**53
