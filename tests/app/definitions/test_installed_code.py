"""A package in any `site-packages` or `dist-packages` is a library, unless it is the application."""

import importlib
import sys

import pytest

from dura.app.definitions.code_checksums import OwnCode, code_checksum, fingerprint_of, reached_by
from dura.testing import ReplayDiverged

STAMP = "import sys, time\ndef stamp():\n    time.time()\n    return sys._getframe()\n"

TASKS = """
import installed_shop_log
from dura import Context
from installed_shop import helper

def logs(ctx: Context) -> None:
    installed_shop_log.stamp()
    ctx.step("charge", int)

def reads_the_clock(ctx: Context) -> None:
    helper.stamp()
    ctx.step("charge", int)
"""


@pytest.fixture(params=["site-packages", "dist-packages"])
def shop(request, tmp_path, monkeypatch):
    (package := tmp_path / request.param / "installed_shop").mkdir(parents=True)
    (package / "__init__.py").write_text(TASKS)
    (package / "helper.py").write_text(STAMP)
    (package.parent / "installed_shop_log.py").write_text(STAMP)
    monkeypatch.syspath_prepend(package.parent)
    yield importlib.import_module("installed_shop")
    for name in ("installed_shop", "installed_shop.helper", "installed_shop_log"):
        del sys.modules[name]


def test_check_replay_blames_only_the_application(sandbox, app, shop):
    sandbox.check_replay(app.task(shop.logs)).result()
    with pytest.raises(ReplayDiverged, match=r"helper\.py:3"):
        sandbox.check_replay(app.task(shop.reads_the_clock))


def test_only_the_application_s_frames_are_its_own(shop):
    own = OwnCode(shop.logs)
    assert own.has(shop.helper.stamp())
    assert not own.has(shop.installed_shop_log.stamp())


@pytest.mark.parametrize(
    "checksum", [code_checksum, lambda function: fingerprint_of(reached_by(function, known := {}), known)]
)
def test_only_the_application_s_code_changes_a_checksum(shop, checksum):
    before = checksum(shop.logs), checksum(shop.reads_the_clock)
    for function in (shop.installed_shop_log.stamp, shop.helper.stamp):
        function.__code__ = function.__code__.replace(co_names=("other", *function.__code__.co_names[1:]))
    assert checksum(shop.logs) == before[0]
    assert checksum(shop.reads_the_clock) != before[1]
