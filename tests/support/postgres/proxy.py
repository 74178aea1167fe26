"""A TCP relay in front of a server, which can delay requests, count round trips, and cut connections.

The benchmarks use it too, in the environments of other systems, so it imports only the standard library.
"""

import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from socketserver import ThreadingTCPServer
from typing import Any, Final, Literal, Protocol, Self

When = Literal["before", "during", "after"]
"""The server does not get the message; gets it while the connection is cut; or has answered it."""

_POLL_SECONDS: Final = 0.05


class Target(Protocol):
    """A server, such as a `LocalServer`."""

    host: str

    def open_socket(self) -> socket.socket: ...


@dataclass(eq=False)
class Link:
    """One client's connection through the proxy."""

    server: socket.socket
    round_trips: int = 0
    is_open: bool = True
    """Whether the server's end is open."""
    is_dropped: bool = False
    swallows: bool = False
    _unread: bytearray = field(default_factory=lambda: bytearray(b"\0"))  # The first message has no type.

    def count(self, data: bytes) -> None:
        """Count the messages Query and Sync, which end a request. That does not depend on how TCP splits the data."""
        unread = self._unread
        unread += data
        while len(unread) >= 5 and len(unread) > (length := int.from_bytes(unread[1:5])):
            self.round_trips += unread[0] in b"QS"
            del unread[: 1 + length]


class Proxy(ThreadingTCPServer):
    """Listens on the loopback interface inside a `with` block. `address` leads through it to the store at `path`.

    `delay` is the number of seconds that it adds to each round trip.
    """

    request_queue_size = 64

    def __init__(self, server: Target, path: str, *, delay: float = 0.0) -> None:
        super().__init__(("127.0.0.1", 0), None)  # type: ignore[arg-type]
        here = f"127.0.0.1&port={self.server_address[1]}&sslmode=disable&gssencmode=disable"
        self.address = path.replace(server.host, here)
        self.is_down = False
        self.delay = delay
        self.links: list[Link] = []
        """All connections so far, the oldest first."""
        self.most_connections = 0
        self.cuts = 0
        self.on_message: Callable[[bytes], When | None] = lambda _: None
        """Is given what clients send, and says when to cut their connection."""
        self._target = server

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.02,)).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_down = True
        self.shutdown()
        self.server_close()

    @property
    def round_trips(self) -> int:
        """How many requests the clients have sent, apart from their logins."""
        return sum(link.round_trips for link in self.links)

    @property
    def connections(self) -> int:
        """How many connections to the server are open."""
        return sum(link.is_open for link in self.links)

    def drop_server_ends(self, *, swallows: bool = False) -> None:
        """End the server's sessions, and leave their clients' ends open and silent. New connections work.

        A client's end is closed when it next sends something. With `swallows` it stays open, and never gets an answer.
        """
        for link in list(self.links):
            link.swallows, link.is_dropped, link.is_open = swallows, True, False
            with suppress(OSError):
                link.server.shutdown(socket.SHUT_RDWR)

    def cut(self, when: When, text: str, *, stays_down: bool = False) -> None:
        """Cut the connection that sends this text next."""

        def once(message: bytes) -> When | None:
            if text.encode() not in message:
                return None
            self.on_message, self.is_down = lambda _: None, stays_down
            self.cuts += 1
            return when

        self.on_message = once

    def finish_request(self, request: Any, client_address: object) -> None:
        with suppress(OSError), self._target.open_socket() as server:
            request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.links.append(link := Link(server))
            self.most_connections = max(self.most_connections, self.connections)
            with suppress(OSError):
                self._relay(request, link)
            link.is_open = False
            while link.is_dropped and not self.is_down:
                has_sent = select.select([request], [], [], _POLL_SECONDS)[0]
                if has_sent and not (request.recv(2**20) and link.swallows):
                    return

    def _relay(self, client: socket.socket, link: Link) -> None:
        delayed: deque[tuple[float, bytes]] = deque()
        sources = [client, link.server]
        while not self.is_down:
            wait = min(max(delayed[0][0] - time.monotonic(), 0), _POLL_SECONDS) if delayed else _POLL_SECONDS
            for source in select.select(sources, [], [], wait)[0]:
                data = source.recv(2**20)
                if source is client:
                    link.count(data)
                    delayed.append((time.monotonic() + self.delay, data))
                    if not data:
                        sources.remove(client)
                elif data and not link.is_dropped:
                    client.sendall(data)
                else:
                    return
            while delayed and delayed[0][0] <= time.monotonic():
                data = delayed.popleft()[1]
                when = self.on_message(data)
                if when != "before":
                    link.server.sendall(data)
                if when == "after":
                    link.server.recv(2**20)
                if when or not data:
                    return
