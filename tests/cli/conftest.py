"""Fixtures: the `dura` command, and a store for it."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import pytest

from cli.shop import Command, Shop, run_command, stock
from support.stores import Address

if TYPE_CHECKING:
    from postgres.server import LocalServer


@pytest.fixture
def dura(capsys: pytest.CaptureFixture[str]) -> Command:
    """Runs the command in this process."""
    return partial(run_command, capsys)


@pytest.fixture(scope="session")
def template(tmp_path_factory: pytest.TempPathFactory) -> Shop:
    return stock(tmp_path_factory.mktemp("shop") / "store.db")


@pytest.fixture
def shop(template: Shop, path: Address, server: LocalServer | None) -> Iterator[Shop]:
    """A store of the test's own, which nobody else has open."""
    if server is None:
        shutil.copy(template.path, path)
        yield replace(template, path=path)
    else:
        with server.empty_store(str(path)):
            yield stock(path)
