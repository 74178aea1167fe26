"""Prints the lowest version of each dependency that pyproject.toml allows, as requirements for pip."""

import sys
import tomllib
from itertools import chain
from pathlib import Path

project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text("utf-8"))["project"]
# Pydantic AI needs a later pydantic than the lowest. The tests pin its own lowest version anyway.
extras = [each for name, each in project["optional-dependencies"].items() if name != "pydantic-ai"]
for requirement in chain(project["dependencies"], *extras):
    if ">=" not in requirement:
        sys.exit(f"pyproject.toml: {requirement} needs a lower bound, with >=")
    sys.stdout.write(f"{requirement.replace('>=', '==')}\n")
    # The SDK of the tests works only with its own version of the API.
    if requirement.startswith("opentelemetry-api"):
        sys.stdout.write(f"{requirement.replace('api>=', 'sdk==')}\n")
