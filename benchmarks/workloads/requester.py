"""A second process that sends requests. For each port and duration it says when it has warmed up, and then gives their times."""

import json
import random
import socket
import sys
import time
from typing import Final

from benchmarks.store import Store

_WARM_UP_SECONDS: Final = 0.1

_LONGEST_PAUSE: Final = 0.004
"""Without pauses, most requests would fall into the moments in which the server has nothing else to do."""


def run(store: Store) -> dict[str, float]:
    pauses = random.Random(0)
    for line in sys.stdin:
        port, seconds = json.loads(line)
        with socket.create_connection(("127.0.0.1", port)) as connection:
            for period in (_WARM_UP_SECONDS, seconds):
                times, ends = [], time.perf_counter() + period
                while not times or time.perf_counter() < ends:
                    time.sleep(pauses.uniform(0, _LONGEST_PAUSE))
                    times.append(_time_request(connection))
                print(json.dumps(times), flush=True)
    return {}


def _time_request(connection: socket.socket) -> float:
    """An HTTP library would add its own time to both sides of each ratio."""
    began, answer = time.perf_counter(), b""
    connection.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
    while not answer.endswith(b"\r\n\r\nnull"):
        if not (part := connection.recv(4096)):
            raise RuntimeError(f"the server closed the connection after {answer!r}")
        answer += part
    return time.perf_counter() - began
