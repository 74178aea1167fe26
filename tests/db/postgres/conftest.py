"""The tests in this folder are about connections too, so dura opens and closes its sessions itself."""

import pytest

from support.postgres.kept_sessions import kept_sessions


@pytest.fixture(autouse=True)
def _new_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    kept_sessions.close()
    monkeypatch.setattr(kept_sessions, "enabled", False)
