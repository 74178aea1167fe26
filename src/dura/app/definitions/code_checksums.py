"""Tells the application's code from that of libraries, and computes checksums of it.

Stores hold the checksums, so their formulas must not change: unchanged code would then look changed, and could
take a message that was not meant for it. There are four of them:

- `checksum_of` tells whether a function may now accept a message that it has set aside.
- `fingerprint_of` tells whether a pool has new code for a task. It follows the objects in variables, so it also
  sees a patch in code that the task reaches through an object.
- `code_checksum` tells the monitor whether two pools have the same code. Processes with the same source must never
  differ, so it does not follow objects, which may depend on settings.
- `StepChecksums` gives the value that is stored with a step's outcome. It covers the code that the task reaches,
  and the constants that spell a part of the step's name.

Names that Python 3.15 imports lazily are left out, like imports inside a function. Their first use replaces a
proxy with the real object, so a checksum would otherwise depend on what the process has done so far.
"""

import ast
import inspect
import os
import re
import sys
import sysconfig
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import EnumType
from functools import lru_cache, partial
from importlib.util import resolve_name
from inspect import getattr_static, unwrap
from pathlib import Path
from types import CodeType, FrameType, FunctionType, MethodType, ModuleType, UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin
from zlib import crc32

from dura.app.definitions.step_options import Step
from dura.errors import InvalidValue, raised_by_dura
from dura.values.codecs.builder import codec_of

# --- the application's code ---------------------------------------------------------------------------------

_LIBRARIES: Final = (
    "<",
    # Find dura's folder through `co_filename`, which unlike `__file__` is relative in a frozen program.
    os.path.normcase(f"{Path((lambda: None).__code__.co_filename).parents[2]}{os.sep}"),
    *(os.path.normcase(sysconfig.get_path(each)) for each in ("stdlib", "purelib", "platlib")),
)

_INSTALLED: Final = re.compile(r".*[\\/](?:site|dist)-packages[\\/][^\\/]+")
"""Matches the folder of an installed package, even outside Python's own folders, as under `uv run --with`."""


def is_library(file: str, own_file: str = "") -> bool:
    """Whether a source file belongs to dura, to Python or to an installed package.

    An installed package that contains `own_file` counts as the application, unless it is installed in
    Python's own folders.
    """
    file = os.path.normcase(file)
    if file.startswith(_LIBRARIES):
        return True
    if "-packages" not in file or (package := _INSTALLED.match(file)) is None:
        return False
    own = _INSTALLED.match(os.path.normcase(own_file))
    return own is None or own[0] != package[0]


class OwnCode:
    """Recognises the stack frames of the application that defines a task, even if it is an installed package."""

    def __init__(self, function: Callable[..., Any]) -> None:
        function = unwrap(function)
        self.code = getattr(function, "__code__", None)
        self._file = getattr(self.code, "co_filename", None)
        package = str(getattr(function, "__module__", "")).partition(".")[0]
        self._package = None if package in ("dura", "functools") else package

    def has(self, frame: FrameType) -> bool:
        """Whether a frame executes the application's code."""
        file = frame.f_code.co_filename
        if file == self._file or not is_library(file):
            return True
        return str(frame.f_globals.get("__name__")).partition(".")[0] == self._package


# --- fingerprints -------------------------------------------------------------------------------------------


def members_of(kind: Any) -> set[str]:
    """Return the names of the alternatives of a union or a `Literal`, or the single name of any other type."""
    origin, parts = get_origin(kind), get_args(kind)
    if origin is Literal:
        return set(map(repr, parts))
    if origin is Annotated:
        return members_of(parts[0])
    if origin in (Union, UnionType):
        return {member for part in parts for member in members_of(part)}
    if hasattr(type(kind), "__value__"):  # An alias, such as `type Command = Renew | Cancel`.
        with suppress(NameError):
            return members_of(kind.__value__)
    return {codec_of(kind).wanted}


def checksum_of(function: Callable[..., Any]) -> int:
    """Return a checksum of the names, constants and union types that a function uses.

    The functions of the same package that it refers to are included.
    """
    return crc32(ascii(sorted(set(_used(inspect.unwrap(function), set())))).encode())


def fingerprint_of(reached: Iterable[Any], known: dict[int, Any]) -> str:
    """Return a checksum of the code that `reached_by` has found with the cache `known`.

    The values of variables do not count. Unlike `checksum_of`, whose formula existing stores rely on, this
    follows classes and other packages, and detects reordered calls.
    """
    checksums = {known[id(value)][1] for value in reached}
    return f"{crc32(ascii(sorted(checksums - {0})).encode()):08x}"


