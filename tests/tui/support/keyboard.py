"""Types to the real monitor without waiting for it, at times that a test chooses."""

from types import SimpleNamespace

from textual._xterm_parser import XTermParser
from textual.events import Key

from dura_tui.terminal import typeahead
from dura_tui.terminal.input_decoding import KeyDecoder
from tui.support.harness import PAUSES, caught_up
from tui.support.settling import LONGEST, settled

BYTES = {"enter": "\r", "esc": "\x1b", "space": " ", "down": "\x1b[B", "tab": "\t", "backspace": "\x7f", "^q": "\x11"}  # fmt: skip


def keys_in(*packets, assigned=(), term="xterm"):
    """What the monitor's decoder and Textual's parser make of these bytes."""
    decoder, parser = KeyDecoder(assigned, term), XTermParser()
    texts = [*filter(None, map(decoder.decode, packets)), ""]  # The empty text ends the input.
    return [event for text in texts for event in parser.feed(text) if isinstance(event, Key)]


class Keyboard:
    """Restores the pauses that the harness zeroes, and measures them on a clock that only `types` moves."""

    def __init__(self, monkeypatch):
        self.now = 0.0
        monkeypatch.setattr("textual.message._time", SimpleNamespace(get_time=lambda: self.now))
        for name, seconds in PAUSES.items():
            monkeypatch.setattr(typeahead, name, seconds)
        for name in ("_READING_SECONDS", "_MAX_WAIT_SECONDS"):
            monkeypatch.setattr(typeahead, name, LONGEST)

    async def types(self, pilot, keys, gap=0.0):
        """Without a gap, the keys arrive in one packet."""
        packets = [BYTES.get(key, key).encode() for key in keys.split()]
        for packet in packets if gap else [b"".join(packets)]:
            self.now += gap
            for key in keys_in(packet):
                pilot.app.post_message(key)
            await settled(pilot.app)

    async def types_slowly(self, pilot, keys):
        for key in keys.split():
            await self.types(pilot, key, gap=1.0)
            await caught_up(pilot)
