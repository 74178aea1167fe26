"""dura as a backend of Django's tasks. `docs/howto/django.md` describes the settings."""

from __future__ import annotations

from dura.contrib.django.backend import DuraBackend, DuraTask, get_app

__all__ = ["DuraBackend", "DuraTask", "get_app"]