def reached_by(function: Callable[..., Any], known: dict[int, Any]) -> list[Any]:
    """Return what a function reaches through its globals and closures, apart from the functions of libraries.

    `known` is a cache that consecutive calls may share.
    """
    package = str(getattr(function, "__module__", "")).partition(".")[0]
    found, seen, left = [], {id(function)}, [function]
    while left:
        value = left.pop()
        # Skip library functions, except in the task's own package, which may itself be installed.
        if (
            type(value) is FunctionType
            and is_library(value.__code__.co_filename)
            and _package(value) != package
        ):
            reached = enclosed(value)  # A library's decorator may wrap application code.
        else:
            if id(value) not in known:
                known[id(value)] = (value, _checksum(value), _reached_from(value))
            reached = known[id(value)][2]
            found.append(value)
        left += [each for each in reached if id(each) not in seen]
        seen.update(map(id, reached))
    return list({id(each): each for each in found}.values())


def with_nested(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object, and those of the functions and classes that it defines."""
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from with_nested(each)


def names_in(code: CodeType) -> frozenset[str]:
    """Return the names of the globals and attributes that code uses, including its nested code."""
    return frozenset(name for each in with_nested(code) for name in each.co_names)


def enclosed(function: FunctionType) -> list[Any]:
    """Return what a function wraps, and the values of its closure."""
    return [vars(function).get("__wrapped__"), *closure_of(function)]


def through_modules(values: Iterable[Any], names: Collection[str]) -> list[Any]:
    """Return the values, plus the attributes with these names of every module among the values.

    Nested modules are searched too, so that `package.module.function` is found.
    """
    found, modules = list(values), set()
    for each in found:  # The loop also visits the values that it appends.
        if type(each) is ModuleType and each not in modules:
            modules.add(each)
            found += eager_values(vars(each), names)
    return found


def _checksum(value: Any) -> int:
    """Return a checksum of a function's bytecode, ignoring file and line numbers, or 0 for a non-function."""
    if type(value) is not FunctionType:
        return 0
    parts = [
        (code.co_code, code.co_names, [each for each in code.co_consts if type(each) is str])
        for code in with_nested(value.__code__)
    ]
    return crc32(ascii(parts).encode())


def _reached_from(value: Any) -> list[Any]:
    """Return the objects through which calling `value` may reach more code, without running application code."""
    kind = type(value)
    if kind is FunctionType:
        names = names_in(value.__code__)
        found = through_modules([*eager_values(value.__globals__, names), *enclosed(value)], names)
        return [each for each in found if each is not None and type(each) is not ModuleType]
    if kind in (MethodType, classmethod, staticmethod):
        return [value.__func__, getattr(value, "__self__", None)]
    if kind is partial:
        return [value.func]
    if issubclass(kind, type):
        methods = (FunctionType, classmethod, staticmethod)
        return [*value.__bases__, *(each for each in list(vars(value).values()) if type(each) in methods)]
    return [kind, inspect.getattr_static(value, "__wrapped__", None)]


def _used(function: Any, seen: set[Any]) -> Iterator[str]:
    # Compare types directly, because `isinstance` would evaluate an application's lazy proxy.
    if type(function) is not FunctionType or function in seen:
        return
    seen.add(function)
    codes, names = with_nested(function.__code__), names_in(function.__code__)
    yield from names
    yield from (repr(each) for code in codes for each in code.co_consts if type(each) in (str, int, tuple))
    values = [*map(function.__globals__.get, names), *closure_of(function)]
    values += [vars(each).get(name) for each in values if type(each) is ModuleType for name in names]
    for value in values:
        if type(value) is FunctionType and _package(value) == _package(function):
            yield from _used(value, seen)
        elif type(value) is UnionType or type(value).__module__ == "typing":
            with suppress(InvalidValue):  # A type that dura cannot store is irrelevant to messages.
                yield repr(sorted(members_of(value)))


def closure_of(function: FunctionType) -> Iterator[Any]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The cell is empty.
            yield cell.cell_contents


def _package(function: FunctionType) -> str:
    return str(function.__module__).partition(".")[0]


# --- a pool's code ------------------------------------------------------------------------------------------

_PYTHON: Final = f"{sys.implementation.name}-{sys.hexversion:x}-{sys.flags.optimize}"
"""Identifies the Python compiler. Another compiler makes different bytecode from the same source."""


def code_checksum(function: Callable[..., Any]) -> dict[str, str]:
    """Return the checksum of a function and of the application's functions and classes that it names.

    The result maps the compiler's name to the checksum, since checksums of different compilers cannot be
    compared.
    """
    checksums = {checksum for checksum, _ in _own_code(function)}
    compiler = f"{_PYTHON}-lazy" if are_all_lazy() else _PYTHON
    return {compiler: f"{crc32(ascii(sorted(checksums)).encode()):08x}"}


def may_name(function: Callable[..., Any], *names: str) -> bool:
    """Whether a function, or a function of the application that it names, uses one of these names. True if in doubt."""
    found = [used for _, used in _own_code(function)]
    return not found or any(not used.isdisjoint(names) for used in found)


def _own_code(function: Callable[..., Any]) -> Iterator[tuple[int, frozenset[str]]]:
    """Yield the result of `compiled` for a function, and for each of the application's functions that it names."""
    package = _top_package(inspect.unwrap(function))
    seen, left = {id(function)}, [function]
    while left:
        value = left.pop()
        reached = _parts(value)
        if type(value) is FunctionType and _is_own(value, package):
            checksum, names = compiled(value.__code__)
            yield checksum, names
            reached += through_modules(eager_values(value.__globals__, names), names)
        for each in reached:
            if id(each) not in seen:
                seen.add(id(each))
                left.append(each)


def _top_package(function: Callable[..., Any]) -> str:
    """Return the top package of a function, which is the same whether its module is imported or run with `-m`."""
    names = getattr(function, "__globals__", {})
    return str(getattr(names.get("__spec__"), "name", names.get("__name__"))).partition(".")[0]


def _is_own(function: FunctionType, package: str) -> bool:
    """Return whether a function is part of the application, which may itself be an installed package."""
    file = function.__code__.co_filename
    # Generated code, such as the `__hash__` that attrs writes, may differ from process to process.
    return not file.startswith("<") and (not is_library(file) or _top_package(function) == package != "dura")


def _parts(value: Any) -> list[Any]:
    """Return the bases and methods of a class, or what a decorator wraps. No code of the application runs."""
    kind = type(value)
    if kind in (classmethod, staticmethod):
        return [value.__func__]
    if kind is property:
        return [value.fget]
    if issubclass(kind, type):
        methods = (FunctionType, classmethod, staticmethod, property)
        return [*value.__bases__, *(each for each in list(vars(value).values()) if type(each) in methods)]
    if kind is FunctionType:
        return enclosed(value)
    return [inspect.getattr_static(value, "__wrapped__", None)] if callable(value) else []


@lru_cache(maxsize=4096)
def compiled(code: CodeType) -> tuple[int, frozenset[str]]:
    """Return a checksum of the code's instructions and constants, and the names that the code uses.

    The file name and the line numbers do not affect the checksum.
    """
    parts = [(each.co_code, each.co_names, _constant(each.co_consts)) for each in with_nested(code)]
    return crc32(ascii(parts).encode()), names_in(code)


def _constant(value: Any) -> str:
    """Return a constant as text. The text depends neither on the order of a set nor on a memory address."""
    if isinstance(value, tuple):
        return f"({','.join(map(_constant, value))})"
    if isinstance(value, frozenset):
        return f"{{{','.join(sorted(map(_constant, value)))}}}"
    if isinstance(value, int):
        return hex(value)  # Python limits the length of decimal numbers.
    return "" if isinstance(value, CodeType) else ascii(value)


# --- steps --------------------------------------------------------------------------------------------------

_FIELD: Final = re.compile(r"\{[^{}]*\}|%(?:\(\w+\))?[\d.]*[a-z]")
"""A field of a format string, which a step's name has replaced by a value."""

_MAX_ITEMS: Final = 200
_MAX_DEPTH: Final = 3
"""Bounds for a constant collection. A larger one is data, and would slow down every step."""


class StepChecksums:
    """Computes the checksums of one task's steps. `reached` is what `reached_by` returns for its function."""

    def __init__(self, reached: Sequence[Any]) -> None:
        functions = [each for each in reached if type(each) is FunctionType]
        self.covered = {code for each in functions for code in with_nested(each.__code__)}
        """The code whose changes the checksums show."""
        codes = [compiled(each.__code__) for each in functions]
        self._code = crc32(ascii(sorted({checksum for checksum, _ in codes})).encode())
        names = {name for _, used in codes for name in used if not name.startswith("__")}
        self._modules: list[dict[str, Any]] = []
        self._names: list[str] = []
        """The globals that hold a string. They are read for each step, since a test may assign them."""
        self._texts = [text for each in reached for text in _texts_of_code(each, names)]
        for module in _modules_of(functions, names):
            for name in names.intersection(module.copy()):
                for value in eager_values(module, [name]):
                    if type(value) is str:
                        self._modules.append(module)
                        self._names.append(name)
                    else:
                        self._texts += _texts_in(value, is_constant=name.isupper())
        self._known: tuple[list[Any] | None, Callable[[str], str]] = None, str
        """The values that those globals had last, and what computes a step's checksum for these values."""

    def of(self, step: str) -> str:
        """Return the checksum for the step with this name."""
        values, (known, checksum) = list(map(dict.get, self._modules, self._names)), self._known
        if values != known:
            texts = [*self._texts, *(each for each in values if type(each) is str)]
            parts = sorted(part for text in texts for part in _FIELD.split(text) if part)
            checksum = lru_cache(partial(_step_checksum, self._code, parts))
            self._known = values, checksum
        return checksum(step)


def _step_checksum(code: int, parts: Sequence[str], step: str) -> str:
    spelled = "\0".join(filter(step.__contains__, parts))
    return f"{crc32(spelled.encode(errors='replace'), code):08x}"


def _modules_of(functions: Sequence[FunctionType], names: set[str]) -> Iterator[dict[str, Any]]:
    """Yield the globals of the functions, and those of the modules that they name, each once."""
    own = {id(each.__globals__): each.__globals__ for each in functions}
    values = [value for each in own.values() for value in eager_values(each, names.intersection(each.copy()))]
    named = (vars(each) for each in through_modules(values, names) if type(each) is ModuleType)
    yield from (own | {id(each): each for each in named}).values()


def _texts_of_code(value: Any, names: set[str]) -> Iterator[str]:
    """Yield the strings in a function's defaults and closure, in the attributes of a class, or a task's name."""
    if type(value) is FunctionType:
        for each in (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values(), *closure_of(value)):
            yield from _texts_in(each, is_constant=False)
    elif issubclass(type(value), EnumType):
        for name, member in value.__members__.items():
            yield from (name, *_texts_in(member._value_, is_constant=True))
    elif issubclass(type(value), type):
        attributes = vars(value).copy()
        for name in names.intersection(attributes):
            yield from _texts_in(attributes[name], is_constant=name.isupper())
    elif callable(value) and (definition := getattr_static(value, "definition", None)) is not None:
        yield from _texts_in(getattr_static(definition, "name", None), is_constant=False)


def _texts_in(value: Any, *, is_constant: bool, depth: int = 0) -> Iterator[str]:
    """Yield the strings in a value. A mutable one counts only if it has a constant's name, which is in capitals."""
    kind, items = type(value), None  # `isinstance` would evaluate an application's lazy proxy.
    if kind is str:
        yield value
    elif kind is Step:
        yield value.name
    elif issubclass(kind, tuple | frozenset) or (is_constant and kind in (list, set)):
        items = list(value)
    elif is_constant and issubclass(kind, Mapping) and kind.__module__ == "builtins":
        items = [each for pair in value.copy().items() for each in pair]
    if items is not None and len(items) <= _MAX_ITEMS and depth < _MAX_DEPTH:
        for each in items:
            yield from _texts_in(each, is_constant=is_constant, depth=depth + 1)


# --- lazy imports -------------------------------------------------------------------------------------------


def eager_values(namespace: Mapping[str, Any], names: Iterable[str]) -> list[Any]:
    """Return the values of these names in a module's namespace, without those that it imports lazily."""
    file, lazy = namespace.get("__file__"), frozenset[str]()
    if type(file) is str and file.endswith(".py"):
        listed = namespace.get("__lazy_modules__", ())
        is_list = type(listed) in (list, tuple, set, frozenset)  # Other containers may match any name.
        modules = frozenset(listed) if is_list and not are_all_lazy() else None
        lazy = _lazy_names(file, getattr(namespace.get("__spec__"), "parent", None), modules)
    return [namespace.get(name) for name in names if name not in lazy]


def are_all_lazy() -> bool:
    """Whether ordinary imports are lazy too, as with `-X lazy_imports=all`."""
    return sys.get_lazy_imports() == "all"


@lru_cache(maxsize=4096)
def _lazy_names(file: str, package: str | None, modules: frozenset[str] | None) -> frozenset[str]:
    """Return the global names that a source file imports lazily.

    `modules` lists the modules that are imported lazily even without the `lazy` keyword; None means all.
    """
    try:
        with open(file, "rb") as opened:
            source = opened.read()
        if modules is not None and b"lazy" not in source:
            return frozenset()
        tree = ast.parse(source, file)
    except raised_by_dura(OSError, SyntaxError, ValueError):
        return frozenset()
    return frozenset(
        name
        for name, module, has_keyword in _imports(tree, package)
        if has_keyword or modules is None or module in modules
    )


def _imports(node: ast.AST, package: str | None) -> Iterator[tuple[str, str, bool]]:
    """Yield each global that an import binds, the imported module, and whether the statement says `lazy`."""
    has_keyword = bool(getattr(node, "is_lazy", False))
    if isinstance(node, ast.Import):
        for each in node.names:
            yield each.asname or each.name.partition(".")[0], each.name, has_keyword
    elif isinstance(node, ast.ImportFrom):
        module = "." * node.level + (node.module or "")
        with suppress(ImportError):  # A script has no package to resolve against.
            module = resolve_name(module, package)
        for each in node.names:
            yield each.asname or each.name, module, has_keyword
    elif not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef | ast.expr):
        for child in ast.iter_child_nodes(node):
            yield from _imports(child, package)
