"""`dura metrics --serve`."""

import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from cli.program.shop import run_command
from dura import DurableEngine
from dura.metrics import StoreCollector, server
from monitor.metrics.scrapes import DOWN, Scraped, parsed
from support.processes.waiting import OWN_CONSOLE, ask_to_stop, press_ctrl_c


def get(url: str) -> Scraped:
    parts = urlsplit(url)
    assert parts.hostname == "127.0.0.1"
    with closing(HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.request("GET", parts.path)
        response = connection.getresponse()
        assert response.status == 200
        return parsed(response.read().decode())


@pytest.mark.parametrize("stop", [ask_to_stop, press_ctrl_c])
def test_it_serves_on_loopback_before_the_store_exists_and_stops_at_a_signal(
    tmp_path: Path, stop: Callable[[int], None]
) -> None:
    path = tmp_path / "store.db"
    line = [sys.executable, "-m", "dura", "metrics", path, "--serve", "--port", "0"]
    with subprocess.Popen(
        line, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, **OWN_CONSOLE
    ) as process:
        try:
            url = process.stderr.readline().split()[-1]
            assert get(url) == DOWN
            DurableEngine(path).close()
            assert get(url)["dura_up",] == 1
            stop(process.pid)
            assert process.wait(60) == 0
            logged = process.stderr.read()
            assert f"WARNING no metrics: {path}" in logged
            assert "Traceback" not in logged
        finally:
            process.kill()


def test_a_port_in_use_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        done = run_command(capsys, "metrics", tmp_path / "store.db", "--serve", "--port", port)
    assert (done.code, done.out) == (1, "")
    assert f"cannot listen on port {port} of '127.0.0.1': " in done.err
    assert sys.platform == "win32" or "Address already in use" in done.err
    assert "--port" in done.err


def test_silent_clients_are_dropped_and_more_scrapes_than_slots_are_answered(
    empty_store: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "_MAX_CONNECTIONS", 2)
    listening = server.MetricsServer(StoreCollector(empty_store, timeout=60), "127.0.0.1", 0)
    threading.Thread(target=listening.serve_forever, args=(0.01,), daemon=True).start()
    with listening, ExitStack() as stack:
        stack.callback(listening.shutdown)
        with monkeypatch.context() as impatient:
            impatient.setattr(listening.RequestHandlerClass, "timeout", 0.05)
            silent = [
                stack.enter_context(socket.create_connection(listening.server_address, 60)) for _ in range(3)
            ]
            assert [client.recv(1) for client in silent] == [b""] * 3
        with ThreadPoolExecutor(6) as scrapers:
            assert [found["dura_up",] for found in scrapers.map(get, [listening.url] * 6)] == [1] * 6
