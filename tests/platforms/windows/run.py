"""Runs tests against dura's wheel, in Windows' own Python under Wine. The arguments are those of pytest.

PYTHONPATH=tests .venv/bin/python -m platforms.windows.run -m windows
"""

import sys
from pathlib import Path

from platforms.windows.server import postgres_server
from platforms.windows.wine import ROOT, Wine

BEYOND_THE_CORE = ["sqlalchemy", "watchfiles", "prometheus-client"]


def main(arguments):
    if "windows" in arguments:
        # `make.py test` runs the tests with this mark on Windows with the group `core`, and skips the tests that need more.
        wine = Wine(Path(sys.prefix) / "windows")
        variables = {"DURA_TEST_NEEDS": ""}
    else:
        wine = Wine(Path(sys.prefix) / "windows-all", BEYOND_THE_CORE)
        variables = {}
    with wine, postgres_server() as url:
        wine.install_wheel()
        # Every test has its files in a folder with a drive letter and a space.
        command = [
            *wine.python,
            "-m",
            "pytest",
            r"--basetemp=C:\dura tests",
            "-p",
            "no:cacheprovider",
            *arguments,
        ]
        return wine.show(command, ROOT, variables | {"DURA_TEST_SERVER": url})


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
