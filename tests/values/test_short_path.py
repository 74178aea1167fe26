"""Small plain values skip most checks, and must get the same verdict as all others."""

import inspect
import sys
from itertools import combinations
from typing import Any

import pytest

from dura import NotStorable
from dura.values.codecs.builder import codec_of
from dura.values.codecs.signatures import parameters
from dura.values.stored_json import decode, encode

ORDER = {"id": 7, "lines": [{"item": "tea", "price": 1.5}], "note": None}


@pytest.mark.parametrize(
    ("annotation", "value"), [(Any, ORDER), (dict, ORDER), (list, [ORDER]), (float, 1.5)]
)
def test_plain_json_is_stored_with_four_calls(annotation, value):
    codec, calls, before = codec_of(annotation), [], sys.getprofile()
    sys.setprofile(lambda frame, event, _: event == "call" and calls.append(frame.f_globals["__name__"]))
    try:
        stored = decode(encode(codec.dump(value), "it", dumped=True))
    finally:
        sys.setprofile(before)
    assert (stored, sum(name.startswith("dura.") for name in calls)) == (value, 4)


@pytest.mark.parametrize("padding", [0, 1000])
@pytest.mark.parametrize("part", [float("inf"), (1,), {1: 2}, 10**5000, b""], ids=range(5))
def test_what_is_not_plain_json_is_refused_in_a_value_of_any_size(part, padding):
    with pytest.raises(NotStorable):
        codec_of(dict).dump({"a": [0] * padding, "b": [part]})


@pytest.mark.parametrize(
    "function",
    [
        lambda a, b=1, *, c, d=2: None,
        lambda a=1, /, b=2: None,
        lambda a, *rest, c=1, **more: None,
        lambda a, b: None,
    ],
    ids=range(4),
)
def test_arguments_are_bound_as_python_binds_them(function):
    for count in range(4):
        for names in (each for size in range(3) for each in combinations("dcba", size)):
            args, kwargs = tuple(range(count)), {name: name for name in names}
            try:
                bound = inspect.signature(function).bind(*args, **kwargs).arguments
            except TypeError:
                with pytest.raises(TypeError):
                    parameters(function).dump(args, kwargs)
            else:
                assert encode(parameters(function).dump(args, kwargs), "it") == encode(bound, "it")
