"""Finds a time zone by its name, with the newest rules that this machine has."""

import re
from contextlib import suppress
from datetime import UTC, tzinfo
from functools import lru_cache
lazy import zoneinfo
lazy from importlib.resources import files
lazy from pathlib import Path
lazy from zoneinfo import ZoneInfo


def find_zone(name: str) -> tzinfo | None:
    """Return the zone with an IANA name, or None if there is none.

    The zone has the rules of the system or the package `tzdata`, whichever is newer. `ZoneInfo` alone prefers
    the system, which in a container is often years old.
    """
    if name == "UTC":
        return UTC  # This works even without a time zone database.
    try:
        return load_zone(name)
    except LookupError, OSError, ValueError:
        return None


@lru_cache(1024)
def load_zone(name: str) -> tzinfo:
    """Load a zone, or raise as `ZoneInfo` does. A failure may pass, and so is not cached."""
    zone = ZoneInfo(name)
    with suppress(ImportError, OSError, ValueError):
        import tzdata  # type: ignore[import-untyped]

        if _system_version(name) < tzdata.IANA_VERSION:
            with files("tzdata.zoneinfo").joinpath(name).open("rb") as file:
                return ZoneInfo.from_file(file, key=name)
    return zone


def _system_version(name: str) -> str:
    """Return the release, such as `2025b`, of the system's folder that has a zone, or "" if it is unknown."""
    folder = next((Path(each) for each in zoneinfo.TZPATH if Path(each, name).is_file()), None)
    for file in () if folder is None else (folder / "tzdata.zi", folder / "+VERSION"):
        with suppress(OSError), file.open("rb") as lines:
            if version := re.search(rb"\d{4}[a-z]+", lines.readline()):
                return version[0].decode()
    return ""
