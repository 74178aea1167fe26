"""An application may use the lazy imports of Python 3.15."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

TAX = """
from dataclasses import dataclass

@dataclass
class Price:
    net: int

def gross(net):
    return net * 2
"""

CHECKSUMS = """
{imports}
import sys
from dura.app.definitions.code_checksums import code_checksum
from dura.app.definitions.code_checksums import fingerprint_of, reached_by

def price():
    return {function}(1)

for _ in range(2):
    print(code_checksum(price), fingerprint_of(reached_by(price, known := dict()), known))
    print("shop.tax" in sys.modules)
    price()
"""

ANNOTATIONS = """
{future}
from dataclasses import dataclass
from dura import Dura
from dura.testing import Sandbox
lazy from dura import Context
lazy from shop.tax import Price
lazy from shop import tax

app = Dura("shop.db")

@dataclass
class Order:
    price: tax.Price

@app.task
def total(ctx: Context, order: Order, postage: Price, extras: list[Price]) -> int:
    return order.price.net + postage.net + extras[0].net

with Sandbox() as sandbox:
    from shop.tax import Price as Made
    print(sandbox.check_replay(total, Order(Made(1)), Made(2), [Made(4)]).result())
"""


def output_of(folder, program, *options):
    (folder / "shop").mkdir()
    for name, source in {"__init__": "lazy from .tax import gross", "tax": TAX, "main": program}.items():
        (folder / "shop" / f"{name}.py").write_text(source)
    command = [sys.executable, *options, "-m", "shop.main"]
    return subprocess.check_output(command, cwd=folder, text=True, timeout=120).splitlines()


@pytest.mark.parametrize(
    ("imports", "function", "options"),
    [
        ("lazy import shop.tax", "shop.tax.gross", []),
        ("if True:\n    lazy from shop.tax import gross as full", "full", []),
        ("import shop", "shop.gross", []),
        ("__lazy_modules__ = ['shop.tax']\nfrom .tax import gross", "gross", []),
        ("from shop.tax import gross", "gross", ["-X", "lazy_imports=all"]),
    ],
)
def test_checksums_import_nothing_and_stay_after_the_first_use(tmp_path, imports, function, options):
    lines = output_of(tmp_path, CHECKSUMS.format(imports=imports, function=function), *options)
    assert lines == [lines[0], "False", lines[0], "True"]


@pytest.mark.parametrize("future", ["", "from __future__ import annotations"])
def test_annotations_may_name_what_is_imported_lazily(tmp_path, future):
    assert output_of(tmp_path, ANNOTATIONS.format(future=future)) == ["7"]


DECLINED = """
import sys
from dura import Context, Dura, Step, StepFailed
{imports}

app = Dura("shop.db")

def charge(ctx):
    try:
        ctx.step(Step("charge", attempts=1), lambda: __import__("bank.api").api.charge())
    except StepFailed as failure:
        raise failure.__cause__

@app.task(attempts=1)
def order(ctx: Context) -> str:
    try:
        charge(ctx)
    except {name} as error:
        ctx.wait_for_event("packed")
        return error.reason.name

placed = order.options(key="o1").spawn()
with app.workers(1):
    if sys.argv[1] == "replay":
        app.emit("packed")
        print(placed.result(60), "bank.unused" in sys.modules)
    while placed.status() in ("pending", "running"):
        __import__("time").sleep(0.01)
"""

BANK = {
    "bank/__init__": "lazy from bank.api import Declined",
    "bank/api": "from bank.errors import *\ndef charge():\n    raise Declined(Reason.FUNDS)",
    "bank/errors": (
        "from enum import Enum\nReason = Enum('Reason', 'FUNDS')\n"
        "class Declined(Exception):\n    def __init__(self, reason):\n        self.reason = reason"
    ),
    "bank/unused": "",
    "payments": "from bank.errors import Declined",
}


@pytest.mark.parametrize(
    ("imports", "name", "options"),
    [
        ("lazy import bank", "bank.Declined", []),
        ("lazy import bank.errors", "bank.errors.Declined", []),
        ("lazy from bank.api import Declined", "Declined", []),
        ("lazy from payments import Declined", "Declined", []),
        ("lazy import bank.absent\nlazy from bank import errors", "errors.Declined", []),
        ("from bank.errors import Declined", "Declined", ["-X", "lazy_imports=all"]),
    ],
)
def test_a_lazily_imported_exception_is_caught_in_a_replay(tmp_path, imports, name, options):
    (tmp_path / "bank").mkdir()
    for module, source in (BANK | {"shop": DECLINED.format(imports=imports, name=name)}).items():
        (tmp_path / f"{module}.py").write_text(source)
    outputs = [
        subprocess.check_output(
            [sys.executable, *options, "shop.py", run], cwd=tmp_path, text=True, timeout=120
        )
        for run in ("first", "replay")
    ]
    assert outputs == ["", "FUNDS False\n"]


def test_a_stored_class_imports_nothing_that_the_program_does_not_name(tmp_path):
    program = (
        "import sys\nlazy import shop\nfrom dura.app.replay.stored_exceptions import rebuilt\n"
        "rebuilt({'classes': ['wave:Error', 'shop.tax:Error']}, 'no', None)\nprint('wave' in sys.modules)"
    )
    assert output_of(tmp_path, program) == ["False"]


def test_a_pool_starts_although_the_program_names_an_extra_that_is_not_installed(tmp_path):
    program = (
        "import sys\nsys.modules['sentry_sdk'] = None\nlazy from dura.contrib.sentry import Sentry\n"
        "from dura import Dura\napp = Dura('shop.db')\njob = app.task(name='job')(lambda: 7)\n"
        "with app.workers(1): print(job.spawn().result(60))"
    )
    assert output_of(tmp_path, program) == ["7"]
