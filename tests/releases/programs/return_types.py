"""What a public call returns, or an attribute holds, in a spelling that only a change of the type changes."""

import ast
import inspect
import sys
from annotationlib import Format, get_annotations
from functools import cached_property
from typing import Any, ParamSpec, TypeVar, get_overloads


def of_function(function: Any) -> set[str]:
    """One type for each overload."""
    if isinstance(function, property | cached_property):
        function = function.fget if isinstance(function, property) else function.func
    if not inspect.isroutine(function) or not (getattr(function, "__module__", "") or "").startswith("dura"):
        return set()
    found = set()
    for each in get_overloads(function) or [function]:
        each = inspect.unwrap(each)
        if declared := _annotations(each).get("return"):
            owner = getattr(sys.modules[each.__module__], each.__qualname__.partition(".")[0], None)
            found.add(spelled(declared, _names(each.__module__, each, owner)))
    return found


def of_member(owner: type, name: str) -> set[str]:
    """Of a method, a property or a field."""
    for base in owner.__mro__:
        if base.__module__.startswith("dura") and (declared := _annotations(base).get(name)):
            return {spelled(declared, _names(base.__module__, base))}
    return of_function(getattr(owner, name, None))


def _annotations(owner: Any) -> dict[str, str]:
    return get_annotations(owner, format=Format.STRING)


def _names(module: str, *owners: Any) -> dict[str, Any]:
    parameters = (each for owner in owners for each in getattr(owner, "__type_params__", ()))
    return vars(sys.modules[module]) | {each.__name__: each for each in parameters}


def spelled(annotation: Any, names: dict[str, Any]) -> str:
    """Without modules, with `T` for each type variable, and with unions and literals in alphabetical order."""

    def spell(node: ast.expr) -> str:
        match node:
            case ast.BinOp(left, ast.BitOr(), right):
                return " | ".join(sorted(alternatives(left) | alternatives(right)))
            case ast.Subscript(ast.Name("Literal"), ast.Tuple(values)):
                return f"Literal[{', '.join(sorted(map(ast.unparse, values)))}]"
            case ast.Subscript(ast.Name("Literal"), _):
                return ast.unparse(node)
            case ast.Constant(str(name)):
                return name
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
