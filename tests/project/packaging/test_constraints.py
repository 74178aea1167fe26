"""constraints.txt agrees with pyproject.toml. If it does not, run `make constraints`."""

import re
import tomllib
from itertools import chain
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
PYTHONS = [each.split()[-1] for each in PROJECT["project"]["classifiers"] if "Python :: 3." in each]
TEXT = (ROOT / "constraints.txt").read_text("utf-8")
PINS = [line for line in TEXT.splitlines() if not line.startswith("#")]


def applying(lines, markers):
    requirements = [Requirement(line) for line in lines if isinstance(line, str)]
    return [each for each in requirements if not each.marker or each.marker.evaluate(markers)]


@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("system", ["linux", "darwin", "win32"])
def test_every_requirement_is_pinned_to_a_version_that_it_allows(system, python):
    markers = {"sys_platform": system, "python_version": python, "python_full_version": f"{python}.0"}
    pinned = {pin.name: str(pin.specifier).removeprefix("==") for pin in applying(PINS, markers)}
    required = chain(
        PROJECT["build-system"]["requires"],
        PROJECT["project"]["dependencies"],
        *PROJECT["project"]["optional-dependencies"].values(),
        *PROJECT["dependency-groups"].values(),
    )
    for requirement in applying(required, markers):
        version = pinned.get(canonicalize_name(requirement.name))
        assert version, f"{requirement} is not pinned: run `make constraints`"
        assert version in requirement.specifier, (
            f"{requirement} is pinned to {version}: run `make constraints`"
        )


def test_constraints_have_only_exact_versions_and_no_address_or_path():
    assert [line for line in PINS if not re.fullmatch(r"[a-z0-9-]+==[\w.]+( ; .+)?", line)] == []
    assert not re.search(r"[/\\]", TEXT)
