"""One application gives the same results and effects, in whichever way its workers are run."""

import json

import pytest

from simulations.pool_modes.catalog import WAYS
from simulations.pool_modes.running import differences_in
from support.runner.needs import require_group

pytestmark = [
    pytest.mark.crash,
    pytest.mark.slow,
    pytest.mark.release,
    pytest.mark.posix(reason="stops and kills workers with signals"),
]


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if way.is_main else pytest.mark.sqlite) for name, way in WAYS.items()],
)
def test_every_case_has_its_result_and_effects(name, tmp_path, server):
    require_group("test", "sqlalchemy", "django", "watchfiles")
    found = differences_in(name, tmp_path, server, with_sqlalchemy=True, within=240)
    assert not found, json.dumps(found, indent=2)
