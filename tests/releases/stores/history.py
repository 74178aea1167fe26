"""The files of a release, from git."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[3]

COMMITS = {
    "2.0.0": "f67ff24",
    "format-3": "65c9eb2",
    "format-4": "146991c",
    "format-5": "1e62ef5",
    "format-6": "d77c344",
    "2.1.0-dev": "11dd368",
    "format-8": "6653004",
    "format-9": "35d3e96",
    "format-10": "e49cb1e",
    "2.1.0": "d42fff8",
    "2.2.0-dev": "9799747f",
    "format-13": "9e0bc4bb",
    "format-14": "31320a18",
    "2.2.0": "3d700cba",
    "format-16": "e00bc1ee",
    "2.3.0": "d281aee7",
    "2.4.0": "7d50e732",
    "2.5.0": "f61d58da",
    "2.6.0": "520b82ed",
    "2.7.0": "05aa62c4",
    "2.8.0": "3cde8f9c",
    "2.9.0": "8e113205",
    "2.10.0": "63b049b1",
    "2.11.0": "8d7721e6",
    "2.12.0": "dbae3724",
    "2.13.0": "d3d158d6",
    "format-19": "4fda8344",
    "3.0.0": "046e6aab",
    "4.0.0": "5e95b224",
    "4.1.0": "e141d015",
}
"""The commit of each release. Users install from the main branch, so each format counts as a release.

A `-dev` release, and one that is named after its format, came out between two versions.
"""


def missing(version: str) -> str | None:
    """Why a release cannot be read, and what to do about it; None if it can."""
    commit = COMMITS[version]
    if shutil.which("git") is None:
        return f"The commit {commit} cannot be read, since git is not installed. Install git."
    done = subprocess.run(
        ["git", "cat-file", "-e", commit], cwd=ROOT, capture_output=True, text=True, check=False
    )
    if done.returncode:
        return (
            f"The commit {commit} cannot be read in {ROOT}. Use a clone with the whole history; "
            f"`git fetch --unshallow` completes a shallow one. git said: {done.stderr.strip()}"
        )
    return None


def extract(version: str, folder: Path, *paths: str) -> None:
    """Write the files of a release, or only those under some paths, into a folder."""
    archive = subprocess.check_output(["git", "archive", COMMITS[version], *paths], cwd=ROOT)
    subprocess.run(["tar", "x", "-C", folder], input=archive, check=True)
