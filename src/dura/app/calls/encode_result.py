"""Converts the result of a step or task to the JSON value that is stored."""

from contextlib import suppress
from typing import Any

from dura.app.definitions import store_override
from dura.errors import NotStorable
from dura.values.codecs.codec import Codec, leniently


def dump_result(codec: Codec, result: Any, where: str = "") -> Any:
    """Convert the result of a step or task to JSON with `codec.dump`, and tolerate some type mismatches.

    If the codec rejects the result, the conversion is tried again with `leniently`. Finally, a test sandbox
    may accept a mock.
    """
    try:
        return codec.dump(result, where)
    except NotStorable as refusal:
        if codec.reads_notes:
            with suppress(NotStorable):
                return leniently(codec.dump, result, where)
        if (sandbox := store_override.of_sandbox()) is None:
            raise
        return sandbox.dump_refused(codec, result, where, refusal)
