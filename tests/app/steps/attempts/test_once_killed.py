"""A worker is killed at every point around a step with `once`, which is never called again without a new answer."""

import os
import sys
from pathlib import Path

import pytest

from dura import DurableEngine
from support.processes import forked
from support.scenarios.kinds import both_kinds
from support.stores.stores import Address

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("charge_once.py")

EXPECTED = {
    "before begin_once, 0": "call answer call",
    "after begin_once, 0": "answer call answer call",
    "in the call, 1": "call answer call",
    "before postpone, 1": "call answer call",
    "after postpone, 1": "call answer call",
    "before _look, 1": "call answer call",
    "after _look, 1": "call answer call",
    "before permit_call, 1": "call answer call",
    "after permit_call, 1": "call answer call",
    "before begin_once, 1": "call answer call",
    "after begin_once, 1": "call answer answer call",
    "in the call, 2": "call answer call answer call",
    "before save_all, 2": "call answer call answer call",
    "after save_all, 2": "call answer call",
}
"""By the point of the kill and the number of calls until then."""


@pytest.mark.crash
@pytest.mark.session
@both_kinds
def test_a_step_that_is_killed_at_any_point_is_never_called_again_unasked(
    kind: str, tmp_path: Path, path: Address
) -> None:
    (folder := tmp_path / "ledgers").mkdir()
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, str(PROGRAM), str(folder), kind, str(path), *EXPECTED]
    forked.run(command, check=True, timeout=600, env=environment)
    happened = {}
    for number, point in enumerate(EXPECTED):
        *lines, result = (folder / str(number)).read_text().splitlines()
        assert result == "result ch_1"
        # A kill can come between noting an answer and giving it. The next worker then notes it again.
        kept = [line for place, line in enumerate(lines) if line == "call" or line not in lines[:place]]
        happened[point] = " ".join(line.split()[0] for line in kept)
    assert happened == EXPECTED
    assert DurableEngine(path).check() == ()
