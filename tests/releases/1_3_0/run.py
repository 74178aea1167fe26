"""Runs the test suite of the dura 1.3.0 release, unmodified, against this engine, and its worker on an upgraded store.

The release's source is downloaded from the package registry into a cache outside the tree, and nothing of it is kept
here. Its tests run in a folder of their own, with a conftest of ours before theirs that lends them the two private names
they import.

    python tests/releases/1_3_0/run.py [pytest arguments]
"""

import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import suppress
from pathlib import Path

RELEASE = "1.3.0"
EXPECTED_TESTS = 85

LENDS_PRIVATE_NAMES = """
import dura.engine
from dura.retry import delay_seconds

dura.engine._retry_delay = delay_seconds
dura.engine._CLEANUP_BATCH_SIZE = 100


def pytest_terminal_summary(terminalreporter):
    ran = len(terminalreporter.stats.get("passed", []))
    print(f"\\n{ran} of the release's tests passed")


def pytest_sessionfinish(session, exitstatus):
    if exitstatus == 0 and session.testscollected != %d:
        session.exitstatus = 1
        print(f"\\nexpected %d tests of the release, collected {session.testscollected}")
"""


def cache_folder() -> Path:
    """Where the release's source is kept between runs."""
    base = os.environ.get("XDG_CACHE_HOME") or os.path.join(os.path.expanduser("~"), ".cache")
    return Path(base) / "dura-compat"


def release_source(folder: Path) -> Path:
    """The release's source archive: from the cache, or downloaded into `folder` and kept in the cache if that can be written."""
    cached = cache_folder() / f"dura-{RELEASE}.tar.gz"
    if os.access(cached, os.R_OK):
        return cached
    print(f"Downloading the source of dura {RELEASE} ...", flush=True)
    subprocess.run(
        [
            *(sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check"),
            *("--no-deps", "--no-binary", "dura", "--ignore-requires-python"),
            *("--dest", str(folder), f"dura=={RELEASE}"),
        ],
        check=True,
        timeout=300,
    )
    archive = folder / cached.name
    with suppress(OSError):
        cached.parent.mkdir(parents=True, exist_ok=True)
        part = cached.with_suffix(f".{os.getpid()}")
        shutil.copyfile(archive, part)
        part.replace(cached)
    return archive


def main() -> int:
    """Run the release's tests beside our conftest, then its worker on a store that we have upgraded."""
    with tempfile.TemporaryDirectory(prefix="dura-compat-") as folder:
        with tarfile.open(release_source(Path(folder))) as archive:
            archive.extractall(folder)
        release = Path(folder) / f"dura-{RELEASE}"
        tests = Path(folder) / "suite" / "tests"
        shutil.copytree(release / "tests", tests)
        (tests.parent / "conftest.py").write_text(LENDS_PRIVATE_NAMES % (EXPECTED_TESTS, EXPECTED_TESTS))
        suite = pytest(tests, root=tests.parent, release=release)
        old_worker = pytest(
            Path(__file__).with_name("check_old_worker.py"), root=Path(folder), release=release
        )
        return suite or old_worker


def pytest(tests: Path, *, root: Path, release: Path) -> int:
    """Run tests against our engine, in a process without this project's pytest settings."""
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        *("-p", "no:cacheprovider", "-p", "no:asyncio", "-c", os.devnull),
        *("-p", "no:langsmith_plugin"),  # It comes with LangGraph, and is slow to import.
    ]
    environment = {**os.environ, "DURA_RELEASE": str(release)}
    return subprocess.run(
        [*command, "--rootdir", str(root), str(tests), *sys.argv[1:]],
        cwd=root,
        env=environment,
        check=False,
        timeout=600,
    ).returncode


if __name__ == "__main__":
    sys.exit(main())
