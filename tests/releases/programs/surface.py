"""Run by record.py in the tree of a release: prints what the release offers, as JSON."""

import json
import re
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from releases.programs import command_lines, python_api

_REASON_KEYS = "type|message|traceback|class|step|checkpoint|final|cause|origin|unknown|needs"
_INTERNAL = re.compile(rf"\.failure_reason(?:\.cause)*\.(?!(?:{_REASON_KEYS})\b)")
"""Matches the keys of a failure's reason that the reference of the schema calls internal."""


def _without_repeats(outputs: dict[str, list[str]]) -> dict[str, list[str]]:
    """Leave out the fields that an earlier line of the same command has, and paths that longer ones imply."""
    seen: dict[str, set[str]] = {}
    kept = {}
    for line, (code, *printed) in outputs.items():
        fields = [field for field in printed if not _INTERNAL.search(field)]
        known = seen.setdefault(line.partition("STORE")[0], set())
        implied = {field[:end] for field in fields for end, mark in enumerate(field) if mark in ".[:"}
        kept[line] = [code, *sorted(set(fields) - known - implied)]
        known.update(fields)
    return kept


if __name__ == "__main__":
    with TemporaryDirectory() as upgraded, TemporaryDirectory() as unchanged:
        surface = {
            "names": python_api.documented(Path.cwd()),
            "flags": command_lines.flags(),
            "outputs": _without_repeats(command_lines.outputs(Path(upgraded), sys.argv[1])),
            "views": _without_repeats(command_lines.views(Path(unchanged), sys.argv[1])),
            "settings": command_lines.settings(),
        }
    json.dump(surface, sys.stdout)
