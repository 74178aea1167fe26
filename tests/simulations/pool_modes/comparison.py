"""Compares what the cases of `shop.py` have done with what they declare."""

from collections import defaultdict
from pathlib import Path


def differences(cases: dict, infos: dict) -> dict[str, str]:
    """Say how each case differs, given the infos of the tasks. Cases that agree are left out."""
    effects = defaultdict(list)
    for line in Path("ledger").read_text().splitlines():
        name, effect = line.split("\t")
        effects[name].append(effect)
    found = {name: _difference(cases[name], info, effects[name]) for name, info in infos.items()}
    return {name: text for name, text in found.items() if text}


def _difference(case, info, effects: list[str]) -> str | None:
    if info.state == "failed":
        return f"failed: {info.failure_reason['message']}"
    if info.state != "completed":
        return f"stuck: {info.state}"
    if info.result != case.result:
        return f"returned {info.result}, not {case.result}"
    return None if effects == case.effects else f"has the effects {effects}, not {case.effects}"
