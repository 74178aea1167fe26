"""Python values as JSON values, and back, by their annotations.

Functions return typed values, which are stored as JSON. Every value comes back equal and of the same type, also after a restart. A value
for which this is impossible is refused at the first call.
"""

from __future__ import annotations

from dura.values.builder import as_json, as_payload, codec_of, payload_form
from dura.values.codecs import Codec
from dura.values.functions import Parameters, parameters, returns
from dura.values.rereading import reread

__all__ = [
    "Codec",
    "Parameters",
    "as_json",
    "as_payload",
    "codec_of",
    "parameters",
    "payload_form",
    "reread",
    "returns",
]
