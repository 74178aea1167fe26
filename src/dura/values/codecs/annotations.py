"""Evaluates type annotations, which may be strings or deferred."""

import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Callable, Mapping
from typing import (
    Any,
    Final,
    ForwardRef,
    Generic,
    TypeVar,
    TypeVarTuple,
    get_args,
    get_origin,
    get_type_hints,
)

_QUALIFIERS: Final = frozenset({"Annotated", "Required", "NotRequired", "ReadOnly", "Final"})
"""These are matched by name, because `typing_extensions` has its own versions for older Pythons."""


_PACKAGES: Final = ("annotated_types", "pydantic")
"""The packages whose constraints count. They are recognized by name, since dura does not import them."""


class Unreadable:
    """A placeholder for an annotation that uses a name which does not exist at run time."""

    def __init__(self, annotation: object) -> None:
        self.text = text_of(annotation) or repr(annotation)


def text_of(annotation: object) -> str | None:
    """Return the source text of a string annotation or a `ForwardRef`, or None for any other annotation."""
    if isinstance(annotation, ForwardRef):
        return annotation.__forward_arg__
    return annotation if isinstance(annotation, str) else None


def is_qualifier(origin: Any) -> bool:
    """Whether the origin of an annotation only wraps a type, which is its first argument."""
    return (
        origin is not None
        and (getattr(origin, "__name__", None) or str(origin).rpartition(".")[2]) in _QUALIFIERS
    )


def is_alias(generic: Any) -> bool:
    """Whether an annotation is an alias, such as the `type` statement makes."""
    return hasattr(type(generic), "__value__") or "__value__" in getattr(generic, "__dict__", ())


def is_of_pydantic(annotation: Any) -> bool:
    """Return whether pydantic defines the schema of this type. dura uses pydantic only for such types."""
    return "pydantic" in sys.modules and (
        hasattr(annotation, "__get_pydantic_core_schema__") or "__pydantic_core_schema__" in vars(annotation)
    )


def is_constraint(item: Any) -> bool:
    """Whether an item in the metadata of an `Annotated` is an object of pydantic or annotated-types."""
    is_model = hasattr(item, "__pydantic_validator__")  # Its fields are the application's own data.
    return not is_model and any(cls.__module__.partition(".")[0] in _PACKAGES for cls in type(item).__mro__)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return `inspect.signature(function)`, without failing on annotations that use undefined names."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def annotations_of(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or a class body, without failing on undefined names."""
    return get_annotations(owner, format=Format.FORWARDREF)


def read(annotation: Any, names: Mapping[str, Any]) -> Any:
    """Evaluate an annotation, including strings nested in it. Return an `Unreadable` if that fails.

    `names` is the namespace in which the annotation was written.
    """
    if isinstance(annotation, type) and not get_args(annotation):
        return annotation
    owner = type("Owner", (), {"__annotations__": {"it": annotation}})
    try:
        known = dict(names)
        return get_type_hints(owner, known, known, include_extras=True)["it"]
    except Exception:  # noqa: BLE001 - an annotation is the application's code
        return Unreadable(annotation)


def names_of_function(function: Callable[..., Any]) -> dict[str, Any]:
    """Return the names that the annotations of a function can use."""
    function = inspect.unwrap(function)
    names = dict(getattr(function, "__globals__", {}))
    code, cells = getattr(function, "__code__", None), getattr(function, "__closure__", None)
    for name, cell in zip(code.co_freevars if code else (), cells or (), strict=True):
        try:
            names[name] = cell.cell_contents
        except ValueError:  # The closure variable has not been assigned yet.
            continue
    return names | {parameter.__name__: parameter for parameter in getattr(function, "__type_params__", ())}


def fields_of_class(cls: type, arguments: tuple[Any, ...]) -> dict[str, Any]:
    """Return the annotations in the body of a class and its bases, by name, for these type `arguments`."""
    found: dict[str, Any] = {}
    variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    for base, known in _with_bases(cls, variables):
        module = sys.modules.get(base.__module__)
        parameters = {parameter.__name__: parameter for parameter in getattr(base, "__type_params__", ())}
        names = {**vars(base), **(vars(module) if module else {}), **parameters, base.__name__: base}
        for name, annotation in annotations_of(base).items():
            found[name] = _replaced(read(annotation, names), known)
    return found


def with_arguments(alias: Any, meaning: Any, arguments: tuple[Any, ...]) -> Any:
    """Return the meaning of a generic alias, with its variables bound in the order in which it declares them."""
    declared, left = alias.__type_params__, list(arguments)
    bound: dict[Any, list[Any]] = {}
    for variable in declared:
        count = max(len(arguments) - len(declared) + 1, 0) if isinstance(variable, TypeVarTuple) else 1
        if left or not count:
            bound[variable], left = left[:count], left[count:]
    if isinstance(meaning, TypeVar):
        return bound.get(meaning, [meaning])[0]
    of_model = getattr(meaning, "__pydantic_generic_metadata__", {}).get("parameters")
    used = of_model or getattr(meaning, "__parameters__", ())
    return meaning[tuple(each for one in used for each in bound.get(one, [one]))] if used else meaning


def _with_bases(cls: type, variables: Mapping[Any, Any]) -> list[tuple[type, Mapping[Any, Any]]]:
    """Return the class and its bases, bases first, each with the values of its type variables.

    For `class Orders(Page[Order])`, the type variable of `Page` has the value `Order`.
    """
    known: dict[type, Mapping[Any, Any]] = {cls: variables}
    for base in cls.__mro__:
        for alias in vars(base).get("__orig_bases__", ()):
            origin = get_origin(alias)
            if isinstance(origin, type) and origin is not Generic:
                arguments = (_replaced(each, known.get(base, {})) for each in get_args(alias))
                known[origin] = dict(zip(getattr(origin, "__parameters__", ()), arguments, strict=False))
    return [(base, known.get(base, {})) for base in reversed(cls.__mro__)]


def _replaced(annotation: Any, variables: Mapping[Any, Any]) -> Any:
    """Replace the type variables in an annotation: `list[T]` becomes `list[int]`."""
    if isinstance(annotation, TypeVar):
        return variables.get(annotation, annotation)
    parameters = getattr(annotation, "__parameters__", ())
    if not parameters or isinstance(annotation, type):
        return annotation
    return annotation[tuple(variables.get(each, each) for each in parameters)]
