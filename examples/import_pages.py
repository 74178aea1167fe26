"""Import 150 pages from an API that has a rate limit and sometimes fails. Tell somebody about a page that is missing.

Usage: python examples/import_pages.py [path or address]
"""

import json
import logging
import queue
import sys
import tempfile
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.error import HTTPError
from urllib.request import urlopen

from dura import Context, Dura, Notice, Rate, RetryStrategy

app = Dura("import.db")  # Replaced below by the argument, or by a temporary file.
chat = queue.SimpleQueue()  # Stands for your team's chat.
answers = []  # What the API has answered: when, for which page, and with which status.


@app.task
def import_contacts(ctx: Context, api: str) -> str:
    pages = ctx.map("pages", fetch, [f"{api}/contacts/{page}" for page in range(1, 151)])
    return f"imported {sum(map(len, pages))} contacts from {len(pages)} pages"


@app.task(
    rate=Rate("crm", 50, per=1),  # The API allows 60. Leave room, since requests can arrive late.
    retry=RetryStrategy(kind="exponential", base_seconds=0.1),
    give_up_on=lambda error: isinstance(error, HTTPError) and error.code == 404,
)
def fetch(url: str) -> list[str]:
    with urlopen(url, timeout=60) as response:
        return json.load(response)


@app.on_failure
@app.task
def tell_team(notice: Notice) -> None:
    chat.put(f"{notice.name} has failed: {notice.message}")


class Api(BaseHTTPRequestHandler):
    """Stands for the service. It allows 60 requests per second, and fails once for every 25th page."""

    def do_GET(self):
        page, now = int(self.path.rpartition("/")[2]), time.monotonic()
        if sum(at > now - 1 for at, _, _ in answers) >= 60:
            status = 429
        elif page % 25 == 0 and all(seen != page for _, seen, _ in answers):
            status = 503
        else:
            status = 200 if page <= 150 else 404
        answers.append((now, page, status))
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(json.dumps([f"ada {page}", f"bob {page}"]).encode() if status == 200 else b"")


if __name__ == "__main__":
    logging.getLogger("dura").setLevel(logging.CRITICAL)
    with tempfile.TemporaryDirectory() as folder, HTTPServer(("127.0.0.1", 0), Api) as server:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/import.db"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        api = f"http://127.0.0.1:{server.server_port}"
        with app.workers(4):
            print(import_contacts.spawn(api).result())
            fetch.spawn(f"{api}/contacts/151")
            print(chat.get())
        server.shutdown()
    print("the API answered:", dict(sorted(Counter(status for _, _, status in answers).items())))
