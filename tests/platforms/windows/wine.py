"""Sets up Windows' own Python under Wine, with dura's wheel and the packages of the tests.

Everything is kept in one folder, so that a second run only installs the wheel again.
"""

import ctypes
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import threading
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[3]
CONSTRAINTS = ROOT / "constraints.txt"
PYTHON = "3.15"
SECONDS = 900
ADDR_NO_RANDOMIZE = 0x40000

# pip reads the markers of dependencies as on Linux, so it has to be told of those that only Windows has.
ONLY_ON_WINDOWS = ["colorama"]
# No test with the mark `windows` needs this large package of the group `core`.
LEFT_OUT = ["numpy"]
ADVICE = {
    "wine": "apt install --no-install-recommends wine wine64, on Debian and Ubuntu",
    "micromamba": "see https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html",
    "ld": "apt install binutils, on Debian and Ubuntu",
}


def on_drive(path):
    """A path of this machine, as Wine's programs see it."""
    return "Z:" + str(path).replace("/", "\\")


def core_packages():
    """What `make.py test` installs on Windows, apart from `LEFT_OUT`."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    core = [line for line in project["dependency-groups"]["core"] if Requirement(line).name not in LEFT_OUT]
    return [*project["project"]["dependencies"], *core, *ONLY_ON_WINDOWS]


class Wine:
    """A context manager, at whose end the programs of this folder's Wine are ended, and no others."""

    def __init__(self, folder, more_packages=()):
        if platform.machine() != "x86_64":
            sys.exit(f"Wine runs Windows' Python only on x86_64, but this machine is {platform.machine()}.")
        _require("wine", "micromamba")
        # Debian's Wine has no preloader. So a heap at a random address can lie where Windows keeps its shared data, and that
        # process then fails to start, with error 1359. Programs inherit this setting. A container may refuse it.
        ctypes.CDLL(None).personality(ADDR_NO_RANDOMIZE)
        self.packages = [*core_packages(), *more_packages]
        self.folder = folder.resolve()
        self.home = self.folder / "python"
        self.python = ["wine", str(self.home / "python.exe")]
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        self.environment = inherited | {
            "WINEPREFIX": str(self.folder / "prefix"),
            "WINEDEBUG": "-all",
            # Or Wine offers to download .NET and a browser, and adds entries to the desktop's menu.
            # The module `platform` crashes in Wine's WMI, and does without it. A crash is not to start a debugger.
            # The mount manager would be asked at each `stat`, which takes a third of the time of an import.
            "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,wbemprox,winedbg.exe,mountmgr.sys=",
            "WINEPATH": ";".join(on_drive(self.home / part) for part in ("", "Library/bin", "Scripts")),
            "LC_ALL": "C.UTF-8",  # Wine converts the names of files with it.
            "TZ": "UTC",
        }

    def __enter__(self):
        try:
            self._set_up()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self._quietly("wineserver", "--kill")

    def install_wheel(self):
        """Windows' own pip installs it, and so makes `dura.exe` and `dura-tui.exe`."""
        with tempfile.TemporaryDirectory() as built:
            self._pip("wheel", "--no-deps", "--build-constraint", CONSTRAINTS, "--wheel-dir", built, ROOT)
            [wheel] = Path(built).glob("*.whl")
            self._call(
                *self.python, "-m", "pip", "--isolated", "install", "--quiet", "--disable-pip-version-check",
                "--no-index", "--no-deps", "--force-reinstall", on_drive(wheel),
            )  # fmt: skip

    def show(self, command, folder, environment):
        """Runs a program, prints its output as it comes, and returns its exit code."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, cwd=folder, env=self.environment | environment, **pipes) as process:
            process.stdin.close()
            copying = threading.Thread(target=_copy, args=(process.stdout,))
            copying.start()
            try:
                return process.wait()
            finally:
                self.__exit__()  # A program that a failed test has left behind would keep the pipe open.
                copying.join()

    def _set_up(self):
        pins = _pins()
        wanted = f"{PYTHON} {self.packages}\n{pins}"
        stamp = self.folder / "installed"
        if stamp.exists() and stamp.read_text() == wanted:
            self._start()
            return
        print(f"Setting up Windows' Python in {self.folder} (once; about a minute) ...", flush=True)
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True)
        self._call(
            "micromamba", "create", "--quiet", "--yes", "--prefix", self.home, "--override-channels",
            "--channel", "conda-forge", "--platform", "win-64", f"python={PYTHON}",
        )  # fmt: skip
        # micromamba puts pip where Linux would look for it, and Wine cannot tell that folder from `Lib`.
        site = self.home / "Lib" / "site-packages"
        shutil.move(self.home / "lib" / f"python{PYTHON}" / "site-packages" / "pip", site)
        shutil.rmtree(self.home / "lib")
        # Wine 8.0 ends a program that calls it. `shutil` then copies without it.
        (site / "wine.pth").write_text("import _winapi; del _winapi.CopyFile2\n")
        self._start()
        self._call("wine", "winecfg", "-v", "win10")
        self._add_source_of_randomness()
        constraints = self.folder / CONSTRAINTS.name
        constraints.write_text(pins)
        self._pip(
            "install", "--no-compile", "--target", site, "--platform", "win_amd64", "--python-version", PYTHON,
            "--only-binary", ":all:", "--no-warn-conflicts", "--constraint", constraints, *self.packages,
        )  # fmt: skip
        stamp.write_text(wanted)

    def _start(self):
        """Wine's server and services are started first, since they would keep the pipes of a later command open."""
        (self.folder / "prefix").mkdir(exist_ok=True)
        self._quietly("wineserver", "--persistent")
        self._quietly("wine", "wineboot")

    def _quietly(self, *command):
        nothing = subprocess.DEVNULL
        subprocess.run(
            command,
            env=self.environment,
            stdin=nothing,
            stdout=nothing,
            stderr=nothing,
            check=False,
            timeout=SECONDS,
        )

    def _pip(self, command, *arguments):
        self._call(sys.executable, "-m", "pip", command, "--quiet", "--disable-pip-version-check", *arguments)

    def _call(self, *command):
        # Pipes, since Windows' Python does not start under Wine 8 if its output is a file.
        done = subprocess.run(
            command, env=self.environment, input="", capture_output=True, errors="replace", check=False,
            timeout=SECONDS,
        )  # fmt: skip
        if done.returncode:
            sys.exit(f"{' '.join(map(str, command))} failed:\n{done.stdout}{done.stderr}")

    def _add_source_of_randomness(self):
        """Packages that are written in Rust need `ProcessPrng`, which Wine 8.0 lacks. `RtlGenRandom` does the same."""
        library = self.folder / "prefix/drive_c/windows/system32/bcryptprimitives.dll"
        if not library.exists():
            _require("ld")
            exports = self.folder / "bcryptprimitives.def"
            exports.write_text("EXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
            self._call("ld", "-m", "i386pep", "--shared", "--entry", "0", exports, "-o", library)


def _copy(output):
    while read := output.read1():
        print(read.decode("cp1252", "replace").replace("\r", ""), end="", flush=True)


def _require(*programs):
    missing = [f"  {name}: {ADVICE[name]}" for name in programs if shutil.which(name) is None]
    if missing:
        sys.exit(
            "\n".join(["The tests for Windows need programs that were not found. Install these:", *missing])
        )


def _pins():
    """The constraints that apply to Windows' Python, without their markers."""
    windows = {"sys_platform": "win32", "os_name": "nt", "python_full_version": f"{PYTHON}.0"}
    pins = [Requirement(line) for line in CONSTRAINTS.read_text("utf-8").splitlines() if line[0] != "#"]
    return "\n".join(
        f"{pin.name}{pin.specifier}" for pin in pins if not pin.marker or pin.marker.evaluate(windows)
    )
