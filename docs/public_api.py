"""Says which names are public: those that the pages of the Python API list, with their members.

`make site` describes these names, and the tests check their docstrings and that later releases keep them.
"""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path

REFERENCE = Path(__file__).parent / "reference"
PAGES = ("app.md", "engine.md", "monitor-api.md", "extras.md")

NAME_LIST = re.compile(r"(?<=\n\n)(?:`dura\.[\w.*]+`,\s)*`dura\.[\w.*]+`$(?!\n.)", re.MULTILINE)
"""A paragraph that has nothing but names. `MODULE.*` stands for the module's exports that no page lists."""

NOT_EXPORTED = {"dura.Writer": "dura.app.transactions.Writer"}
"""Programs get a `Writer` from `app.using`, and need not import it."""

INTERNAL = {
    "dura.Dura": {"endings", "hooks", "importer", "module", "queue_limits", "task_modules"},
    "dura.DurableEngine": {
        "claim_next", "database", "return_claim", "seconds_until_due", "settle", "settle_and_claim",
    },
    "dura.Expect": {"seconds"},
    "dura.Handle": {"awaited", "read_in"},
    "dura.Rate": {"demand"},
    "dura.Task": {"definition", "new"},
    "dura.TaskNotFound": {"of"},
    "dura.metrics.StoreCollector": {"measure"},
    "dura.contrib.pydantic_ai.Approvals": {"handle_deferred_tool_calls"},
    "dura.contrib.pydantic_ai.Durability": {
        "durable_sleep", "engine_spec", "for_agent", "get_default_conversation_id", "get_default_run_id",
        "get_durable_operation_backend", "get_run_clock", "get_run_start_time", "in_durable_context",
        "on_run_error", "wrap_run", "wrap_tool_execute",
    },
}  # fmt: skip
"""Members without an underscore that only dura itself or a framework uses."""


def is_public(owner: str, member: str) -> bool:
    """Whether programs may use this member of a public class."""
    return not member.startswith("_") and member not in INTERNAL.get(owner, ())


def public_names() -> list[str]:
    """The names on all pages, in their order."""
    return [name for paragraph in _name_lists() for name in names_in(paragraph)]


def names_in(paragraph: str) -> list[str]:
    """The names that a match of `NAME_LIST` stands for."""
    names: list[str] = []
    for name in re.findall(r"`(.+?)`", paragraph):
        names += _other_exports(name.removesuffix(".*")) if name.endswith(".*") else [name]
    return names


def _other_exports(module_name: str) -> list[str]:
    module, top, listed = import_module(module_name), import_module("dura"), " ".join(_name_lists())
    return [
        f"{module_name}.{name}"
        for name in module.__all__
        if f"`{module_name}.{name}`" not in listed and getattr(module, name) is not getattr(top, name, None)
    ]


def _name_lists() -> list[str]:
    return [found for page in PAGES for found in NAME_LIST.findall((REFERENCE / page).read_text("utf-8"))]
