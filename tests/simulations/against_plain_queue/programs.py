"""Ordinary background jobs, which take their work from data that they change.

A program declares its tasks on a queue, which is the model or dura, and spawns the first one. It calls
`point()` wherever a fault may interrupt it. Only tasks named `dispatch` have points.
"""

# Annotations stay objects here, since they name the type of a trial's rows.

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime
from enum import Enum, auto
from functools import partial
from typing import Any, Final
from uuid import UUID

from dura import Context, Debounce, GiveUp, RetryAfter
from simulations.against_plain_queue.faults import Fault, Points
from simulations.against_plain_queue.tables import Tables


class Duplicates(Enum):
    """When dura may process a row more than once."""

    ALLOWED = auto()
    WITH_SWITCH = auto()
    """Only with `repeat_spawns`."""
    AS_IN_MODEL = auto()
    """Only with `repeat_spawns`, and then exactly as often as the model does."""
    WITH_OTHER_ARGUMENTS = auto()
    """As often as the model does. Without `repeat_spawns`, a call whose arguments happen to be equal is skipped."""
    NEVER = auto()


@dataclass(frozen=True, kw_only=True)
class Program:
    start: Callable[[Site], None]
    duplicates: Duplicates
    faults: tuple[Fault, ...]


PROGRAMS: Final[dict[str, Program]] = {}


@dataclass(frozen=True, kw_only=True)
class Site:
    """What a program runs on, and the pieces that many programs share."""

    queue: Any
    tables: Tables
    point: Points
    constants: tuple[str, ...]
    """The arguments that follow the row in every spawn."""

    def start(self, body: Callable[[], object]) -> None:
        """Run a function as a task without a context."""

        def dispatch() -> None:
            body()

        self.queue.task(dispatch).spawn()

    def mail_task(self, *, marks: bool = False) -> Any:
        def mail(row: self.tables.row_type, template: str = "") -> None:
            self.tables.process(row)
            if marks:
                self.tables.mark(row)

        return self.queue.child(mail)

    def mailer(self, *, marks: bool = False) -> Callable[[Any], Any]:
        """Return a function that spawns the mail for a row."""
        mail = self.mail_task(marks=marks)
        return lambda row: mail.spawn(row, *self.constants)

    def drain(self, send: Callable[[Any], object], limit: int | None = None) -> None:
        """Send and mark each unsent row."""
        for row in self.tables.unsent(limit):
            send(row)
            self.mark(row)

    def mark(self, *rows: Any) -> None:
        self.point()
        self.tables.mark(*rows)
        self.point()

    def fan_out(self, send: Callable[[Any], object]) -> None:
        """Send each unsent row, and mark none."""
        for row in self.tables.unsent():
            send(row)
            self.point()

    def flush_task(self, **options: Any) -> Any:
        def flush(account: int | None = None) -> None:
            self.tables.flush(account)

        return self.queue.child(flush, **options)

    def apply_changes(self, ask_for_flush: Callable[[Any], object]) -> None:
        """Write a change for each unsent row, and ask for a flush after each."""

        def apply(row: Any) -> None:
            self.tables.changes.append(row)
            ask_for_flush(row)

        self.drain(apply)


def program(duplicates: Duplicates = Duplicates.WITH_SWITCH, *, faults: tuple[Fault, ...] = tuple(Fault)):
    def register(start: Callable[[Site], None]) -> None:
        PROGRAMS[start.__name__] = Program(start=start, duplicates=duplicates, faults=faults)

    return register


def _spawn_in(transaction: Callable[[], Any], task: Any, *arguments: Any) -> None:
    with transaction() as tx:
        tx.spawn(task, *arguments)


# A retry finds other rows than the first attempt did.


@program()
def outbox(site):
    site.start(partial(site.drain, site.mailer()))


@program()
def outbox_with_urgent_rows(site):
    site.point.on_fault = site.tables.add_urgent_row
    site.start(partial(site.drain, site.mailer()))


@program()
def outbox_that_marks_at_the_end(site):
    send = site.mailer()

    def body():
        rows = site.tables.unsent()
        site.fan_out(send)
        site.mark(*rows)

    site.point.on_fault = site.tables.add_urgent_row
    site.start(body)


@program(Duplicates.NEVER)
def outbox_with_keys(site):
    mail = site.mail_task()
    site.start(partial(site.drain, lambda row: mail.options(key=site.queue.key(row)).spawn(row)))


@program()
def outbox_in_batches(site):
    def mail_all(rows: list[site.tables.row_type], template: str = "") -> None:
        site.tables.process(*rows)

    def body():
        while rows := site.tables.unsent(2):
            task.spawn(rows, *site.constants)
            site.mark(*rows)

    task = site.queue.child(mail_all)
    site.start(body)


@program()
def outbox_of_messages(site):
    site.start(partial(site.drain, site.queue.mailbox(site.tables.process, site.tables.row_type)))


@program()
def outbox_in_transactions(site):
    site.start(partial(site.drain, partial(_spawn_in, site.queue.transaction, site.mail_task())))


@program()
def outbox_on_its_own_connection(site):
    site.start(partial(site.drain, partial(_spawn_in, site.queue.own_transaction, site.mail_task())))


@program()
def outbox_in_a_step(site):
    def dispatch(ctx: Context) -> None:
        ctx.step("dispatch", lambda: site.drain(send))

    send = site.mailer()
    site.queue.task(dispatch).spawn()


