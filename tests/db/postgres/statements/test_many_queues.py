"""A claim among many queues takes the best runs, and does little for each queue that it takes none from."""

from random import Random

import pytest

from dura.store.claims.claim_runs import ClaimRequest
from dura.store.claims.postgres_fast_path import OPERATIONS
from dura.store.claims.settle_and_claim import Turn, settle_and_claim
from support.stores.stores import plain, rows

pytestmark = pytest.mark.server


def claim(engine, count, queues=None):
    """Claim for `count` workers in one statement, and return the numbers of the claimed tasks."""
    request = ClaimRequest(worker_id="w", lease_seconds=86_400, queues=queues, max_priority=None)
    take_turns = OPERATIONS.replaced[settle_and_claim]
    results = engine.database.write(lambda tx: take_turns(tx, [Turn(None, request)] * count))
    return [int(each.claim.params) for each in results if each.claim]


def spawn(engine, queues, priorities):
    engine.spawn_many(
        [
            {"name": "job", "params": number, "queue": queue, "priority": priority}
            for number, (queue, priority) in enumerate(zip(queues, priorities, strict=True))
        ]
    )


@pytest.mark.parametrize("is_listed", [False, True])
def test_a_claim_locks_no_task_of_the_queues_that_it_passes(engine, path, is_listed):
    names = tuple(f"tenant {number}" for number in range(150))
    spawn(engine, names * 4, [0] * 600)
    assert claim(engine, 4, names if is_listed else None) == [0, 1, 2, 3]
    # A row that has ever been locked keeps that transaction's id in `xmax`.
    assert rows(path, "SELECT count(*) FROM tasks WHERE state = 'pending' AND xmax != 0")[0][0] <= 3 + 2 + 1


@pytest.mark.parametrize("count", [1, 3, 8])
def test_claims_follow_priority_and_age_around_paused_and_full_queues(engine, count):
    random = Random(count)
    queues = [f"q{random.randrange(12)}" for _ in range(60)]
    priorities = [random.choice([-(2**63), 0, 0, 5]) for _ in queues]
    spawn(engine, queues, priorities)
    engine.pause_queue("q1")
    engine.limit_queue("q2", 2)
    best = sorted(range(60), key=lambda number: -priorities[number])
    with_room = [number for number in best if queues[number] == "q2"][:2]
    expected = [number for number in best if number in with_room or queues[number] not in ("q1", "q2")]
    assert [number for batch in iter(lambda: claim(engine, count), []) for number in batch] == expected


def test_a_locked_run_does_not_let_the_next_of_its_queue_pass_other_queues(engine, path):
    spawn(engine, ["a", "a", "b", "c"], [9, 0, 5, 1])
    with plain(path) as other:
        other.execute("BEGIN")
        other.execute("SELECT 1 FROM tasks WHERE params = '0' FOR UPDATE")
        assert [claim(engine, 1) for _ in range(4)] == [[2], [3], [1], []]
        other.execute("ROLLBACK")
