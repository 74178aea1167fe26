"""Merging two changes of a value loses nothing that only one of them changed."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dura_tui.actions.json_payload import absent, differences, merged, same

KEYS = st.sampled_from(["a", "b", "c"])
VALUES = st.recursive(
    st.sampled_from([None, True, False, 0, 1, "x"]),
    lambda inner: st.one_of(st.lists(inner, max_size=2), st.dictionaries(KEYS, inner, max_size=3)),
    max_leaves=6,
)


@pytest.mark.parametrize(
    ("base", "mine", "theirs", "both"),
    [
        ({"page": 1, "paused": False}, {"page": 1, "paused": True}, {"page": 9, "paused": False}, {"page": 9, "paused": True}),
        ({"a": {"b": 1, "c": 1}}, {"a": {"b": 2, "c": 1}}, {"a": {"b": 1, "c": 3}}, {"a": {"b": 2, "c": 3}}),
        ({"a": 1, "b": 1}, {"b": 1}, {"a": 1, "b": 2}, {"b": 2}),
        ({"a": 1}, {"a": 1, "new": 5}, {}, {"new": 5}),
        (1, 5, 3, 5),
        (1, 1, 3, 3),
        ([1], [1, 2], [3], [1, 2]),
    ],
)  # fmt: skip
def test_each_change_is_kept_and_where_both_changed_the_same_mine_is(
    base: Any, mine: Any, theirs: Any, both: Any
) -> None:
    assert same(merged(base, mine, theirs), both)


@given(VALUES, VALUES, VALUES)
def test_a_change_of_one_side_alone_is_the_result(base: Any, mine: Any, theirs: Any) -> None:
    assert same(merged(base, mine, base), mine)
    assert same(merged(base, base, theirs), theirs)
    assert same(merged(base, mine, mine), mine)


@given(VALUES, VALUES)
def test_differences_are_told_exactly_when_there_are_some(one: Any, other: Any) -> None:
    told = list(differences(one, other))
    assert bool(told) is not same(one, other)
    assert not any(absent(before) and absent(after) for _, before, after in told)
