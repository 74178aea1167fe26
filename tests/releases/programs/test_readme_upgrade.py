"""The program in a release's README finishes its waiting orders after an upgrade. The release's code comes from git."""

import os
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import dura
from dura import DurableEngine
from releases.stores import history
from support.stores.stores import Address, rows

pytestmark = pytest.mark.slow

CHARGE = '    paid = ctx.step("charge"'
ANNOUNCE = '    ctx.step("announce", app.emit, f"placed:{order_id}")\n'
"""Under 2.1.0-dev this step stored None. Today `emit` returns a bool."""

PAID_ORDER = """\
from dura import Context, Dura, GiveUp, Step

app = Dura("shop.db", ask_before_undo=True)

@app.task
def order(ctx: Context, number: str) -> None:
    ctx.step("charge", print, "charging", number)
    ctx.on_failure("refund", print, "refunding", number)
    if not ctx.ask("approve", f"Ship order {number}?"):
        raise GiveUp("not approved")
    ctx.step(Step("ship", irreversible=True), print, "shipping", number)
"""


@pytest.mark.parametrize("first_step", ["", ANNOUNCE], ids=["as printed", "with emit as a step"])
@pytest.mark.parametrize("release", ["2.1.0-dev", "2.1.0", "2.2.0", "2.3.0", "2.4.0"])
def test_waiting_orders_finish_and_no_effect_is_repeated(
    release: str, first_step: str, path: Address, tmp_path: Path
) -> None:
    if problem := history.missing(release):
        pytest.skip(problem)
    history.extract(release, tmp_path, "src", "README.md")
    programs = re.findall(r"(?s)```python\n(.*?)```", (tmp_path / "README.md").read_text("utf-8"))
    [program] = [each for each in programs if CHARGE in each]
    (tmp_path / "shop.py").write_text(program.replace(CHARGE, first_step + CHARGE), "utf-8")

    assert effects_of("begin", tmp_path / "src", tmp_path, path) == [
        f"charging {order}" for order in ("approved", "cancelled", "refused", "sleeping", "unanswered")
    ]
    assert effects_of("finish", Path(dura.__file__).parents[1], tmp_path, path) == [
        "charging pending",
        *(f"receipt for {order}" for order in ("approved", "pending", "sleeping")),
        *(f"refunding ch_{order}" for order in ("cancelled", "refused", "unanswered")),
    ]
    assert dict(rows(path, "SELECT idempotency_key, state FROM tasks")) == {
        **dict.fromkeys(("approved", "pending", "sleeping"), "completed"),
        **dict.fromkeys(("refused", "unanswered"), "failed"),
        "cancelled": "cancelled",
    }
    with closing(DurableEngine(path)) as engine:
        assert engine.check() == ()


@pytest.mark.parametrize(
    "release", ["2.4.0", "2.5.0", "2.6.0", "2.7.0", "2.8.0", "2.9.0", "2.10.0", "2.11.0", "2.12.0", "2.13.0"]
)
def test_orders_of_a_release_finish_after_shipping_has_become_irreversible(
    release: str, path: Address, tmp_path: Path
) -> None:
    if problem := history.missing(release):
        pytest.skip(problem)
    history.extract(release, tmp_path, "src")
    # The upgrade's deploy adds the option.
    (tmp_path / "shop.py").write_text(PAID_ORDER.replace(", irreversible=True", ""), "utf-8")

    assert effects_of("begin", tmp_path / "src", tmp_path, path) == [
        *(f"charging {order}" for order in ("approved", "cancelled", "refused", "sleeping", "unanswered")),
        "shipping sleeping",
    ]
    (tmp_path / "shop.py").write_text(PAID_ORDER, "utf-8")
    assert effects_of("finish", Path(dura.__file__).parents[1], tmp_path, path) == [
        "charging pending",
        *(f"refunding {order}" for order in ("cancelled", "refused")),
        *(f"shipping {order}" for order in ("approved", "pending")),
    ]


def effects_of(phase: str, source: Path, folder: Path, store: Address) -> list[str]:
    """Run orders.py with the dura in `source`. Returns what the shop has printed, sorted."""
    done = subprocess.run(
        [sys.executable, "-m", "releases.programs.orders", phase, str(store)],
        env=os.environ | {"PYTHONPATH": f"{source}{os.pathsep}{history.ROOT / 'tests'}"},
        cwd=folder, capture_output=True, text=True, check=False, timeout=100,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return sorted(done.stdout.splitlines())
