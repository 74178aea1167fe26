"""`.ci/run windows` says what to install."""

import pytest

from platforms.windows.wine import Wine


def test_missing_programs_are_named_with_advice(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    with pytest.raises(SystemExit, match=r"(?s)wine: apt install .*micromamba: see https"):
        Wine(tmp_path / "windows")
    assert list(tmp_path.iterdir()) == []
