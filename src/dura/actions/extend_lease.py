"""The action that extends the lease of a running task."""

from datetime import datetime

from dura.actions.action import (
    Action,
    By,
    Option,
    Outcome,
    Status,
    Target,
    Usage,
    declare,
)
from dura.actions.parse_times import read_moment
from dura.actions.task_request import TaskRequest
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.states import State
from dura.monitor.format.format_values import at_with_zone, countdown
from dura.parsing.durations import parse_duration
from dura.store.claims.pool_registry import has_dead_holder
lazy from dura.engine import DurableEngine


def _extension(text: str, _: datetime) -> float:
    if not (seconds := parse_duration(text, bare_seconds=True, short=True)):
        raise ValueError("the duration must be longer than 0 seconds")
    return seconds


@declare(
    Action(
        name="extend",
        hotkey="x",
        label="extend lease",
        help="Give a running task more time for its lease",
        title="Extend the lease of {}",
        says="Gives {} more time",
        verb="extend",
        past="Extended",
        thing="lease",
        states=frozenset({State.RUNNING}),
        needs="only a running task has a lease",
        claims="always",
        options=(
            Option(
                "seconds",
                "--by",
                "make the lease expire this long from now, in seconds or as a duration such as 15m",
                "SECONDS",
                parse=_extension,
                group="end",
                label="add",
                hint="seconds or a duration",
                initial="120",
            ),
            Option(
                "until",
                "--until",
                "extend the lease until this time; the time is in UTC unless it has a zone",
                "TIME",
                parse=read_moment,
                group="end",
            ),
        ),
        needs_option=True,
        usage=Usage(
            about="Extends the leases of running tasks. A lease is the time for which a task belongs to its "
            "worker. The command never shortens a lease. If a task's worker has died, the command warns you, "
            "because a longer lease only makes other workers wait longer to take the task over.\n\n"
            "This is useful for a long step if you run workers with the engine's run_workers. Workers of "
            "app.run and `dura worker` renew their leases automatically.",
            takes="ID [ID ...] (--by SECONDS | --until TIME)",
            examples=("dura extend orders.db 7f3a9c12 --by 600", "dura extend orders.db 7f3a9c12 --by 15m"),
        ),
    )
)
@dataclass(frozen=True, slots=True, kw_only=True)
class Extend(TaskRequest):
    """Let the lease of a running task end later."""

    seconds: float | None = None
    """Seconds from now until the lease ends. This is ignored if `until` is given."""
    until: datetime | None = None
    """The time at which the lease ends. Unlike `seconds`, this does not add time if two operators both send it."""

    @classmethod
    def is_harmless(cls, target: Target) -> bool:  # noqa: ARG003
        return True

    def call(self, engine: DurableEngine, actor: By, reason: str | None) -> Outcome:
        """Extend the lease, but never shorten it. If the worker has died, the outcome has a warning."""
        target, now = self.target, engine.now()
        seconds = (self.seconds or 0.0) if self.until is None else (self.until - now).total_seconds()
        if seconds <= 0:
            return Outcome(
                f"the new end of the lease, {at_with_zone(self.until, now)}, is in the past", Status.REFUSED
            )
        ends_at = engine.extend_claim(
            run_id=target.run_id or "",
            by_secs=seconds,
            actor=actor,
            reason=reason,
            seen_claim_token=target.claim_token,
        )
        how = "already ends later than that," if ends_at == target.expires_at else "now ends"
        text = f"the lease of {target.title} {how} in {countdown(ends_at, engine.now())}"
        warning = ""
        if has_dead_holder(engine.database, target.run_id or ""):
            warning = (
                f"the worker of {target.title} has died, so a longer lease can only delay the task. "
                "Run `dura release` to let another worker take over."
            )
        return Outcome(text, warning=warning, lease_ends_at=ends_at)
