"""`.ci/run builds`: installs dura's wheel on conda-forge's Python, and runs tests there."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from make import CONSTRAINTS, ROOT, Environment

PYTHON = (ROOT / ".python-version").read_text().strip()
TESTS = [
    "tests/project/builds/first_hour.py",
    "tests/project/builds/wheel_contents.py",
    "tests/workers/forks_and_libraries/test_gevent.py",
    "tests/releases/manual/test_gunicorn.py",
    "tests/workers/forks_and_libraries/test_forking_handlers.py",
    "tests/workers/supervisor/test_processes_forks.py",
]
PACKAGES = [
    "pytest", "pytest-asyncio", "pytest-xdist", "hypothesis", "anyio", "psycopg[binary]", "gevent", "gunicorn",
    "prometheus-client",
]  # fmt: skip


def main():
    if shutil.which("micromamba") is None:
        sys.exit("These tests need micromamba: see https://mamba.readthedocs.io.")
    with tempfile.TemporaryDirectory() as built:
        call(
            sys.executable, "-m", "pip", "wheel", "--quiet", "--disable-pip-version-check", "--no-deps",
            "--build-constraint", CONSTRAINTS, "--wheel-dir", built, ".",
        )  # fmt: skip
        [wheel] = Path(built).glob("*.whl")
        python = install(fetch(PYTHON), str(wheel))
    sys.exit(subprocess.call([python, "-m", "pytest", "-n", "2", "--hung-after=300", *TESTS], cwd=ROOT))


def fetch(version):
    build = Environment(Path(sys.prefix) / "builds" / version)
    if not Path(build.python).exists():
        print(f"Setting up conda-forge's Python {version} (once) ...", flush=True)
        call(
            "micromamba", "create", "--quiet", "--yes", "--prefix", build.folder, "--override-channels",
            "--channel", "conda-forge", f"python={version}", "pip",
        )  # fmt: skip
    return build


def install(build, wheel):
    """Return the interpreter. The wheel replaces that of an earlier run, which may have the same version."""
    packages = [wheel, *PACKAGES, "--constraint", CONSTRAINTS]
    if not build.uv_pip(["install", "--reinstall-package", "dura-tui", *packages]):
        call(*build.pip, "--force-reinstall", *packages)
    return build.python


def call(*command):
    subprocess.run(command, cwd=ROOT, check=True, timeout=900)


if __name__ == "__main__":
    main()
