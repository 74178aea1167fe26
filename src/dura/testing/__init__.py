"""Tools that test tasks without workers and without waiting.

A test that takes the pytest fixture `dura_sandbox` runs in a `Sandbox`:

```python
def test_an_order_is_receipted_a_day_after_its_approval(dura_sandbox):
    placed = order.spawn("o1", ["a"])
    dura_sandbox.drain()
    app.answer(placed, True)
    dura_sandbox.advance(days=1)
    assert placed.result() == "ch_o1"
```

When dura is installed, pytest loads its plugin `dura.pytest_plugin`, which provides the fixture. You need the
line `pytest_plugins = ["dura.testing"]` in `conftest.py` only if pytest's automatic loading of plugins is
off, for example through `PYTEST_DISABLE_PLUGIN_AUTOLOAD`.
"""

from __future__ import annotations

from contextlib import suppress

from dura.testing import sandbox as _sandbox
from dura.testing.replay_check import ReplayDiverged as ReplayDiverged
from dura.testing.sandbox import Sandbox as Sandbox
from dura.testing.sandbox import UnsafeDeploy as UnsafeDeploy
from dura.testing.sandbox import check_deploy as check_deploy

with suppress(ImportError):  # `Sandbox` works without pytest.
    from dura.testing.plugin import dura_sandbox as dura_sandbox

# This package is the `__module__` of `Sandbox` and `UnsafeDeploy`, so `inspect.getsource` reads its `__file__`.
__file__ = _sandbox.__file__
