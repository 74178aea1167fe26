"""The report of a dry run in words, for `dura replay` and `dura.testing.check_deploy`."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from dura.presentation.cells import FAINT, Cell, plain
from dura.records.dry_run import DeployReport, Finding, Judgement
from dura.text.display import number, plural, printable

_STYLES: Final = {
    Judgement.UNSAFE: "bold red",
    Judgement.UNDECIDED: "bold yellow",
    Judgement.ALLOWED: "bold",
    Judgement.SAFE: "bold green",
}


def report_lines(report: DeployReport) -> list[str]:
    """The findings, the worst first, and then the verdict. The lines have no control characters."""
    return list(map(plain, report_cells(report)))


def report_cells(report: DeployReport) -> list[Cell]:
    """The same lines with their styles."""
    return [*(line for finding in report.findings for line in (*_finding(finding), ())), _verdict(report)]


def _finding(finding: Finding) -> list[Cell]:
    heading = (finding.judgement.value.upper(), _STYLES[finding.judgement])
    lines: list[Cell] = [(heading, (f"  {printable(finding.message)}", ""))]
    if finding.advice:
        lines.append(((f"  → {printable(finding.advice)}", ""),))
    place = "" if finding.file is None else f", at {_shown_path(finding.file)}"
    if place and finding.line is not None:
        place += f":{finding.line}"
    lines.append(((printable(f"  example: task {finding.example}{place}"), FAINT),))
    if finding.source:
        lines.append(((f"    {printable(finding.source.strip())}", "cyan"),))
    return lines


def _shown_path(file: str) -> str:
    """Relative to the working folder, if the file is in it."""
    with suppress(OSError, ValueError):
        return str(Path(file).relative_to(os.getcwd()))
    return file


def _verdict(report: DeployReport) -> Cell:
    tasks = plural(report.replayed, "task")
    if report.unsafe:
        judgement, text = Judgement.UNSAFE, f"{number(report.unsafe)} of {tasks} would go wrong"
        if report.undecided:
            text += f", and {number(report.undecided)} more could not be judged"
    elif report.undecided:
        judgement, text = Judgement.UNDECIDED, f"{number(report.undecided)} of {tasks} could not be judged"
    elif report.replayed:
        judgement, text = Judgement.SAFE, f"{tasks} replayed, and none would repeat an effect or get stuck"
    else:
        judgement, text = Judgement.SAFE, "there is no task to replay"
    return ((f"{judgement.value.capitalize()}:", _STYLES[judgement]), (f" {text}.", ""))
