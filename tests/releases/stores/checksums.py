"""Checksums of the SQL that ends up in stores."""

import hashlib
import json
import re
from pathlib import Path

import dura.db
from dura.db.tables.schema_version import VERSION
from releases.stores.world import FIXTURES

_SCRIPTS = Path(dura.db.__file__).parent

_VERSIONS = {"compat_1_3_0": 2}
"""By folder, for scripts that only some files get."""


def recorded() -> dict[str, dict[str, str]]:
    """By version and script."""
    found: dict[str, dict[str, str]] = json.loads((FIXTURES / "checksums.json").read_text("utf-8"))
    return found


def present() -> dict[str, dict[str, str]]:
    """The same for today's scripts. The server's functions belong to the newest version, since each upgrade replaces them."""
    found: dict[str, dict[str, str]] = {}
    for script in sorted(_SCRIPTS.rglob("*.sql")):
        folder = script.parent.name
        if folder == "newest":  # It is generated from the migrations, and a test compares it with them.
            continue
        version = int(script.stem) if folder == "migrations" else _VERSIONS.get(folder, VERSION)
        text = script.read_text("utf-8")
        if folder == "postgres":  # The comments of the server's functions may be corrected at any time.
            text = re.sub(r"(?m)^ *--.*\n", "", text)
        checksum = hashlib.sha256(text.encode()).hexdigest()
        found.setdefault(str(version), {})[script.relative_to(_SCRIPTS).as_posix()] = checksum
    return found


def extended(before: dict[str, dict[str, str]], now: dict[str, dict[str, str]]) -> dict[str, dict[str, str]]:
    """Add the versions that have no checksums yet. Exits if a script of a recorded version has changed."""
    changed = [
        f"{script} (version {version})"
        for version in before
        for script, checksum in now.get(version, {}).items()
        if before[version].get(script) != checksum
    ]
    if changed:
        raise SystemExit(
            f"Changed: {', '.join(changed)}. A store never runs a script twice, so take the change back. Only if that version "
            "has not landed yet, delete its entry from tests/fixtures/checksums.json and run `make schema`."
        )
    return before | {version: scripts for version, scripts in now.items() if version not in before}
