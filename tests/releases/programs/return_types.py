"""What a public call returns, or an attribute holds, in a spelling that only a change of the type changes."""

import ast
import inspect
import sys
from functools import cached_property
from typing import Any, ParamSpec, TypeVar, get_overloads


def of_function(function: Any) -> set[str]:
    """One type for each overload."""
    if isinstance(function, property | cached_property):
        function = function.fget if isinstance(function, property) else function.func
    if not inspect.isroutine(function) or not (getattr(function, "__module__", "") or "").startswith("dura"):
        return set()
    declared = [inspect.get_annotations(each).get("return") for each in get_overloads(function) or [function]]
    return {spelled(each, vars(sys.modules[function.__module__])) for each in declared if each is not None}


def of_member(owner: type, name: str) -> set[str]:
    """Of a method, a property or a field."""
    for base in owner.__mro__:
        if base.__module__.startswith("dura") and (declared := inspect.get_annotations(base).get(name)):
            return {spelled(declared, vars(sys.modules[base.__module__]))}
    return of_function(getattr(owner, name, None))


def spelled(annotation: Any, names: dict[str, Any]) -> str:
    """Without modules, with `T` for each type variable, and with unions and literals in alphabetical order."""

    def spell(node: ast.expr) -> str:
        match node:
            case ast.BinOp(left, ast.BitOr(), right):
                return " | ".join(sorted(alternatives(left) | alternatives(right)))
            case ast.Subscript(ast.Name("Literal"), ast.Tuple(values)):
                return f"Literal[{', '.join(sorted(map(spell, values)))}]"
            case ast.Subscript(generic, arguments):
                return f"{spell(generic)}[{spell(arguments)}]"
            case ast.Tuple(parts):
                return ", ".join(map(spell, parts))
            case ast.List(parts):
                return f"[{', '.join(map(spell, parts))}]"
            case ast.Attribute(_, name):
                return name
            case ast.Name(name) if isinstance(names.get(name), TypeVar | ParamSpec):
                return "T"
        return ast.unparse(node)

    def alternatives(node: ast.expr) -> set[str]:
        if isinstance(node, ast.BinOp):
            return alternatives(node.left) | alternatives(node.right)
        return {spell(node)}

    text = getattr(annotation, "__forward_arg__", annotation)  # A named tuple wraps its annotations.
    return spell(
        ast.parse(text if isinstance(text, str) else inspect.formatannotation(text), mode="eval").body
    )
