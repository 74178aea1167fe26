"""The systems that are compared."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final


@dataclass(frozen=True)
class System:
    """A task queue."""

    id: str
    title: str
    adapter: str
    """The module in `adapters`."""
    pace: int
    """About how many no-op tasks per second it completes, to know how many a store needs."""
    requirements: tuple[str, ...] = ()
    """The packages in its environment; empty: only this checkout."""
    least_python: tuple[int, int] = (3, 11)
    ignores_python: bool = False
    """Whether it runs on older versions of Python than its package allows."""
    level: str = "FULL"
    """Its default level of `synchronous`."""
    promise: str = ""
    """What it guarantees."""
    starts_slowly: bool = False
    """Whether it takes seconds to start. Then it is left out of most rows at the quick scale."""
    release: str | None = None
    """The system that creates the large stores of this one, which then upgrades them."""
    without: str | None = None
    """The mechanism that is switched off (see `mechanisms`)."""
    on_server: bool = False
    """Whether its store is on PostgreSQL."""
    commit: str | None = None
    """The commit of this repository whose source is measured, in place of the checkout's."""


BARE: Final = System(
    "bare", "bare loop", "dura", 0, promise="one thread's single-row commits; no queue at all"
)
OURS: Final = System(
    "dura", "dura", "dura", 12_000, promise="leases with fencing, retries, durable steps, full history"
)
FUNCTIONS: Final = System("dura-functions", "dura, functions with a context", "dura_app", 12_000)
BASELINE: Final = replace(FUNCTIONS, id="dura-baseline", title="dura at 11dd368", commit="11dd368")
UPGRADED: Final = System("dura-upgraded", "dura, upgraded file", "dura", 12_000, release="dura-1.3.0")
RELEASE: Final = System(
    "dura-1.3.0",
    "dura 1.3.0",
    "dura_1_3_0",
    4_000,
    requirements=("dura==1.3.0",),
    ignores_python=True,
    promise="leases without fencing, retries, durable steps, full history",
)
HUEY: Final = System(
    "huey",
    "huey 3.5.4",
    "huey",
    5_000,
    requirements=("huey==3.5.4",),
    promise="a task leaves the file when it is dequeued: a crash loses it; no steps, no history",
)
PERSIST_QUEUE: Final = System(
    "persist-queue",
    "persist-queue 1.1.0",
    "persistqueue",
    5_000,
    requirements=("persist-queue==1.1.0",),
    promise="acknowledged items, no leases, retries, steps or results; one process",
)
LITEQUEUE: Final = System(
    "litequeue",
    "litequeue 0.14",
    "litequeue",
    8_000,
    requirements=("litequeue==0.14",),
    least_python=(3, 12),
    level="NORMAL",
    promise="acknowledged items with claim ids, no retries, steps or results",
)
DBOS: Final = System(
    "dbos",
    "DBOS 3.4.0",
    "dbos",
    300,
    requirements=("dbos==3.4.0", "sqlalchemy==2.1.9", "pysqlite3==0.6.1"),
    promise="workflows with durable steps, recovery when a process starts, full history",
    starts_slowly=True,
)

_PSYCOPG: Final = "psycopg[binary]==3.3.10"

ON_SERVER: Final = System(
    "dura-postgres", "dura on PostgreSQL", "dura", 5_000, (_PSYCOPG,), promise=OURS.promise, on_server=True
)
BASELINE_ON_SERVER: Final = replace(
    ON_SERVER, id="dura-postgres-baseline", title="dura at 11dd368 on PostgreSQL", commit="11dd368"
)
DBOS_ON_SERVER: Final = System(
    "dbos-postgres",
    "DBOS 3.8.0 on PostgreSQL",
    "dbos",
    600,
    requirements=("dbos==3.8.0", "sqlalchemy==2.1.9", "pysqlite3==0.6.1", _PSYCOPG),
    promise=DBOS.promise,
    on_server=True,
)
DBOS_LIMITED: Final = replace(
    DBOS_ON_SERVER, id="dbos-limited", title="DBOS 3.8.0, 8 claims", adapter="dbos_limited"
)
ABSURD: Final = System(
    "absurd",
    "Absurd 0.5.1",
    "absurd",
    300,
    requirements=("absurd-sdk==0.5.1", "absurdctl==0.5.1", _PSYCOPG),
    promise="leases without fencing, retries, durable steps, full history",
    on_server=True,
)
ABSURD_CLIENTS: Final = replace(
    ABSURD, id="absurd-clients", title="Absurd 0.5.1, 8 connections", adapter="absurd_clients"
)

EVERYONE: Final = (OURS, RELEASE, HUEY, PERSIST_QUEUE, LITEQUEUE, DBOS)
ALL: Final = (
    *EVERYONE,
    FUNCTIONS,
    BASELINE,
    UPGRADED,
    BARE,
    ON_SERVER,
    BASELINE_ON_SERVER,
    DBOS_ON_SERVER,
    DBOS_LIMITED,
    ABSURD,
    ABSURD_CLIENTS,
)
BY_ID: Final = {system.id: system for system in ALL}
