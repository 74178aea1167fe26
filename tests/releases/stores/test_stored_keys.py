"""A program refuses a store of a newer format, and nothing else keeps it from misreading newer JSON."""

import pytest

from releases.stores import stored_keys

pytestmark = pytest.mark.slow

BEFORE = {"format": 19, "keys": {"tasks.ending": [".reason", ".state"]}}


def test_the_stored_json_changes_only_with_a_new_format(tmp_path):
    recorded, present = stored_keys.recorded(), stored_keys.present(tmp_path)
    stored_keys.require_new_format(recorded, present)
    assert recorded == present, "run `make schema`"


@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ({"tasks.ending": [".reason", ".state", ".by"]}, r"\+tasks.ending.by"),
        ({"tasks.ending": [".state"]}, "-tasks.ending.reason"),
        ({"tasks.ending": [".reason", ".state"], "runs.lost": [".at"]}, r"\+runs.lost.at"),
    ],
)
def test_other_keys_are_recorded_only_for_a_new_format(keys, named):
    with pytest.raises(SystemExit, match=named):
        stored_keys.require_new_format(BEFORE, {"format": 19, "keys": keys})
    stored_keys.require_new_format(BEFORE, {"format": 20, "keys": keys})
