"""A model on the loopback address, which speaks OpenAI's formats for chat completions and for responses."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count

OUTAGE, SILENCE = object(), object()


class ScriptedModel(ThreadingHTTPServer):
    """Each request uses up one entry of `script`: a text, a list of tools with their arguments, `OUTAGE` or `SILENCE`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.script: list[object] = []
        self.requests: list[dict] = []
        self.is_silent, self.is_closing = threading.Event(), threading.Event()
        self.numbers = count()  # A real model never repeats the id of a call either.


@contextmanager
def scripted_model() -> Iterator[ScriptedModel]:
    with ScriptedModel() as model:
        thread = threading.Thread(target=model.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield model
        finally:
            model.is_closing.set()
            model.shutdown()
            thread.join()


def tool_outputs(request: dict) -> list[str]:
    """What a request tells the model about the calls of its tools."""
    if "input" in request:
        return [item["output"] for item in request["input"] if item.get("type") == "function_call_output"]
    return [message["content"] for message in request["messages"] if message["role"] == "tool"]


class _Handler(BaseHTTPRequestHandler):
    server: ScriptedModel

    def do_POST(self) -> None:
        model = self.server
        model.requests.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
        entry = model.script.pop(0) if model.script else "The script has ended."
        if entry is SILENCE:
            model.is_silent.set()
            model.is_closing.wait()
        elif entry is OUTAGE:
            self._send(503, {"error": {"message": "overloaded"}})
        else:
            text, tools = (entry, []) if isinstance(entry, str) else (None, entry)
            calls = {
                f"call_{next(model.numbers)}": {"name": name, "arguments": json.dumps(arguments)}
                for name, arguments in tools
            }
            reply = {"/chat/completions": _completion, "/responses": _response}[self.path](text, calls)
            self._send(200, {"id": f"reply_{next(model.numbers)}", "model": "scripted", **reply})

    def log_message(self, *args: object) -> None:
        pass

    def _send(self, status: int, body: dict) -> None:
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


def _completion(text: str | None, calls: dict[str, dict]) -> dict:
    message = {"role": "assistant", "content": text, "refusal": None, "annotations": []}
    if calls:
        message["tool_calls"] = [
            {"id": key, "type": "function", "function": call} for key, call in calls.items()
        ]
    return {
        "object": "chat.completion",
        "created": 1,
        "choices": [{"index": 0, "message": message, "finish_reason": "tool_calls" if calls else "stop"}],
        "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2},
    }


def _response(text: str | None, calls: dict[str, dict]) -> dict:
    content = [{"type": "output_text", "text": text, "annotations": []}]
    message = {"type": "message", "id": "message", "role": "assistant", "content": content}
    items = [
        {"type": "function_call", "id": f"item_{key}", "call_id": key, **call} for key, call in calls.items()
    ]
    return {
        "object": "response",
        "created_at": 1,
        "status": "completed",
        "output": [{**item, "status": "completed"} for item in items or [message]],
        "usage": {
            "input_tokens": 1,
            "output_tokens": 1,
            "total_tokens": 2,
            "input_tokens_details": {"cached_tokens": 0, "cache_write_tokens": 0},
            "output_tokens_details": {"reasoning_tokens": 0},
        },
    }
