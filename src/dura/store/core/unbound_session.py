"""The error for a session without a `bind`. Only a program that has loaded SQLAlchemy imports this."""

from __future__ import annotations

from sqlalchemy.exc import UnboundExecutionError

from dura.errors import InvalidValue


class UnboundSessionError(InvalidValue, UnboundExecutionError):
    """`using` cannot tell which connection of a session to use. Programs catch either base class."""
