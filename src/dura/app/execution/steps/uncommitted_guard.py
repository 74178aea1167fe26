"""Keeps a step from counting as finished while its writes to the application's database can be rolled back.

A wait, a retry or a crash would roll back those writes, and the step would not run again. Django says whether
a transaction is open, so such a step is not called. SQLAlchemy begins a transaction for every read, so there
the step is judged by what it has changed, which SQLAlchemy's events report.

A transaction that was begun outside of all tasks, such as that of a test, is ignored.
"""

import re
import sys
from dataclasses import field
from threading import get_ident
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

from dura.app.definitions.step_options import StepCall
from dura.app.execution.calling_code import current_attempt
from dura.app.execution.execution import Execution
from dura.base.runtime.lazy_dataclass import dataclass
from dura.base.runtime.locks import Lock
from dura.errors import NotStorable, Unfit
from dura.store.claim_state.held_claim import current
from dura.store.waits.messages import NewMessage
from dura.workers.django_connections import atomic_depth

_COMMENT_OR_QUOTED: Final = re.compile(
    r"""(?sx) --[^\n]* | /\*.*?\*/ | '[^']*' | "[^"]*" | `[^`]*` | (\$\w*\$).*?\1"""
)

_WRITE: Final = re.compile(
    r"""(?isx) \s* (?: (?:INSERT|UPDATE|DELETE|MERGE|REPLACE)\b
    # A query may use these words as names, so after WITH they count only with the next keyword.
    | WITH\b .*? [()] \s* (?: (?:INSERT|MERGE|REPLACE) \s+ (?:INTO|OR) | DELETE \s+ FROM | UPDATE\b .*? \bSET )\b )"""
)
"""Matches a statement that changes rows, once its comments and quoted parts are removed."""


def refuse_inside_atomic(run: Execution, step: StepCall) -> None:
    """Leave the task to corrected code if its function calls a step inside Django's `atomic`."""
    is_inside = run.loop is None and atomic_depth() > run.claim.handler.outer_atomics
    # A send is stored as a step too, but writes only to the store.
    if is_inside and NewMessage not in map(type, step.args):
        raise run.lifecycle.leave_to_others(
            Unfit(
                f"step {step.name!r} is inside `transaction.atomic`, so a wait or a retry would roll back "
                "what it writes. The step was not called. Move the transaction into the step."
            )
        )


@dataclass(eq=False)
class _Transaction:
    """An open transaction of a SQLAlchemy session or connection, which a task has begun."""

    thread: int = field(default_factory=get_ident)
    is_open: bool = True
    is_committed: bool = False
    user: SessionWatch | None = None
    """The call of a step that has used the session last, or None if the code between the steps has."""
    writers: list[set[SessionWatch]] = field(default_factory=lambda: [set()])
    """The calls that have changed rows through the connection, with a further set for each savepoint."""


_transactions: Final[WeakKeyDictionary[Any, _Transaction]] = WeakKeyDictionary()
"""The open transactions by their session or connection."""

_listened: Final[set[str]] = set()
_listening: Final = Lock()


class SessionWatch:
    """Follows what one call of a step changes through SQLAlchemy.

    It refers to sessions weakly, because a program may rely on the garbage collector to close them.
    """

    def __init__(self, run: Execution) -> None:
        listen_to_sqlalchemy()
        self.sessions: WeakSet[Any] = WeakSet()
        self.written: set[_Transaction] = set()
        self._left: list[_Transaction] = []
        # No event reports a change to an object that the function has loaded, so compare before and after.
        # In an async task, the change could be that of another branch.
        self._before: WeakKeyDictionary[Any, set[int]] = WeakKeyDictionary()
        if run.loop is None:
            for reference in _transactions.keyrefs():
                held = reference()
                if hasattr(held, "dirty") and (its := _transactions.get(held)) and its.thread == get_ident():
                    self._before[held] = _unflushed(held)

    def note_return(self) -> None:
        """Record which transactions have uncommitted changes of the step, whose function has just returned."""
        self._left = [
            each for each in self.written.copy() if each.is_open and any(self in by for by in each.writers)
        ]
        for session in {*self.sessions, *self._before}:
            if its := _transactions.get(session):
                if its.user is self:
                    is_changed = bool(_unflushed(session))
                else:
                    is_changed = session in self._before and bool(_unflushed(session) - self._before[session])
                if is_changed:
                    self._left.append(its)

    def require_committed(self, step: str) -> None:
        """Raise `NotStorable` unless those changes were committed since, as a `stepping` hook may do."""
        if not all(each.is_committed for each in self._left):
            raise NotStorable(
                f"step {step!r} has returned without committing its changes through SQLAlchemy, so a wait or a "
                "retry would lose them. Commit the session or the connection inside the step."
            )


