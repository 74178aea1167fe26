"""The classes of a package keep their released module, in which `inspect` and `pickle` find them."""

import inspect
import pickle
from pathlib import Path
from typing import get_type_hints

import pytest

import dura
from dura import Cron, Every
from dura.timing import Missed

SOURCE = Path(dura.__file__).parents[1]


def test_no_module_assigns_its_file() -> None:
    assert [file for file in SOURCE.glob("dura*/**/*.py") if b"__file__ =" in file.read_bytes()] == []


@pytest.mark.parametrize("timing", [Cron("0 2 * * *"), Every("1h")], ids=["Cron", "Every"])
def test_a_timing_keeps_its_source_and_its_hints(timing: Cron | Every) -> None:
    kind = type(timing)
    assert pickle.loads(pickle.dumps(timing)) == timing
    assert f"class {kind.__name__}:" in inspect.getsource(kind)
    assert get_type_hints(kind)["missed"] == get_type_hints(kind.__init__)["missed"] == Missed
