"""The chat is short, and keeps no reader whose browser has left. `tests/releases/manual` tests its conversations."""

import signal
from uuid import uuid4

import pytest

from docs.examples.chat_clients import Page, serving
from docs.support.pages import ROOT
from support.processes.waiting import wait_until

pytestmark = [pytest.mark.sqlite, pytest.mark.slow]


def test_readers_end_with_their_connections_and_do_not_keep_the_server_from_stopping(ready_file, tmp_path):
    with serving(ROOT / "examples" / "chat", ready_file, tmp_path) as servers:
        servers.start()
        chat_id = servers.call("/chats", {})
        servers.call(f"/chats/{chat_id}/messages", {"text": "hello", "key": str(uuid4())})
        whole = ("> hello", 'I am only a script. Try "refund order 7".')
        with Page(servers, chat_id).showing(*whole), Page(servers, chat_id).showing(*whole):
            wait_until(lambda: servers.call("/readers") == 2)
        wait_until(lambda: servers.call("/readers") == 0)

        with Page(servers, servers.call("/chats", {})).showing():
            wait_until(lambda: servers.call("/readers") == 1)
            assert servers.stop(signal.SIGINT) == 0
        assert servers.printed("Traceback", "ERROR") == []


def test_dura_part_has_at_most_35_lines_of_code_and_nothing_else_calls_dura() -> None:
    before, rest = (ROOT / "examples/chat/chat.py").read_text().split("# --- The dura part begins.\n")
    part, after = rest.split("# --- The dura part ends.\n")
    assert len([line for line in part.splitlines() if line]) <= 35
    assert [name for name in ("ctx.", "handle.", "@app.", "Dura(") if name in before + after] == []