def listen_to_sqlalchemy() -> None:
    """Listen to the events of those parts of SQLAlchemy that the application has imported."""
    for module, add_listeners in (("sqlalchemy.engine", _of_connections), ("sqlalchemy.orm", _of_sessions)):
        if module in sys.modules and module not in _listened:
            with _listening:
                if module not in _listened:
                    add_listeners()
                    _listened.add(module)


def _of_connections() -> None:
    from sqlalchemy import event
    from sqlalchemy.engine import Engine

    def begin(connection: Any) -> None:
        # No public call tells this without a query. Its absence must not break the application's connections.
        if not getattr(connection, "_is_autocommit_isolation", bool)():
            _begin(connection)

    def executed(connection: Any, cursor: Any, statement: str, _: Any, context: Any, __: Any) -> None:
        if (watch := _watch()) and (its := _transactions.get(connection)):
            is_write = getattr(context, "is_crud", False) or _WRITE.match(
                _COMMENT_OR_QUOTED.sub(" ", statement)
            )
            # By default, sqlite3 begins no transaction for a statement with WITH, and so has committed it.
            is_open = getattr(connection.connection.driver_connection, "in_transaction", True)
            # With RETURNING, some drivers count the rows only after they were fetched.
            if is_write and is_open and (cursor.rowcount or cursor.description):
                its.writers[-1].add(watch)
                watch.written.add(its)

    def savepoint(connection: Any, _: Any) -> None:
        if its := _transactions.get(connection):
            its.writers.append(set())

    def end_savepoint(connection: Any, *, keeps: bool) -> None:
        if (its := _transactions.get(connection)) and len(its.writers) > 1:
            writers = its.writers.pop()
            if keeps:
                its.writers[-1] |= writers

    event.listen(Engine, "begin", begin)
    event.listen(Engine, "after_cursor_execute", executed)
    event.listen(Engine, "savepoint", savepoint)
    event.listen(Engine, "release_savepoint", lambda connection, *_: end_savepoint(connection, keeps=True))
    event.listen(Engine, "rollback_savepoint", lambda connection, *_: end_savepoint(connection, keeps=False))
    for name in ("commit", "commit_twophase"):
        event.listen(Engine, name, lambda connection, *_: _end(connection, is_committed=True))
    event.listen(Engine, "rollback", lambda connection: _end(connection, is_committed=False))


def _of_sessions() -> None:
    from sqlalchemy import event
    from sqlalchemy.orm import Session

    def created(session: Any, transaction: Any) -> None:
        if transaction.parent is None:
            _begin(session)
            used(session)

    def used(session: Any, *_: Any) -> None:
        if its := _transactions.get(session):
            its.user, its.thread = _watch(), get_ident()
            if its.user is not None:
                its.user.sessions.add(session)

    def committed(session: Any) -> None:
        if not session.in_nested_transaction():
            _end(session, is_committed=True)

    def ended(session: Any, transaction: Any) -> None:
        if transaction.parent is None:
            _end(session, is_committed=False)

    event.listen(Session, "after_transaction_create", created)
    event.listen(Session, "after_attach", used)
    event.listen(Session, "do_orm_execute", lambda state: used(state.session))
    event.listen(Session, "after_commit", committed)
    event.listen(Session, "after_transaction_end", ended)


def _begin(holder: Any) -> None:
    if current.get(None) is not None:
        _transactions[holder] = _Transaction()


def _end(holder: Any, *, is_committed: bool) -> None:
    if its := _transactions.pop(holder, None):
        its.is_open, its.is_committed = False, is_committed


def _watch() -> SessionWatch | None:
    attempt = current_attempt.get()
    watch: SessionWatch | None = None if attempt is None else attempt.session_watch
    return watch


def _unflushed(session: Any) -> set[int]:
    """Return the ids of the objects whose changes a session has not sent to the database."""
    return set(map(id, (*session.new, *session.deleted, *filter(session.is_modified, session.dirty))))
