"""A later Python or library may drop a name that it does not document."""

import subprocess
import sys

import pytest

from dura.db.shared_transactions.greenlet_wait import off_loop

ROUND_TRIP = r"""
from dura.values.stored_json import decode, encode
value = {"\xe9": [1.5, None, "a"]}
assert encode(value, "it") == '{"\xe9": [1.5, null, "a"]}'
assert decode(encode(value, "it")) == decode(" " + encode(value, "it")) == value
"""


def errors_of(program):
    return subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=False
    ).stderr


def test_values_are_stored_without_the_c_encoder_of_json():
    assert not errors_of(f"import json; json.encoder.c_make_encoder = None{ROUND_TRIP}")


def test_the_monitor_loads_without_richs_table_of_colour_systems():
    assert not errors_of(
        "import rich.console, textual.app; del rich.console.COLOR_SYSTEMS; import dura_tui.terminal.diff_output"
    )


@pytest.mark.asyncio
@pytest.mark.parametrize(("kept", "missing"), [("await_", "await_only"), ("await_only", "await_")])
async def test_either_name_of_sqlalchemys_await_is_enough(monkeypatch, kept, missing):
    util = pytest.importorskip("sqlalchemy.util")
    monkeypatch.setattr(util, kept, getattr(util, "await_", None) or util.await_only, raising=False)
    monkeypatch.delattr(util, missing, raising=False)
    assert await util.greenlet_spawn(off_loop, lambda: 7) == 7


def test_a_failed_lazy_import_shows_its_cause():
    shown = errors_of("import dura, json; del json.JSONDecoder; from dura import Dura")
    assert "module 'json' has no attribute 'JSONDecoder'" in shown
    assert "stored_json.py" in shown
