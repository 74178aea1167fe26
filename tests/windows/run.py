"""Runs tests against dura's wheel, in Windows' own Python under Wine. The arguments are those of pytest.

PYTHONPATH=tests .venv/bin/python -m windows.run @tests/windows/quick.txt
"""

import sys
from pathlib import Path

from windows.server import postgres_server
from windows.wine import ROOT, Wine


def main(arguments):
    with Wine(Path(sys.prefix) / "windows") as wine, postgres_server() as url:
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
        return wine.show(command, ROOT, {"DURA_TEST_SERVER": url})


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
