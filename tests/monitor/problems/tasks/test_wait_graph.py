"""Chains lead to the worst of what a task needs and the best of what it may choose, and only true circles are deadlocks."""

from random import Random

import pytest

from dura.monitor.task.diagnose_running import Wait, rank
from dura.monitor.task.wait_graph import Node, chain, decide
from dura.records import Cause, Reason

pytestmark = pytest.mark.core

ENDS = (Cause.RUNNING, Cause.QUESTION, Cause.HUNG)


def random_nodes(dice):
    names = [f"t{number}" for number in range(dice.randint(2, 9))]

    def wait(name):
        others = dice.sample(names, dice.randint(1, 2)) if dice.random() < 0.75 else []
        cause = Cause.TASK if others else dice.choice(ENDS)
        return Wait(Reason(cause=cause, task_id=name, name=name, queue="q"), others, dice.random() < 0.5)

    return {
        name: Node([wait(name) for _ in range(dice.randint(1, 2))], dice.random() < 0.5) for name in names
    }


def finishing(nodes, worst):
    """The tasks that finish if every end up to this one does."""
    done = set()

    def is_over(wait):
        if not wait.others:
            return rank(wait.reason.cause) <= rank(worst)
        return (all if wait.needs_all else any)(other in done for other in wait.others)

    for _ in nodes:
        done |= {
            name for name, node in nodes.items() if (all if node.needs_all else any)(map(is_over, node.waits))
        }
    return done


@pytest.mark.parametrize("seed", range(4))
def test_a_chain_ends_with_the_least_that_has_to_happen_for_its_task_to_finish(seed):
    dice = Random(seed)
    for _ in range(500):
        nodes = random_nodes(dice)
        decide(nodes)
        finish = {end: finishing(nodes, end) for end in ENDS}
        for name in nodes:
            expected = next((end for end in ENDS if name in finish[end]), Cause.DEADLOCK)
            assert chain(nodes, name)[-1].cause == expected
