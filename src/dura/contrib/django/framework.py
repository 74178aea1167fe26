# mypy: disable-error-code="import-untyped"
"""The modules of `django.tasks`, or before Django 6 those of its backport."""

from __future__ import annotations

from importlib import import_module

import django

_PACKAGE = "django.tasks" if django.VERSION >= (6,) else "django_tasks"

task_backends = import_module(_PACKAGE).task_backends
base, backends, signals, exceptions = (
    import_module(f"{_PACKAGE}.{name}") for name in ("base", "backends.base", "signals", "exceptions")
)
InvalidTask = getattr(exceptions, "InvalidTask", None) or exceptions.InvalidTaskError
