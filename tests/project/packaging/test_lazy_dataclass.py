"""dura's dataclasses get their methods at their first use. Nothing else may tell them from standard ones."""

import copy
import dataclasses
import inspect
import json
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import KW_ONLY, FrozenInstanceError, asdict, field, fields, replace
from functools import partial
from itertools import count
from typing import ClassVar

import pydantic
import pytest

from dura import TaskRef
from dura.base.runtime import lazy_dataclass

pytestmark = pytest.mark.slow

DESCRIBES_EVERY_CLASS = """
import dataclasses, importlib, inspect, json, pkgutil, re, sys
import dura
from dura.base.runtime import lazy_dataclass

if sys.argv[1] == "standard":
    lazy_dataclass.dataclass = dataclasses.dataclass
found = {}
for module in pkgutil.walk_packages(dura.__path__, "dura."):
    if not re.search("contrib|__main__|win32", module.name):
        for name, cls in list(vars(importlib.import_module(module.name)).items()):
            if isinstance(cls, type) and cls.__module__ == module.name and dataclasses.is_dataclass(cls):
                # A field's own `type` may be a forward reference, so the signature stands for it.
                parts = [re.sub("type=.*,default=", "", repr(field)) for field in dataclasses.fields(cls)]
                parts += [cls.__dataclass_params__, inspect.signature(cls)]
                parts += [cls.__match_args__, sorted(vars(cls).get("__slots__", ())), cls.__hash__ is None]
                parts += [sorted(vars(cls).keys() - {"__annotations_cache__"}), cls.__mro__]
                found[f"{module.name}.{name}"] = re.sub("0x[0-9a-f]+", "", repr(parts))
print(json.dumps(found))
"""


def declare(decorator):
    @decorator(frozen=True, slots=True)
    class Parcel:
        UNIT: ClassVar[str] = "g"
        weight: int
        _: KW_ONLY
        marks: tuple[str, ...] = field(default_factory=tuple)

        @property
        def label(self):
            return f"{self.weight} {self.UNIT}"

    @decorator(frozen=True, slots=True, kw_only=True)
    class Insured(Parcel):
        value: int = field(default=5, repr=False)

        @property
        def label(self):
            return f"{super().label}, insured"

    @decorator(slots=True)
    class Scale:
        load: int = 0

    @decorator(slots=True, eq=False, repr=False)
    class Van:
        load: int = 0

    return Parcel, Insured, Scale, Van


def raised_by(call):
    with pytest.raises((TypeError, AttributeError)) as raised:
        call()
    return raised.type, str(raised.value)


def subclass(base):
    return dataclasses.make_dataclass("Boxed", [("box", int, 1)], bases=(base,), frozen=True)


def restored(cls, state):
    """What `pickle` does in a process that has not used the class yet."""
    (instance := cls.__new__(cls)).__setstate__(state)
    return instance


USES = {
    "repr": lambda parcel, insured, scale, van: repr(insured(1, marks=("a",))),
    "equality": lambda parcel, insured, scale, van: (parcel(1) == parcel(1), parcel(1) == insured(1)),
    "hash": lambda parcel, insured, scale, van: hash(insured(1)),
    "no hash": lambda parcel, insured, scale, van: raised_by(lambda: hash(scale())),
    "identity": lambda parcel, insured, scale, van: (van() == van(), len({van(), van()}), repr(van())[0]),
    "super": lambda parcel, insured, scale, van: insured(2).label,
    "fields": lambda parcel, insured, scale, van: [each.name for each in fields(insured)],
    "signature": lambda parcel, insured, scale, van: str(inspect.signature(insured)),
    "replace": lambda parcel, insured, scale, van: asdict(
        copy.replace(replace(insured(1), value=2), weight=3)
    ),
    "copy": lambda parcel, insured, scale, van: (asdict(copy.deepcopy(parcel(1))), copy.copy(scale(2)).load),
    "restored": lambda parcel, insured, scale, van: repr(restored(parcel, [1, ()])),
    "frozen": lambda parcel, insured, scale, van: raised_by(lambda: setattr(insured(1), "weight", 2)),
    "new attribute": lambda parcel, insured, scale, van: raised_by(lambda: setattr(parcel(1), "other", 2)),
    "slots": lambda parcel, insured, scale, van: raised_by(lambda: setattr(scale(), "other", 2)),
    "wrong call": lambda parcel, insured, scale, van: raised_by(lambda: insured(1, 2)),
    "subclass": lambda parcel, insured, scale, van: asdict(subclass(insured)(1, box=3)),
    "pydantic": lambda parcel, insured, scale, van: asdict(
        pydantic.TypeAdapter(insured).validate_python({"weight": "4"})
    ),
}


@pytest.mark.parametrize("use", USES)
def test_the_first_use_and_later_ones_are_those_of_a_standard_dataclass(use):
    expected = USES[use](*declare(dataclasses.dataclass))
    classes = declare(lazy_dataclass.dataclass)
    assert [USES[use](*classes), USES[use](*classes)] == [expected, expected]


def test_every_dataclass_of_dura_is_what_the_standard_decorator_would_make():
    standard, lazy = (
        json.loads(subprocess.check_output([sys.executable, "-c", DESCRIBES_EVERY_CLASS, kind], timeout=120))
        for kind in ("standard", "lazy")
    )
    assert len(standard) > 200
    assert lazy == standard


def test_a_new_process_can_unpickle_a_record():
    record = TaskRef(task_id="t", run_id="r", attempt=1, created=True)
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer))"
    printed = subprocess.check_output(
        [sys.executable, "-c", program], input=pickle.dumps(record), timeout=120
    )
    assert printed.decode().strip() == repr(record)


def test_a_first_use_imports_nothing():
    """By then, the process may have given up the permission to read Python's files."""
    program = (
        "import sys; from dura import TaskRef; before = set(sys.modules)\n"
        "hash(TaskRef(task_id='t', run_id='r', attempt=1, created=True))\n"
        "assert set(sys.modules) == before, set(sys.modules) - before"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


def test_threads_can_use_a_class_for_the_first_time_together():
    barrier = threading.Barrier(4)

    def use(classes):
        barrier.wait()
        return repr(classes[1](1)), classes[3](2).load

    with ThreadPoolExecutor(4) as threads:
        for _ in range(20):
            classes = declare(lazy_dataclass.dataclass)
            assert len(set(threads.map(use, [classes] * 4))) == 1


def test_a_first_use_can_be_repeated_wherever_it_was_interrupted():
    for number in count(1):
        parcel = declare(lazy_dataclass.dataclass)[0]
        if not is_interrupted(partial(parcel, 1), at_event=number):
            break
        assert asdict(parcel(1)) == {"weight": 1, "marks": ()}
        with pytest.raises(FrozenInstanceError):
            parcel(1).other = 2
    assert number > 50


def is_interrupted(call, at_event):
    events = count(1)

    def trace(frame, event, argument):
        if frame.f_code.co_filename == lazy_dataclass.__file__ and next(events) == at_event:
            raise KeyboardInterrupt
        return trace

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    except KeyboardInterrupt:
        return True
    finally:
        sys.settrace(earlier)
    return False
