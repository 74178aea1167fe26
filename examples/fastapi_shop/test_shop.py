"""The shop's tests. Install pytest and httpx2, and run `python -m pytest` in this folder."""

from uuid import uuid4

import pytest
import shop
from fastapi.testclient import TestClient

ORDER = f"/orders/{uuid4()}"
TEA = {"item": "tea", "parcels": 3}


@pytest.fixture
def client(tmp_path, monkeypatch):
    monkeypatch.setattr(shop, "database", shop.connect(str(tmp_path / "shop.db")))
    # With `dura_isolate` in pytest.ini, `aworkers` starts no workers, and the sandbox runs tasks on the client's loop.
    with TestClient(shop.web) as client:
        yield client


def test_order_is_shipped(client, dura_sandbox):
    assert client.put(ORDER, json=TEA).status_code == 202
    assert client.get(ORDER).json() == {"state": "pending", "booked": 0, "shipped": False}
    dura_sandbox.drain()
    assert client.get(ORDER).json() == {"state": "completed", "booked": 3, "shipped": True}


def test_refused_order_leaves_no_task(client, dura_sandbox):
    assert client.put(ORDER, json={"item": "tea", "parcels": 5001}).status_code == 409
    dura_sandbox.drain()
    assert client.get(ORDER).status_code == 404
    assert shop.app.engine.task_counts_by_state() == {}


def test_repeated_order_has_one_task(client, dura_sandbox):
    assert [client.put(ORDER, json=TEA).json()["new"] for _ in range(2)] == [True, False]
    dura_sandbox.drain()
    assert shop.app.engine.task_counts_by_state() == {"completed": 1}


def test_order_outlasts_an_outage_of_the_carrier(client, dura_sandbox, monkeypatch):
    async def refuse(reference):
        raise ConnectionError(reference)

    client.put(ORDER, json=TEA)
    with monkeypatch.context() as outage:
        outage.setattr(shop, "book_parcel", refuse)
        dura_sandbox.drain()
    assert not client.get(ORDER).json()["shipped"]
    dura_sandbox.advance(minutes=1)
    assert client.get(ORDER).json()["shipped"]


def test_stopped_order_is_shipped_once_it_is_resumed(client, dura_sandbox):
    client.put(ORDER, json=TEA)
    assert client.post(f"{ORDER}/stop").status_code == 202
    dura_sandbox.drain()
    assert client.get(ORDER).json() == {"state": "cancelled", "booked": 0, "shipped": False}
    assert [client.post(f"{ORDER}/resume").json()["new"] for _ in range(2)] == [True, False]
    dura_sandbox.drain()
    assert client.get(ORDER).json() == {"state": "completed", "booked": 3, "shipped": True}
    assert client.post(f"{ORDER}/resume").status_code == 409
    assert [task.state for task in shop.app.find(name="ship")] == ["completed", "cancelled"]


def test_unknown_order_cannot_be_stopped_or_resumed(client):
    assert [client.post(f"{ORDER}/{button}").status_code for button in ("stop", "resume")] == [404, 404]
