"""The check of `make static` that keeps the state of an execution with its owners."""

import subprocess
import sys
from pathlib import Path

import pytest

PLUGIN = Path(__file__).parents[2] / "support/runner/state_owners.py"

OWNER = """
class Owner:
    count = 0

    def add(self) -> None:
        self.count += 1
"""


def test_only_an_objects_own_module_may_assign_to_it(tmp_path):
    pytest.importorskip("mypy")
    sources = {
        "app/execution/owner.py": OWNER,
        "claim.py": OWNER,
        "app/execution/meddler.py": "from dura.claim import Owner\nOwner().count = 2",
        "outsider.py": "from dura.app.execution.owner import Owner\na, Owner().count = 1, 2",
        "reader.py": "from dura.app.execution.owner import Owner\na = Owner().count",
        "elsewhere.py": "from dura.claim import Owner\nOwner().count = 2",
    }
    (tmp_path / "dura/app/execution").mkdir(parents=True)
    for name, source in sources.items():
        (tmp_path / "dura" / name).write_text(source)
    (tmp_path / "mypy.ini").write_text(f"[mypy]\nplugins = {PLUGIN}\nexplicit_package_bases = true")
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "dura"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    refused = [
        Path(line.partition(":")[0]).stem for line in checked.stdout.splitlines() if "state-owner" in line
    ]
    assert sorted(refused) == ["meddler", "outsider"], checked.stdout + checked.stderr
