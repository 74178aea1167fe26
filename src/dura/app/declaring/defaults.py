"""Stores the defaults that apply to a task, so that one task sees one value even if a deploy changes them.

They are kept apart from the task's params, from which keys are derived and by which replays recognise a spawn.
"""

from __future__ import annotations

from contextlib import suppress
from inspect import Parameter
from typing import Any

from dura.stored_json.codec import decode, encode
from dura.values import Parameters


class Defaults:
    """The defaults of one version of a task's function.

    A default that cannot be stored, or that looks like a secret, is left out, and stays a part of the code.
    """

    def __init__(self, parameters: Parameters) -> None:
        found = parameters.signature.parameters
        variadic = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
        self._names = {name for name, each in found.items() if each.kind not in variadic}
        self.values: dict[str, Any] = {}
        """The JSON value of each default that may be stored, by the name of its parameter."""
        for name, parameter in found.items():
            if parameter.default is not Parameter.empty:
                with suppress(Exception):  # A default may be any object.
                    text = _text(parameters.codec_of(name).dump(parameter.default))
                    if not _is_secret(name, text):
                        self.values[name] = decode(text)

    def to_store(self, params: Any, stored: dict[str, Any] | None = None) -> str | None:
        """Return the JSON of a task's `stored` defaults and the others that apply to its params, or None if empty."""
        given = params if type(params) is dict else {}
        found = {name: value for name, value in self.values.items() if name not in given} | (stored or {})
        return _text(found) if found else None

    def applied(self, params: Any, stored: dict[str, Any]) -> Any:
        """Return a task's params together with those of its `stored` defaults that the code has changed.

        For the others, the function gets its own objects, which it may compare by identity.
        """
        changed = {
            name: value
            for name, value in stored.items()
            if name in self._names and (name not in self.values or _text(value) != _text(self.values[name]))
        }
        return changed | (params or {}) if changed and (params is None or type(params) is dict) else params


def _text(value: Any) -> str:
    return encode(value, "the defaults")


def _is_secret(name: str, text: str) -> bool:
    from dura.redaction.rules import StorageRedaction  # Slow to import, and few spawns need it.

    return StorageRedaction.from_environment().json(text, (name,)) != text
