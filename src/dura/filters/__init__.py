r"""The filter language: reads a line as conditions on tasks, and writes conditions as a line.

    state:failed name:import_*,export_* -queue:mail age>5m attempts>=2 error:timeout "free text"

Terms are separated by spaces and must all match. A term is a field, a relation and a value. Of several values, separated by
commas, one has to match. A `-` before the field negates the term. All other words are free text, joined by one space. Double
quotes keep a value or word as it is; inside them, `\"` and `\\` stand for `"` and `\`.

Keys and addresses look like terms too: `order:17`, `amount>100`. So a word is refused only if it can hardly be meant as text, like
`took>5s`. If a search for one of the others finds nothing, `why_nothing` says that it was not read as a term.
"""

from __future__ import annotations

from dura.filters.fields import FIELDS, TASK_FIELDS, Field, Kind
from dura.filters.reading import parse
from dura.filters.writing import from_earlier_release, marked, quoted, texts, to_line, why_nothing

__all__ = [
    "FIELDS",
    "TASK_FIELDS",
    "Field",
    "Kind",
    "from_earlier_release",
    "marked",
    "parse",
    "quoted",
    "texts",
    "to_line",
    "why_nothing",
]
