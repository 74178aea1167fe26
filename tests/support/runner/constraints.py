"""`make constraints`: pins all packages in constraints.txt, and checks that `make test` has to compile nothing."""

import os
import sys
import tomllib
from itertools import product
from subprocess import DEVNULL

from make import CONSTRAINTS, GROUPS, ROOT, Environment

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
PYTHONS = [each.split()[-1] for each in PROJECT["project"]["classifiers"] if "Python :: 3." in each]
PLATFORMS = [
    "x86_64-manylinux_2_28",
    "aarch64-manylinux_2_28",
    "x86_64-apple-darwin",
    "aarch64-apple-darwin",
    "x86_64-pc-windows-msvc",
]


def main(folder: str, *options: str) -> None:
    os.environ.update(UV_HTTP_RETRIES="3", UV_HTTP_TIMEOUT="60")  # Here pip cannot take over.
    environment = Environment(ROOT / folder)
    environment.create()
    builders = "\n".join(PROJECT["build-system"]["requires"]).encode()

    def resolves(*arguments: str) -> bool:
        return environment.uv_pip(
            ["compile", "pyproject.toml", "-", *arguments], input=builders, stdout=DEVNULL
        )

    if not resolves(
        *(f"--group={name}" for name in PROJECT["dependency-groups"]),
        "--all-extras", "--universal", f"--python-version={PYTHONS[0]}", "--no-annotate",
        "--custom-compile-command=make constraints", f"--output-file={CONSTRAINTS}", *options,
    ):  # fmt: skip
        sys.exit(f"uv could not resolve the dependencies, so {CONSTRAINTS} is unchanged.")
    wheels = [*GROUPS["test"], "--group=set-up", f"--constraint={CONSTRAINTS}", "--only-binary=:all:"]
    lacking = [
        f"Python {python} on {platform}"
        for platform, python in product(PLATFORMS, PYTHONS)
        if not resolves(*wheels, f"--python-platform={platform}", f"--python-version={python}")
    ]
    if lacking:
        sys.exit(
            f"`make test` lacks wheels for {', '.join(lacking)}. In the group `core`, pin versions that have them."
        )
    sys.stdout.write(f"`make test` has wheels for Python {', '.join(PYTHONS)} on {', '.join(PLATFORMS)}.\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