@program(Duplicates.ALLOWED)
def outbox_in_a_thread_pool(site):
    def body():
        with ThreadPoolExecutor(1) as pool:
            site.drain(lambda row: pool.submit(send, row).result())

    send = site.mailer()
    site.start(body)


@program()
def async_outbox(site):
    async def dispatch() -> None:
        while rows := site.tables.unsent(2):
            await asyncio.gather(*[mail.aspawn(row, *site.constants) for row in rows])
            site.mark(*rows)

    mail = site.mail_task()
    site.queue.task(dispatch).spawn()


@program()
def fan_out_whose_children_mark(site):
    site.start(partial(site.fan_out, site.mailer(marks=True)))


@program(Duplicates.ALLOWED)
def poller_that_spawns_itself(site):
    def dispatch() -> None:
        if site.tables.unsent():
            site.drain(send, limit=2)
            task.options(delay=5).spawn()

    send, task = site.mailer(), site.queue.task(dispatch)
    task.spawn()


@program()
def poller_that_retries_itself(site):
    def body():
        site.drain(send, limit=1)
        if site.tables.unsent():
            raise RetryAfter(5)

    send = site.mailer()
    site.start(body)


@program()
def poller_that_sleeps_and_restarts(site):
    def dispatch(ctx: Context) -> None:
        ctx.step("dispatch", lambda: site.drain(send, limit=2))
        ctx.sleep("pause", 5)
        if ctx.step("more", lambda: bool(site.tables.unsent())):
            ctx.restart()

    send = site.mailer()
    site.queue.task(dispatch).spawn()


@program(Duplicates.NEVER)
def query_in_a_step_and_spawns_between_steps(site):
    """This is a replay, which the switch does not change."""

    def query() -> list[site.tables.row_type]:
        return site.tables.unsent()

    def dispatch(ctx: Context) -> None:
        handles = []
        for row in ctx.step("query", query):
            handles.append(send(row))
            site.point()
        ctx.gather(*handles)

    send = site.mailer(marks=True)
    site.queue.task(dispatch).spawn()


# A retry repeats the first attempt.


@program(Duplicates.AS_IN_MODEL)
def same_rows_again(site):
    site.start(partial(site.fan_out, site.mailer()))


@program(Duplicates.AS_IN_MODEL)
def same_messages_again(site):
    site.start(partial(site.fan_out, site.queue.mailbox(site.tables.process, site.tables.row_type)))


@program(Duplicates.WITH_OTHER_ARGUMENTS)
def same_rows_with_a_new_time(site):
    def mail(row: site.tables.row_type, requested_at: datetime) -> None:
        site.tables.process(row)

    task = site.queue.child(mail)
    site.start(partial(site.fan_out, lambda row: task.spawn(row, site.queue.now())))


@program(Duplicates.WITH_OTHER_ARGUMENTS)
def same_rows_with_a_new_token(site):
    def mail(row: site.tables.row_type, request_id: UUID) -> None:
        site.tables.process(row)

    task = site.queue.child(mail)
    site.start(partial(site.fan_out, lambda row: task.spawn(row, site.tables.new_token())))


# An equal call means new work.


@program(Duplicates.ALLOWED)
def flush_after_each_change(site):
    flush = site.flush_task()
    site.start(partial(site.apply_changes, lambda _: flush.spawn()))


@program(Duplicates.ALLOWED)
def flush_the_account_of_each_change(site):
    flush = site.flush_task()
    site.start(partial(site.apply_changes, lambda row: flush.spawn(site.tables.account_of(row))))


@program(Duplicates.ALLOWED)
def flush_with_new_if_ended(site):
    flush = site.flush_task().options(key=site.queue.key("flush"), new_if_ended=True)
    site.start(partial(site.apply_changes, lambda _: flush.spawn()))


@program(Duplicates.ALLOWED)
def flush_debounced(site):
    flush = site.flush_task(debounce=Debounce(site.queue.key("flush"), 0.001))
    site.start(partial(site.apply_changes, lambda _: flush.spawn()))


@program(Duplicates.ALLOWED)
def flush_in_transactions(site):
    flush = site.flush_task()
    site.start(partial(site.apply_changes, lambda _: _spawn_in(site.queue.transaction, flush)))


@program(Duplicates.ALLOWED)
def flush_on_its_own_connection(site):
    flush = site.flush_task()
    site.start(partial(site.apply_changes, lambda _: _spawn_in(site.queue.own_transaction, flush)))


@program(Duplicates.ALLOWED)
def flush_by_message(site):
    send = site.queue.mailbox(lambda _: site.tables.flush(), str)
    site.start(partial(site.apply_changes, lambda _: send("changed")))


@program(Duplicates.ALLOWED)
def flush_in_a_step(site):
    def dispatch(ctx: Context) -> None:
        ctx.step("apply", lambda: site.apply_changes(lambda _: flush.spawn()))

    flush = site.flush_task()
    site.queue.task(dispatch).spawn()


@program(Duplicates.ALLOWED, faults=(Fault.REQUEUE,))
def fan_out_requeued_after_an_outage(site):
    """The outage fails the children too, and ends before the operator requeues the parent alone."""
    faults_before_attempt = 0

    def mail(row: site.tables.row_type) -> None:
        if site.point.faults > faults_before_attempt:
            raise GiveUp("the mail server is down")
        site.tables.process(row)
        site.tables.mark(row)

    def body():
        nonlocal faults_before_attempt
        faults_before_attempt = site.point.faults
        site.fan_out(task.spawn)

    task = site.queue.child(mail)
    site.start(body)
