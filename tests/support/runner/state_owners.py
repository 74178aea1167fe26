"""A plugin of mypy: in the code that executes a task, only an object's own module assigns to its attributes.

That holds for all assignments inside the folders, and for those anywhere to an object of the folders.
"""

from collections.abc import Callable
from functools import partial

from mypy.errorcodes import ErrorCode
from mypy.plugin import AttributeContext, Plugin
from mypy.types import Instance, Type, get_proper_type

FOLDERS = ("dura.app.execution.", "dura.app.replay.")

OWNED = ErrorCode(
    "state-owner", "Check that only an object's own module assigns to its attributes", "General"
)


class StateOwners(Plugin):
    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        return partial(check, fullname.rpartition(".")[2]) if fullname.startswith("dura.") else None


def check(attribute: str, context: AttributeContext) -> Type:
    receiver = get_proper_type(context.type)
    if context.is_lvalue and isinstance(receiver, Instance):
        here, owner = context.api.tree.fullname, receiver.type.module_name
        if here != owner and (here.startswith(FOLDERS) or owner.startswith(FOLDERS)):
            message = f"Only {owner} may assign to {receiver.type.name}.{attribute}. Give the class a method"
            context.api.fail(message, context.context, code=OWNED)
    return context.default_attr_type


def plugin(version: str) -> type[Plugin]:
    return StateOwners
