"""Messages name the type of an exception, and the parameter that the caller wrote."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dura import Dura, DurableEngine, InvalidValue, run_workers


@pytest.fixture
def served(tmp_path: Path) -> Iterator[Dura]:
    """An application with one task, outside a sandbox."""
    app = Dura(tmp_path / "app.db")

    @app.task
    def idle() -> None:
        pass

    yield app
    app.engine.close()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"workers": 0}, "workers must be 1 or more"),
        ({"concurrency": 0}, "concurrency must be 1 or more"),
        ({"processes": 0}, "processes must be 1 or more"),
        ({"workers": 1, "processes": 2}, "processes=2 is more than workers=1"),
        ({"lease": 0}, "lease must be"),
        ({"grace": -1}, "grace must be"),
    ],
)
def test_run_names_its_own_parameters(served: Dura, arguments: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidValue, match=f"^{message}"):
        served.run(**arguments)


def test_background_workers_name_their_count(served: Dura) -> None:
    async def serve() -> None:
        async with served.aworkers(0):
            pass

    with pytest.raises(InvalidValue, match=r"^count must be 1 or more"), served.workers(0):
        pass
    with pytest.raises(InvalidValue, match=r"^count must be 1 or more"):
        asyncio.run(serve())


def test_run_workers_names_its_worker_count(served: Dura) -> None:
    with pytest.raises(InvalidValue, match=r"^worker_count must be 1 or more"):
        run_workers(served.engine, handlers={}, worker_count=0)


def test_an_application_and_an_engine_each_name_their_own_path_parameter() -> None:
    with pytest.raises(InvalidValue, match=r"^path must be a path"):
        _ = Dura("a\0.db").engine
    with pytest.raises(InvalidValue, match=r"^db_path must be a path"):
        DurableEngine("a\0.db")
