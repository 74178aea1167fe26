"""The changes that a user has to make to the programs of a release, each with its upgrade step in the changelog."""

import re
from collections.abc import Iterable
from dataclasses import dataclass

from docs.support.pages import ROOT


@dataclass(frozen=True, kw_only=True)
class Edit:
    """What an upgrade step changes in one frozen file. It can change a program, a command or an output."""

    step: str
    """The bold sentence with which the step begins in the changelog, without the asterisks."""

    file: str
    """The file's path in its release, such as `docs/howto/undo.md` or `examples/booking.py`."""

    old: str
    """A text that the file has exactly once, after the earlier edits."""

    new: str


_OF_2_13 = [
    Edit(
        step="Decide what a retry may spawn twice.",
        file="docs/reference/rules.md",
        old="@app.task\ndef greet(",
        new="@app.task(repeat_spawns=False)\ndef greet(",
    ),
    Edit(
        step="Give a `deadline` to a task with undo steps that nobody watches.",
        file="docs/reference/rules.md",
        old="@app.task\ndef buy(",
        new="@app.task(ask_before_undo=False)\ndef buy(",
    ),
    Edit(
        step="Say what each new step is.",
        file="docs/tutorial.md",
        old="""\
UNSAFE  1 task of `order` would run `pay`, and never reach its finished
  `charge`.
  → If you renamed it, write `Step("pay", was="charge")`. If `pay` is new and
    not a rename, pass `--allow pay`.
""",
        new="""\
UNSAFE  1 task of `order` would wait for corrected code, because the new call
  `pay` would come ahead of its finished `charge`.
  → If you renamed it, write `Step("pay", was="charge")`. If you removed
    `charge` and this task must run `pay`, pass `Step(..., new=True)`. If it can
    wait, pass `--allow order`.
""",
    ),
]

EDITS: dict[str, list[Edit]] = {"2.13.0": _OF_2_13, "3.0.0": [], "4.0.0": [], "4.1.0": []}


def read_changelog() -> str:
    """The changelog, followed by the page of the older releases."""
    return "\n".join((ROOT / name).read_text("utf-8") for name in ("CHANGELOG.md", "CHANGELOG-3.0.md"))


def upgraded(files: dict[str, str], edits: Iterable[Edit], changelog: str) -> dict[str, str]:
    """The files after the edits. Raises `ValueError` for an edit that has no upgrade step, or does not apply."""
    files, steps = dict(files), steps_in(changelog)
    for edit in edits:
        if edit.step not in steps:
            raise ValueError(f"No upgrade step in the changelog begins with **{edit.step}**")
        if (count := files.get(edit.file, "").count(edit.old)) != 1:
            raise ValueError(f"The edit for **{edit.step}** finds {edit.old!r} {count} times in {edit.file}")
        files[edit.file] = files[edit.file].replace(edit.old, edit.new)
    return files


def steps_in(changelog: str) -> set[str]:
    """The bold sentences that begin the list items under "Upgrade steps", in the releases after 2.13.0."""
    later = changelog.partition("\n## [2.")[0]
    sections = re.findall(r"(?ms)^### Upgrade steps(?: for \S+)?\n(.*?)(?=^#{2,3} |\Z)", later)
    sentences = re.findall(r"(?ms)^(?:-|\d+\.) \*\*(.+?)\*\*", "".join(sections))
    return {" ".join(sentence.split()) for sentence in sentences}
