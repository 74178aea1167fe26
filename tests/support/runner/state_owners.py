"""A plugin of mypy: in the code that executes a task, only an object's own module changes its attributes.

That holds for all changes inside the folders, and for those anywhere to an object of the folders. A change is an
assignment, a `del`, or a change to the container in an attribute, as in `work.calls[name] = call` or
`work.calls.clear()`. The plugin does not follow a container into a variable or an argument.
"""

import ast
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path

from mypy.errorcodes import ErrorCode
from mypy.nodes import MemberExpr
from mypy.plugin import AttributeContext, Plugin
from mypy.types import FunctionLike, Instance, Type, UnionType, get_proper_type

FOLDERS = ("dura.app.execution.", "dura.app.replay.", "dura.store.claim_state.")

OTHER_OWNERS = {"dura.records.step_outcomes.History": "dura.app.replay.replay"}
"""The owners of records that a lower floor defines."""

SHARED = {"dura.app.execution.execution.Execution.parts"}
"""The containers in which each entry has an owner of its own."""

CONTAINERS = ("typing.MutableMapping", "typing.MutableSequence", "typing.MutableSet")

MUTATORS = {
    "add", "append", "appendleft", "clear", "difference_update", "discard", "extend", "extendleft", "insert",
    "intersection_update", "move_to_end", "pop", "popitem", "popleft", "remove", "reverse", "rotate", "setdefault",
    "sort", "subtract", "symmetric_difference_update", "update",
}  # fmt: skip

type Place = tuple[int, str | None, str]
"""The line and the last two names of an attribute. mypy's columns differ from Python's after text that is not ASCII."""

OWNED = ErrorCode("state-owner", "Check that only an object's own module changes its attributes", "General")


class StateOwners(Plugin):
    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        return partial(check, fullname.rpartition(".")[2]) if fullname.startswith("dura.") else None

    get_class_attribute_hook = get_attribute_hook


def check(attribute: str, context: AttributeContext) -> Type:
    receiver = get_proper_type(context.type)
    if isinstance(receiver, FunctionLike) and receiver.is_type_obj():
        owner = receiver.type_object()
    elif isinstance(receiver, Instance):
        owner = receiver.type
    else:
        return context.default_attr_type
    here, home = context.api.tree.fullname, owner.module_name
    if not context.is_lvalue and f"{owner.fullname}.{attribute}" in SHARED:
        return context.default_attr_type
    if here == OTHER_OWNERS.get(owner.fullname):
        return context.default_attr_type
    if here != home and (here.startswith(FOLDERS) or home.startswith(FOLDERS)) and is_change(context):
        message = f"Only {home} may change {owner.name}.{attribute}. Give the class a method"
        context.api.fail(message, context.context, code=OWNED)
    return context.default_attr_type


def is_change(context: AttributeContext) -> bool:
    if context.is_lvalue:
        return True
    if not isinstance(node := context.context, MemberExpr):
        return False
    deleted, mutated = changed_attributes(context.api.path)
    place = node.end_line, getattr(node.expr, "name", None), node.name
    return place in deleted or (place in mutated and is_container(context.default_attr_type))


@cache
def changed_attributes(path: str) -> tuple[set[Place | None], set[Place | None]]:
    """Return the attributes that a file deletes, and those whose contents it may change.

    mypy does not tell a hook what surrounds an attribute, so the file is parsed again.
    """
    deleted, mutated = set(), set()
    for node in ast.walk(ast.parse(Path(path).read_bytes())):
        match node:
            case ast.Attribute(ctx=ast.Del()):
                deleted.add(place_of(node))
            case ast.Subscript(ctx=ast.Store() | ast.Del()):
                mutated.add(place_of(node.value))
            case ast.Attribute() if node.attr in MUTATORS:
                mutated.add(place_of(node.value))
    return deleted, mutated


def place_of(node: ast.expr) -> Place | None:
    while isinstance(node, ast.Subscript):
        node = node.value
    if not isinstance(node, ast.Attribute):
        return None
    return node.end_lineno, getattr(node.value, "id", None) or getattr(node.value, "attr", None), node.attr


def is_container(found: Type) -> bool:
    found = get_proper_type(found)
    if isinstance(found, UnionType):
        return any(map(is_container, found.items))
    return isinstance(found, Instance) and any(map(found.type.has_base, CONTAINERS))


def plugin(version: str) -> type[Plugin]:
    return StateOwners
