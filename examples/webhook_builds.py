"""Build a site once for each burst of webhooks, from the last commit. A webhook during a build causes another one.

Usage: python examples/webhook_builds.py [path or address]
"""

import json
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

from dura import Context, Debounce, Dura, Limit

app = Dura("builds.db")  # Replaced below by the argument, or by a temporary file.
compiling = threading.Event()


@app.task(
    debounce=Debounce("build:{site}", 0.3, at_most=60),  # Starts when no webhook has come for 0.3 seconds.
    limit=Limit("build:{site}", 1),  # The builds of a site do not overlap.
)
def build(ctx: Context, site: str, commit: str) -> None:
    bundle = ctx.step("compile", compile_site, site, commit)
    ctx.step("publish", publish, bundle)


def compile_site(site: str, commit: str) -> str:
    print(f"compiling {site} at {commit}", flush=True)
    compiling.set()
    time.sleep(0.5)  # Stands for the work.
    return f"{site}-{commit}.zip"


def publish(bundle: str) -> None:
    print(f"published {bundle}", flush=True)


class Receiver(BaseHTTPRequestHandler):
    """A real one also checks the sender's signature."""

    def do_POST(self):
        payload = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        handle = build.spawn(payload["site"], payload["commit"])
        self.send_response_only(202)  # The webhook is stored by now, so a crash cannot lose it.
        self.end_headers()
        self.wfile.write(handle.task_id.encode())


def send_webhook(port: int, site: str, commit: str) -> str:
    """Stands for the code host. Returns the id of the build."""
    payload = json.dumps({"site": site, "commit": commit}).encode()
    with urlopen(f"http://127.0.0.1:{port}/push", payload, timeout=60) as response:
        return response.read().decode()


def main(port: int):
    builds = {send_webhook(port, "docs", f"c{number}") for number in range(1, 42)}
    print(f"41 webhooks have made {len(builds)} build")
    with app.workers(2):
        compiling.wait()
        build.handle(send_webhook(port, "docs", "c42")).result()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/builds.db"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        main(server.server_port)
        server.shutdown()
