"""The import and the webhook receiver survive `kill -9`. `test_examples.py` runs them undisturbed."""

import runpy
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import HTTPServer
from pathlib import Path

import pytest

from dura import DurableEngine
from releases.manual.manuals import manuals
from support.processes import forked
from support.processes.waiting import wait_until
from support.stores.stores import Address, rows

pytestmark = [pytest.mark.core, pytest.mark.sqlite]

manual = manuals("examples/import_pages.py", "examples/webhook_builds.py")

IMPORTER = """
from import_pages import app

app.path = sys.argv[1]
with app.workers(4):
    sys.stdin.read()
"""

RECEIVER = """
import threading
from contextlib import contextmanager
from http.server import ThreadingHTTPServer
from webhook_builds import Receiver, app

class Stall:
    @contextmanager
    def stepping(self, ctx, step):
        if step.name == "publish":
            print("stalled", flush=True)
            threading.Event().wait()
        yield

app.path = sys.argv[1]
if "stall" in sys.argv:
    app.hook(Stall())
server = ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
print(server.server_port, flush=True)
if "work" in sys.argv:
    with app.workers(4):
        server.serve_forever()
else:
    server.serve_forever()
"""


@contextmanager
def killed_at_the_end(
    examples: Path, program: str, path: Address, output: Path, *arguments: str
) -> Iterator[None]:
    """Run a program that imports an example. What it prints is added to `output`."""
    source = f"import sys; sys.path.insert(0, {str(examples)!r})\n{program}"
    command = [sys.executable, "-B", "-c", source, str(path), *arguments]
    with output.open("a") as file, forked.Popen(command, stdin=subprocess.PIPE, stdout=file) as process:
        try:
            yield
            assert process.poll() is None
        finally:
            process.kill()


def test_import_gets_every_page_and_no_429_although_its_workers_are_killed(
    examples: Path, path: Address, store: DurableEngine, tmp_path: Path
) -> None:
    """The API allows ten more than the rate, and only eight requests can arrive late: one for each worker of both processes."""
    example = runpy.run_path(str(examples / "import_pages.py"))
    answers, stalled, killed = example["answers"], threading.Event(), threading.Event()

    class Api(example["Api"]):
        def do_GET(self) -> None:  # noqa: N802 - the name is that of http.server
            if len(answers) == 40:  # Most of a second's requests are spent, and a new process must know that.
                stalled.set()
                killed.wait(60)
            super().do_GET()

    class Server(HTTPServer):
        def handle_error(self, *_: object) -> None:
            assert isinstance(sys.exception(), ConnectionError), "only a killed client is expected"

    example["app"].use(store)
    with Server(("127.0.0.1", 0), Api) as server:
        serving = threading.Thread(target=server.serve_forever, args=(0.05,))
        serving.start()
        try:
            handle = example["import_contacts"].spawn(f"http://127.0.0.1:{server.server_port}")
            with killed_at_the_end(examples, IMPORTER, path, tmp_path / "output"):
                wait_until(stalled.is_set)
            killed.set()
            with killed_at_the_end(examples, IMPORTER, path, tmp_path / "output"):
                assert handle.result(90) == "imported 300 contacts from 150 pages"
        finally:
            killed.set()
            server.shutdown()
            serving.join()

    statuses = Counter(status for _, _, status in answers)
    assert statuses.keys() == {200, 503}
    assert {page for _, page, status in answers if status == 200} == set(range(1, 151))
    assert statuses[200] <= 150 + 4, "only what the killed workers were fetching is fetched again"
    assert store.task_counts_by_state() == {"completed": 151}


def test_each_burst_builds_once_with_its_last_payload_although_the_receiver_is_killed(
    examples: Path, path: Address, store: DurableEngine, tmp_path: Path
) -> None:
    """No build can begin within a burst, however slow it is: the first has no workers, and the second waits for the limit."""
    send_webhook = runpy.run_path(str(examples / "webhook_builds.py"))["send_webhook"]
    output = tmp_path / "output"
    output.touch()

    def lines() -> list[str]:
        return output.read_text().split("\n")[:-1]

    @contextmanager
    def receiver(*arguments: str) -> Iterator[int]:
        before = len(lines())
        with killed_at_the_end(examples, RECEIVER, path, output, *arguments):
            wait_until(lambda: len(lines()) > before)
            yield int(lines()[before])

    def burst(port: int, first: int, last: int) -> set[str]:
        return {send_webhook(port, "docs", f"c{number}") for number in range(first, last + 1)}

    with receiver() as port:
        first = burst(port, 1, 41)
    with receiver("work", "stall") as port:
        wait_until(lambda: "stalled" in lines())
        second = burst(port, 42, 60)
        wait_until(lambda: rows(path, "SELECT 1 FROM waits WHERE event_name = ?", "dura.limit:build:docs"))
        second |= burst(port, 61, 82)
    with receiver("work"):
        wait_until(lambda: store.task_counts_by_state() == {"completed": 2})

    assert (len(first), len(second)) == (1, 1)
    assert [line for line in lines() if not line.isdigit()] == [
        *("compiling docs at c41", "stalled", "published docs-c41.zip"),
        *("compiling docs at c82", "published docs-c82.zip"),
    ]
