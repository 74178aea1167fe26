"""Reads a stored dataclass whose `__post_init__` now raises, for example because a file is gone.

`__post_init__` is always tried first, because programs rely on it for checks and for derived attributes. If
it raises for a value that it has accepted before, the instance is made from its stored fields alone, as
`pickle` does.

If the error is an `OSError`, and `__post_init__` uses no attributes of `self` other than its fields, the task
continues with that instance. After any other failure, the task replays its finished steps and spawns, but
starts no new ones until a deploy accepts the stored value. An error from a pydantic validator, or from a
`decode` function of `register_type`, is never ignored.
"""

from __future__ import annotations

import ast
import dataclasses
import dis
import inspect
from collections.abc import Callable
from contextvars import ContextVar, copy_context
from itertools import pairwise
from types import CodeType
from typing import Any, Final, NamedTuple, TypeVar

from dura.errors import Unfit, raised_by_dura

R = TypeVar("R")

_MAKERS: Final = ("__init__", "__post_init__")


class Skipped(NamedTuple):
    """Describes an instance that was made without running its `__init__` or `__post_init__`."""

    cls: type
    method: str
    problem: Exception
    """The error that describes the failure. Its `__cause__` is the exception that the method raised."""
    has_all_fields: bool

    def is_complete(self) -> bool:
        """Whether the instance has all its attributes, and its code failed only with an `OSError`."""
        return (
            isinstance(self.problem.__cause__, OSError)
            and self.has_all_fields
            and _only_uses_fields(self.cls)
        )


skipped: Final[ContextVar[list[Skipped] | None]] = ContextVar("dura_skipped", default=None)
"""Collects the instances that were made without running their code. While it is None, such values are
refused."""

reread_classes: Final[set[type]] = set()
"""The classes of which a replay has received instances that may lack attributes, as `__post_init__` failed.

The replay must still be able to pass these instances to the spawns that it repeats.
"""


def reread(
    load: Callable[..., R],
    /,
    *args: Any,
    refusal: Unfit | None = None,
    accept: Callable[[Unfit], None] | None = None,
) -> R:
    """Load a stored value, skipping any `__init__` or `__post_init__` that accepted it earlier but now raises.

    Args:
        load: The function that loads the value.
        args: The arguments of `load`.
        refusal: The error that `load` raised, if the caller has tried it already.
        accept: If given, instances that may lack attributes are allowed, and this function is called with the
            error if there are any.

    Raises:
        Unfit: The value does not fit its type, or it may lack attributes and `accept` is None.
    """
    try:
        if refusal is not None:
            raise refusal
        return load(*args)
    except Unfit as error:
        found: list[Skipped] = []
        value = skipping(found, load, *args)
        if lacking := [each for each in found if not each.is_complete()]:
            error.args = (
                f"{error} {lacking[0].cls.__name__}.{lacking[0].method} runs whenever the value is read "
                "from the store. Move checks that depend on files, the time or other systems to the code "
                "that creates the value.",
            )
            if accept is None:
                raise
            reread_classes.update(each.cls for each in lacking)
            accept(error)
        return value


def skipping(found: list[Skipped] | None, load: Callable[..., R], /, *args: Any) -> R:
    """Call `load`, and append to `found` each instance that it creates without its failing constructor.

    If `found` is None, a failing constructor makes `load` fail.
    """
    context = copy_context()
    context.run(skipped.set, found)
    return context.run(load, *args)


def _only_uses_fields(cls: type) -> bool:
    """Whether it is certain that `__init__` and `__post_init__` set only attributes that are stored."""
    names = {*_MAKERS, *(field.name for field in dataclasses.fields(cls))}
    methods = [vars(base)[name] for base in cls.__mro__[:-1] for name in _MAKERS if name in vars(base)]
    return all(
        (code := getattr(method, "__code__", None)) is not None
        and (is_generated(code) or _only_uses(code, names))
        for method in methods
    )


def is_generated(code: CodeType) -> bool:
    """Whether `dataclass` has generated a method. It compiles its methods inside `__create_fn__`."""
    return code.co_qualname.startswith("__create_fn__")


def _only_uses(code: CodeType, names: set[str]) -> bool:
    """Whether one of `names` follows every use of `self`, as in `self.size` or `setattr(self, "size", 0)`."""
    from dura.system.interpreter import is_known_python  # Imported late, to keep spawning light.

    if not code.co_argcount or (own := code.co_varnames[0]) in code.co_cellvars:
        return False
    if not is_known_python():
        return _source_only_uses(code, own, names)
    for this, after in pairwise(dis.get_instructions(code)):
        # Since Python 3.13, one instruction may load two variables.
        loaded = this.argval if type(this.argval) is tuple else (this.argval,)
        if "LOAD_FAST" in this.opname and own in loaded:
            is_name = after.opname.endswith(("_ATTR", "_METHOD", "_CONST")) and after.argval in names
            if own in loaded[:-1] or not is_name:
                return False
    return True


def _source_only_uses(code: CodeType, own: str, names: set[str]) -> bool:
    """Do the check of `_only_uses` on the source code, for Python versions whose bytecode dura does not know.

    Guessing would either fail a correct task or give it an incomplete value.
    """
    try:
        # The `if True:` lets the indented source of a method parse.
        nodes = list(ast.walk(ast.parse(f"if True:\n{inspect.getsource(code)}")))
    except raised_by_dura(OSError, SyntaxError):
        return False
    uses: set[ast.AST] = {each for each in nodes if isinstance(each, ast.Name) and each.id == own}
    for each in nodes:
        match each:
            case ast.Attribute(owner, name) | ast.Call(args=[owner, ast.Constant(str(name)), *_]):
                if name in names:
                    uses.discard(owner)
            case _:
                pass
    return not uses
