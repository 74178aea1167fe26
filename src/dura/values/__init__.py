"""Converts Python values to the JSON that a store holds and back, and checks the values that people type.

Tasks and steps take and return typed values. A `Codec` converts the values of one type. Every value must come
back equal and of the same type, also after a restart. A value for which this is impossible is rejected when
it is first stored.

A "note" is extra data in a JSON value that is needed to restore the Python value exactly (see `stored_json`). A
"form" is a JSON Schema (see `json_schema`).

This file imports nothing, because a program that uses only the engine needs only `stored_json`.

To read the code, begin at `codecs/codec.py`.
"""
