"""A store never runs a script twice, so an edit would make stores of the same version differ."""

import pytest

from releases.stores import checksums

pytestmark = pytest.mark.core


def test_migrations_and_functions_change_only_with_a_new_version() -> None:
    recorded, present = checksums.recorded(), checksums.present()
    assert present.keys() == recorded.keys(), "run `make schema`"
    assert checksums.extended(recorded, present) == recorded, "run `make schema`"
    assert recorded.keys() == present.keys()


def test_recording_adds_a_new_version_and_keeps_the_others() -> None:
    before = {"1": {"1.sql": "a", "functions.sql": "b"}}
    new = {"2": {"2.sql": "c", "functions.sql": "d"}}
    assert checksums.extended(before, {"1": {"1.sql": "a"}} | new) == before | new


@pytest.mark.parametrize("script", ["1.sql", "added.sql"])
def test_recording_refuses_a_change_to_a_recorded_version(script: str) -> None:
    with pytest.raises(SystemExit, match=script):
        checksums.extended({"1": {"1.sql": "a"}}, {"1": {"1.sql": "a", script: "b"}})
