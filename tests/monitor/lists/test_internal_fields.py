"""The fields of records that only dura's screens need stay out of the JSON."""

import ast
from importlib import import_module
from itertools import pairwise
from pathlib import Path

from dura import records
from dura.monitor.format.json_output import _LEFT_OUT


def internal_fields():
    folder = Path(records.__file__).parent
    for file in folder.rglob("*.py"):
        module = ".".join(file.relative_to(folder).with_suffix("").parts)
        for record in (
            each for each in ast.parse(file.read_text("utf-8")).body if isinstance(each, ast.ClassDef)
        ):
            for field, text in pairwise(record.body):
                if isinstance(field, ast.AnnAssign) and ast.unparse(text)[1:].startswith("Internal:"):
                    yield getattr(import_module(f"dura.records.{module}"), record.name), field.target.id


def test_json_has_no_internal_field():
    found = {
        (record.__name__, name) for record, name in internal_fields() if name not in _LEFT_OUT.get(record, ())
    }
    # No document has a whole `Want` or `Snapshot`, and `label` is left out of every record.
    assert {each for each in found if each[0] not in ("Want", "Snapshot") and each[1] != "label"} == set()
