"""The modules of `dura.app` import each other without a circle, even for types, which `make imports` does not count."""

import re
from graphlib import TopologicalSorter
from pathlib import Path

import dura.app


def test_the_modules_can_be_read_from_the_bottom_up():
    files = Path(dura.app.__file__).parent.glob("*.py")
    imports = {file.stem: re.findall(r"from dura\.app\.(\w+) import", file.read_text()) for file in files}
    order = list(TopologicalSorter(imports).static_order())
    assert order.index("run") < order.index("context") < order.index("application")
