"""The store of 2.13.0 has each fact that format 18 hides in a name, in JSON or in a namespace of `state`.

Migrations move these facts. If the store lacked one, no test would show that its migration is right. The
queries run before any upgrade, so they never change with today's code.
"""

import re

import pytest

from releases.stores.dumps import restore, script_of
from releases.stores.stored_schemas import store_of
from releases.stores.world import FIXTURES
from support.stores.stores import rows

pytestmark = pytest.mark.server


def in_state(namespace: str, condition: str = "TRUE") -> str:
    return f"state WHERE namespace = 'dura.{namespace}' AND {condition}"


def in_reasons(key: str) -> str:
    return f"""runs WHERE failure_reason LIKE '%"{key}":%'"""


def marks(value: str) -> str:
    return f"checkpoints WHERE checkpoint_name LIKE 'begins irreversible step: %' AND state LIKE '%{value}%'"


MARK_VALUES = ("null", "transaction", "declined", "repeated", "doubted", "finished")
WAITS = ("sleep", "poll", "answer:", "ended:", "children:", "limit:", "rate:", "message:")
NAMESPACES = ("paused", "concurrency", "audit", "audit.targets", "stale", "jobs")

FACTS = {
    "a former key": ["""tasks WHERE kept_times LIKE '%"former_key": "%'"""],
    "an irreversible step that has begun": [marks(each) for each in MARK_VALUES],
    "a copy from a step": ["checkpoints WHERE checkpoint_name LIKE '%the work that this copy keeps%'"],
    "steps in doubt": [in_reasons("in_doubt")],
    "the facts of a failure": [
        in_reasons(each) for each in ("step", "retry_after", "final", "origin", "cause")
    ],
    "a spawn without an outcome": [
        """tasks t WHERE params LIKE '%writes_between_steps:%' AND idempotency_key IS NOT NULL
            AND NOT EXISTS (SELECT 1 FROM checkpoints WHERE child_id = t.task_id)"""
    ],
    "the kind of an outcome": [
        "checkpoints WHERE checkpoint_name = 'early' AND microseconds IS NULL",
        *(f"checkpoints WHERE checkpoint_name LIKE '{each}%'" for each in ("emit(", "send ''", "patched(")),
    ],
    "a held slot": [in_state("slots", """value LIKE '%"worker": "host:%'""")],
    "a task that replaces another": ["""tasks WHERE ending LIKE '%"replaced_by":"%'"""],
    "why a run was deferred": [
        f"runs WHERE unfit LIKE '{each}%'"
        for each in ("the undo step", "the payload of", "%whose __post_init__ raised", "%must be int")
    ],
    "schedules": [
        "tasks WHERE idempotency_key LIKE 'schedule:nightly@%'",
        "tasks WHERE idempotency_key LIKE 'schedule:%@home@%'",
        in_state("schedules"),
        "dura_schedules WHERE due_at IS NOT NULL",
        "dura_schedules WHERE due_at IS NULL",
    ],
    "the pool of a run": [
        "runs r JOIN dura_pools p ON p.workers LIKE '%' || r.claimed_by || '%' WHERE r.state = 'running'"
    ],
    "the discrepancy of a spawn": ["checkpoints WHERE unused_params IS NOT NULL AND unused_at IS NOT NULL"],
    "unfinished changes": [
        in_state("cancels", "value = 'true'"),
        *map(in_state, ("wakes", "families", "removals")),
    ],
    "the subject of a notice": ["tasks WHERE meta LIKE '%dura.notice_of%' AND terminal_at IS NULL"],
    "the due time of a requeue": ["""tasks WHERE kept_times LIKE '%"requeued_for": "%'"""],
    "senders, and a child's attempt": [
        "dura_messages WHERE sent_by LIKE 'task %'",
        "dura_messages WHERE sent_by = 'ada'",
        "tasks WHERE parent_step LIKE '% (attempt 2)'",
    ],
    "the limits of an answer": [
        "waits WHERE payload_form LIKE '%maxLength%' AND question IS NOT NULL",
        "waits WHERE payload_form IS NOT NULL AND question IS NULL",
    ],
    "the kinds of waits": [
        *(f"waits WHERE event_name LIKE 'dura.{each}%'" for each in WAITS),
        *(f"waits WHERE step_name = 'dura.{each}'" for each in ("awaited", "limit", "rate", "undo")),
        *(f"runs WHERE wake_event = 'dura.{each}'" for each in ("any", "all")),
        "waits WHERE gathered = 1",
    ],
    "queues, the audit and the troubles of pools": [in_state(each) for each in NAMESPACES],
}
"""Each query follows `SELECT 1 FROM`, and must find a row."""

RESERVED_SLOT = [
    in_state("slots", """value LIKE '%"worker": ""%'"""),
    in_state("cancels", """value = '"slot"'"""),
]
"""Only PostgreSQL has such rows."""


def test_the_store_of_2_13_0_has_every_hidden_fact(path, server):
    restore(store_of("2.13.0", server), path)
    facts = FACTS if server is None else FACTS | {"a reserved slot": RESERVED_SLOT}
    missing = [
        (fact, query)
        for fact, queries in facts.items()
        for query in queries
        if not rows(path, f"SELECT 1 FROM {query}")
    ]
    assert missing == []


@pytest.mark.parametrize(
    "store", sorted(each.name.removesuffix(".sql.gz") for each in FIXTURES.glob("*.sql.gz"))
)
def test_a_recorded_store_names_no_machine(store):
    script = script_of(store)
    assert re.findall(r"/(?:tmp|home|root|work|usr|opt|var|dev|Users)/\S*", script) == []
    assert set(re.findall(r"([\w.-]+):\d+:worker", script)) <= {"host"}
