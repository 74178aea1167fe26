"""Fixtures: the `dura` command, and a store for it."""

import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from cli.program.shop import Command, Shop, run_command, stock
from dura.base.clock import system_clock
from support.processes.sandboxes import sandbox_on
from support.stores.stores import Address


@pytest.fixture
def dura(capsys: pytest.CaptureFixture[str]) -> Command:
    """Runs the command in this process."""
    return partial(run_command, capsys)


@pytest.fixture(scope="session")
def template(tmp_path_factory: pytest.TempPathFactory) -> Shop:
    return stock(tmp_path_factory.mktemp("shop") / "store.db")


@pytest.fixture
def shop(template: Shop, ready_store: Address) -> Shop:
    """A store of the test's own, which nobody else has open."""
    if isinstance(ready_store, Path):
        shutil.copy(template.path, ready_store)
        return replace(template, path=ready_store)
    return stock(ready_store)


@pytest.fixture
def sandbox(server):
    """A sandbox that begins at the time of the machine, which the commands read."""
    with sandbox_on(server, system_clock()) as sandbox:
        yield sandbox
