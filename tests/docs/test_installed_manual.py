"""The manual that the build hook writes has no dead links. `tests/project/builds/wheel_contents.py` checks the wheel itself."""

import runpy
from pathlib import Path

from docs.links import dead_links, links
from docs.support.pages import ROOT, TOOLS

write_manual = runpy.run_path(str(TOOLS / "add_manual_to_wheel.py"))["write_manual"]


def test_no_link_is_dead(tmp_path: Path) -> None:
    write_manual(ROOT, tmp_path)
    assert dead_links(tmp_path) == []
    assert {"README.md", "CHANGELOG.md", "examples/README.md"} <= set(links(tmp_path / "index.md"))
    assert "tutorial.md" in links(tmp_path / "README.md")
    assert "howto/upgrade.md" in links(tmp_path / "CHANGELOG.md")


def test_links_follow_their_files_or_become_text_and_code_stays(tmp_path: Path) -> None:
    root, manual = tmp_path / "checkout", tmp_path / "manual"
    (root / "docs" / "howto").mkdir(parents=True)
    (root / "README.md").write_text("# Install\n")
    unchanged = "[Up](#top) [Python](https://python.org/)\n```python\nhandlers[name](order)\n```\n"
    (root / "docs" / "howto" / "guide.md").write_bytes(
        f"# Top\n[Install\nit](../../README.md#install) [Tests](../../tests/README.md)\n{unchanged}".encode()
    )
    write_manual(root, manual)
    guide = (manual / "howto" / "guide.md").read_text("utf-8")
    assert "[Install\nit](../README.md#install) Tests (`tests/README.md` in" in guide
    assert guide.endswith(unchanged)
    assert dead_links(manual) == []
    (manual / "README.md").unlink()
    assert len(dead_links(manual)) == 1
