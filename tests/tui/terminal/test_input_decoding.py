"""Which keys the bytes of a terminal become."""

import pytest

from dura import DurableEngine
from support.processes.waiting import wait_until
from tui.support.far_end import Terminal
from tui.support.keyboard import keys_in

pytestmark = pytest.mark.sqlite


@pytest.mark.parametrize(
    ("sent", "keys"),
    [
        (b"\x1bj\x1b3\x1b\r\x1b \x1b\t", "escape j escape 3 escape enter escape space escape tab"),
        (b"\x1b\x1b[B\x1bOB\x1b[Z", "escape down down shift+tab"),
        (b"\x1bb\x1bf\x1b\x7f", "ctrl+left ctrl+right ctrl+w"),
        (b"\x1bm", "alt+m"),
        (b"\x1b[MC\xe3*6", "6"),
        ("é".encode(), "é"),
    ],
    ids=range(6),
)
def test_keys_are_the_same_however_the_line_divides_their_bytes(sent, keys):
    for cut in range(len(sent)):
        assert [each.key for each in keys_in(sent[:cut], sent[cut:], assigned=["alt+m"])] == keys.split()


def test_the_console_of_linux_keeps_its_shift_tab():
    assert [each.key for each in keys_in(b"\x1b\t", term="linux")] == ["shift+tab"]


CRASHING = """
import sys
from dura_tui.cli import main
from dura_tui.terminal.input_decoding import KeyDecoder
decode = KeyDecoder.decode
KeyDecoder.decode = lambda self, data, final: 1 / 0 if b"!" in data else decode(self, data, final)
sys.exit(main(sys.argv[1:]))
"""


def test_the_monitor_survives_a_byte_that_is_not_utf_8_and_exits_with_an_error_after_a_crash(path, request):
    DurableEngine(path).close()
    terminal = Terminal("-c", CRASHING, path)
    request.addfinalizer(terminal.end)
    wait_until(lambda: "Overview" in terminal.shown().text)
    terminal.press("\x1b[MC\udce3*5")
    wait_until(lambda: "newest first" in terminal.shown().text)
    terminal.press("!")
    assert terminal.process.wait(60) == 1
