"""An order is killed after every call: it charges once, and refunds if the answer is no."""

import sys
from pathlib import Path

import pytest

from dura import DurableEngine
from support.processes import forked
from support.stores.stores import Address

pytestmark = pytest.mark.core

PROGRAM = Path(__file__).with_name("order.py")


@pytest.mark.crash
@pytest.mark.session
@pytest.mark.parametrize("kind", ["sync", "async"])
@pytest.mark.parametrize(
    ("answer", "effects"),
    [("yes", ["charge", "receipt o1", "result ch_o1"]), ("no", ["charge", "refund ch_o1", "failed GiveUp"])],
)
def test_an_order_survives_every_kill_and_has_each_effect_once(
    kind: str, answer: str, effects: list[str], tmp_path: Path, path: Address
) -> None:
    command = [sys.executable, str(PROGRAM), str(tmp_path), kind, answer, str(path)]
    killed = 0
    while abs(code := forked.run(command, check=False, timeout=60).returncode) == 9:
        killed += 1
    assert code == 0
    assert killed == (4 if answer == "yes" else 2)
    assert (tmp_path / "effects").read_text().splitlines() == effects
    assert DurableEngine(path).check() == ()
