"""The annotations of public names can be evaluated, as documentation tools and runtime checkers do."""

import inspect
from dataclasses import is_dataclass
from typing import get_type_hints

import pytest

import dura
from dura import records


@pytest.mark.parametrize("name", dura.__all__)
def test_the_hints_of_a_public_name_and_its_methods_resolve(name: str) -> None:
    found = getattr(dura, name)
    parts = [found]
    if inspect.isclass(found):
        for member, value in inspect.getmembers_static(found):
            function = getattr(value, "fget", None) or getattr(value, "__func__", value)
            if inspect.isfunction(function) and (member == "__init__" or not member.startswith("_")):
                parts.append(function)
    for part in parts:
        assert "lazy_import" not in repr(get_type_hints(part)), part


def test_the_hints_of_the_constructors_of_records_resolve() -> None:
    for name in records.__all__:
        if is_dataclass(found := getattr(records, name)):
            assert get_type_hints(found.__init__).keys() >= inspect.signature(found).parameters.keys(), name


def test_hints_name_the_real_classes() -> None:
    assert get_type_hints(dura.Dura.task)["limit"] == dura.Limit | None
    assert get_type_hints(dura.ScheduleInfo)["when"] == dura.Cron | dura.Every
    assert get_type_hints(dura.Context.spawn)["task"].__origin__ is dura.Task
