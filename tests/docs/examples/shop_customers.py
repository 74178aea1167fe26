"""Customers who order from `examples/fastapi_shop` while its uvicorn is stopped and killed, and who note what they were told."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from uuid import UUID

from dura import DurableEngine
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.stores import own_connection

ORDERS = range(1000)
IN_STOCK = {number for number in ORDERS if number % 3}
"""The other orders are rolled back after their spawn."""
KILL = getattr(signal, "SIGKILL", None)  # Windows imports this module too.
STOPS = {350: KILL, 700: signal.SIGTERM}
"""The server gets the signal when this order is answered, while the other customers carry on."""
CUSTOMERS = 4
PATIENCE = 300


def check_orders_through_restarts(example, address, folder):
    waiting, accepted, in_doubt = deque(ORDERS), set(), set()
    # "auto" is uvloop, if that is installed.
    for stop_at, loop in zip(STOPS, ("asyncio", "auto"), strict=True):
        with _serving(example, address, folder, loop) as server:
            unanswered = server.take_orders(waiting, accepted, stop_at)
            assert server.process.wait(PATIENCE) == -STOPS[stop_at]
        if STOPS[stop_at] == KILL:
            in_doubt |= unanswered
        else:
            assert "Application shutdown complete" in server.log.read_text()
        assert accepted <= _orders_with_one_task_each(address) <= accepted | in_doubt
        waiting.extendleft(unanswered)

    with _serving(example, address, folder, "auto") as server, closing(DurableEngine(address)) as engine:
        server.take_orders(waiting, accepted)
        wait_until(lambda: engine.task_counts_by_state().keys() <= {"completed", "failed"}, within=PATIENCE)
        server.process.terminate()
        server.process.wait(PATIENCE)
        assert engine.task_counts_by_state() == {"completed": len(IN_STOCK)}
        assert not engine.recent_failures()
        assert engine.check() == ()
    assert _orders_with_one_task_each(address) == accepted == IN_STOCK
    assert _rows(address, "SELECT id FROM orders WHERE NOT shipped") == []
    assert _rows(address, "SELECT parcels FROM stock") == [(5000 - len(IN_STOCK),)]


@contextmanager
def _serving(example, address, folder, loop):
    log = folder / "uvicorn.log"
    options = f"--port 0 --loop {loop} --ws none --no-access-log --timeout-keep-alive {PATIENCE}".split()
    with (
        log.open("w") as output,
        forked.Popen(
            [sys.executable, "-B", "-m", "uvicorn", "--app-dir", example, "shop:web", *options],
            cwd=folder,
            env={**os.environ, "SHOP_DATABASE": str(address)},
            stdout=output,
            stderr=subprocess.STDOUT,
        ) as process,
    ):
        try:
            wait_until(lambda: "CTRL+C" in log.read_text() or process.poll() is not None, within=PATIENCE)
            yield _Server(process, log)
        finally:
            process.kill()
            sys.stderr.write(log.read_text())
    assert "Traceback" not in log.read_text()


class _Server:
    def __init__(self, process, log):
        self.process, self.log = process, log
        self._port = int(re.search(r"http://127.0.0.1:(\d+)", log.read_text())[1])
        self._connected = threading.Barrier(CUSTOMERS, timeout=PATIENCE)
        self._signalled = False

    def take_orders(self, waiting, accepted, stop_at=None):
        """Send the waiting orders until the server ends. Returns those that it has cut off."""
        with ThreadPoolExecutor(CUSTOMERS) as threads:
            customers = [threads.submit(self._order, waiting, accepted, stop_at) for _ in range(CUSTOMERS)]
        if stop_at is not None:
            self._stop(STOPS[stop_at])  # In case earlier servers have left no order for this one.
        return {each.result() for each in customers} - {None}

    def _order(self, waiting, accepted, stop_at):
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=PATIENCE)) as connection:
            connection.connect()
            connection.auto_open = False  # After the server's end, the port may be another test's.
            self._connected.wait()
            while True:
                try:
                    number = waiting.popleft()
                except IndexError:
                    return None
                try:
                    _place(connection, number, accepted)
                except ConnectionError, HTTPException:
                    assert self._signalled
                    return number
                if number == stop_at:
                    self._stop(STOPS[stop_at])

    def _stop(self, how):
        if not self._signalled:
            self._signalled = True
            self.process.send_signal(how)


def _place(connection, number, accepted):
    def call(method, body=None):
        connection.request(method, f"/orders/{UUID(int=number)}", body, {"Content-Type": "application/json"})
        with connection.getresponse() as response:
            return response.status, response.read()

    order = json.dumps({"item": "tea" if number in IN_STOCK else "coffee", "parcels": 1})
    assert call("PUT", order)[0] == (202 if number in IN_STOCK else 409), number
    if number in IN_STOCK:
        accepted.add(number)
        if number % 20 == 1:
            assert call("PUT", order) == (202, b'{"new":false}'), number
            assert call("GET")[0] == 200, number


def _orders_with_one_task_each(address):
    tasks = "tasks"
    if not isinstance(address, Path):  # The schema depends on the name of the user.
        [(tasks,)] = _rows(address, "SELECT schemaname || '.tasks' FROM pg_tables WHERE tablename = 'tasks'")
    # One statement sees one moment, even if PostgreSQL is still committing for a killed server.
    found = _rows(
        address,
        f"SELECT 1, '', CAST(id AS text) FROM orders UNION ALL SELECT 0, idempotency_key, params FROM {tasks}",
    )
    orders = sorted((UUID(text).int, f"ship:{UUID(text)}") for is_order, _, text in found if is_order)
    spawned = [(UUID(json.loads(text)["order_id"]).int, key) for is_order, key, text in found if not is_order]
    assert orders == sorted(spawned), set(orders) ^ set(spawned)
    return {number for number, _ in orders}


def _rows(address, sql):
    with closing(own_connection(address)) as connection:
        return connection.execute(sql).fetchall()
