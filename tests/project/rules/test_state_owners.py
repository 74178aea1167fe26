"""The check of `make static` that keeps the state of an execution with its owners."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PLUGIN = Path(__file__).parents[2] / "support/runner/state_owners.py"

OWNER = """
class Owner:
    count = 0
    lines: dict[str, list[int]] = {}
    spare: set[int] | None = None

    def add(self) -> None:
        self.count += 1
        self.lines.clear()

class Holder:
    owner = Owner()
"""

CHANGES = [
    "Owner.count = 2",
    "del owner.count",
    "owner.lines['é'] = []",
    "del owner.lines['a']",
    "owner.lines['a'][0] += 1",
    "owner.lines['a'].append(1)",
    "owner.lines |= {}",
    "print('é', owner.lines.pop('a'))",
    "owner.spare and owner.spare.add(1)",
    "forget = owner.lines.clear",
]

READS = [
    "owner.lines['a'][0]",
    "owner.lines.get('a')",
    "dict[int, int]()[owner.count] = 1",
    "Holder().owner.add()",
]


def test_only_an_objects_own_module_may_change_it(tmp_path):
    pytest.importorskip("mypy")
    sources = {
        "app/execution/owner.py": OWNER,
        "claim.py": OWNER,
        "app/execution/meddler.py": "from dura.claim import Owner\nOwner().count = 2",
        "outsider.py": "from dura.app.execution.owner import Owner\na, Owner().count = 1, 2",
        "reader.py": "from dura.app.execution.owner import Owner\na = Owner().count",
        "elsewhere.py": "from dura.claim import Owner\nOwner().count = 2",
        "store/claim_state/held.py": OWNER,
    }
    changers = {f"changer{number}": line for number, line in enumerate(CHANGES)}
    for name, line in (changers | {"looker": "\n".join(READS)}).items():
        sources[f"{name}.py"] = (
            f"from dura.store.claim_state.held import Holder, Owner\nowner = Owner()\n{line}"
        )
    for name, source in sources.items():
        (tmp_path / "dura" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "dura" / name).write_text(source, "utf-8")
    (tmp_path / "mypy.ini").write_text(f"[mypy]\nplugins = {PLUGIN}\nexplicit_package_bases = true")
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "dura"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    refused = [
        Path(line.partition(":")[0]).stem for line in checked.stdout.splitlines() if "state-owner" in line
    ]
    assert sorted(refused) == [*changers, "meddler", "outsider"], checked.stdout + checked.stderr
