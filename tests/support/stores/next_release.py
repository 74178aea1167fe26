"""Turns today's code into a release with one more format, so that today's programs and stores are the older ones.

As a program, it runs that release's command: `python next_release.py SCRIPTS [STAGE] -- WORDS`. With a stage, the
process is killed when an upgrade reaches it.
"""

import os
import shutil
import signal
import sys
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from dura.base.store_address import is_server
from dura.db.tables import schema_version
from dura.db.tables.upgrade_rules import Upgrade

NEXT = schema_version.VERSION + 1

ADD_COLOUR = "ALTER TABLE tasks ADD COLUMN colour TEXT DEFAULT 'red';\n"


class NextRelease:
    """The release whose last migration is `script`, for the database of `path`."""

    def __init__(self, path, folder, script=ADD_COLOUR):
        self._scripts = Path(folder, "postgres" if is_server(str(path)) else "sqlite")
        original = _module_of(self._scripts).script_folder()
        shutil.copytree(str(original), self._scripts, ignore=shutil.ignore_patterns("*.py", "__pycache__"))
        (self._scripts / "migrations" / f"{NEXT:04}.sql").write_text(script)

    def __call__(self):
        """Return a context manager inside which this process is the next release."""
        return _running(self._scripts)

    def command(self, *words, killed_at=None):
        """Return the command line of the next release's `dura`."""
        stage = [killed_at] if killed_at else []
        return [sys.executable, __file__, str(self._scripts), *stage, "--", *map(str, words)]


@contextmanager
def watching_stages(note):
    """Call `note` with each stage of an upgrade, before the stage begins."""

    def set_attribute(upgrade, name, value):
        vars(upgrade)[name] = value
        if name == "stage":
            note(value)

    with patch.object(Upgrade, "__setattr__", set_attribute):
        yield


@contextmanager
def _running(scripts):
    with (
        patch.object(schema_version, "VERSION", NEXT),
        patch.object(_module_of(scripts), "script_folder", lambda: scripts),
    ):
        yield


def _module_of(scripts):
    if scripts.name == "postgres":
        from dura.db.postgres import schema

        return schema
    from dura.db.sqlite.schema import versions

    return versions


def _main():
    from dura.cli import main

    divider = sys.argv.index("--")
    scripts, *fatal = sys.argv[1:divider]

    def die_at(stage):
        if stage in fatal:
            os.kill(os.getpid(), getattr(signal, "SIGKILL", signal.SIGTERM))

    with _running(Path(scripts)), watching_stages(die_at):
        return main(sys.argv[divider + 1 :])


if __name__ == "__main__":
    sys.exit(_main())
