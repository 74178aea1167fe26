"""The report of a dry run in words, for `dura replay` and `dura.testing.check_deploy`."""

import os
import textwrap
from contextlib import suppress
from pathlib import Path
from typing import Final

from dura.base.text.display import number, plural, printable
from dura.monitor.format.cells import FAINT, Cell, plain
from dura.records.dry_run import DeployReport, Finding, Judgement

_STYLES: Final = {
    Judgement.UNSAFE: "bold red",
    Judgement.UNDECIDED: "bold yellow",
    Judgement.ALLOWED: "bold",
    Judgement.SAFE: "bold green",
}


def report_lines(report: DeployReport) -> list[str]:
    """Return the report as plain lines without control characters: the findings, worst first, then the verdict."""
    return list(map(plain, report_cells(report, check_failed='pass `filter="state:failed"`')))


def report_cells(
    report: DeployReport, width: int | None = None, *, check_failed: str = "add `--filter state:failed`"
) -> list[Cell]:
    """Return the report as styled lines: the findings, worst first, then the verdict.

    Args:
        report: The result of the dry run.
        width: The width at which messages and advice are wrapped, or None for no wrapping.
        check_failed: The words that tell the reader how to include failed tasks in the dry run.
    """
    return [
        *(line for finding in report.findings for line in (*_finding(finding, width), ())),
        *_plan("REQUEUE", "`dura requeue`", report.requeue, width, warns=bool(report.risky_requeues)),
        *_plan("AGAIN", "the answer `again`", report.again_warnings, width, warns=True),
        _verdict(report),
        *_failed(report, check_failed),
    ]


def _plan(title: str, action: str, told: tuple[str, ...], width: int | None, *, warns: bool) -> list[Cell]:
    if not told:
        return []
    heading = title, _STYLES[Judgement.UNDECIDED if warns else Judgement.SAFE]
    lines: list[Cell] = [(heading, (f"  This is what {action} would do:", ""))]
    for sentence in told:
        # Do not wrap a sentence that contains a command, or the command could not be pasted into a shell.
        lines += [
            ((line, ""),) for line in _wrapped(f"  {sentence}", None if "`" in sentence else width, indent=4)
        ]
    return [*lines, ()]


def _failed(report: DeployReport, how: str) -> list[Cell]:
    verb, them = ("was", "it") if report.failed == 1 else ("were", "them")
    text = (
        f"{plural(report.failed, 'failed task')} {verb} not checked. "
        f"To check {them} before you requeue {them}, {how}."
    )
    return [((text, FAINT),)] if report.failed else []


def _finding(finding: Finding, width: int | None) -> list[Cell]:
    heading = finding.judgement.value.upper()
    first, *rest = _wrapped(f"{heading}  {finding.message}", width, indent=2)
    if finding.advice:
        rest += _wrapped(f"  → {finding.advice}", width, indent=4)
    lines: list[Cell] = [((heading, _STYLES[finding.judgement]), (first.removeprefix(heading), ""))]
    lines += [((line, ""),) for line in rest]
    place = "" if finding.file is None else f", at {_shown_path(finding.file)}"
    if place and finding.line is not None:
        place += f":{finding.line}"
    lines.append(((printable(f"  example: task {finding.example}{place}"), FAINT),))
    if finding.source:
        lines.append(((f"    {printable(finding.source.strip())}", "cyan"),))
    return lines


def _wrapped(text: str, width: int | None, *, indent: int) -> list[str]:
    if width is None:
        return [printable(text)]
    return textwrap.wrap(
        printable(text), width, subsequent_indent=" " * indent, break_long_words=False, break_on_hyphens=False
    )


def _shown_path(file: str) -> str:
    """Return the path relative to the working directory, or unchanged if the file is outside it."""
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
    elif report.risky_requeues:
        text = (
            f"{tasks} replayed. The code is compatible, "
            f"but requeuing {plural(report.risky_requeues, 'task')} may repeat or skip a side effect"
        )
        return (("Warning:", _STYLES[Judgement.UNDECIDED]), (f" {text}.", ""))
    elif report.again_warnings:
        text = f"{tasks} replayed. The code is compatible, but read the warnings before you answer `again`"
        return (("Warning:", _STYLES[Judgement.UNDECIDED]), (f" {text}.", ""))
    elif any(each.judgement is Judgement.ALLOWED for each in report.findings):
        judgement, text = Judgement.SAFE, f"{tasks} replayed, with no problems except those that you allowed"
    elif report.replayed:
        judgement, text = Judgement.SAFE, f"{tasks} replayed, and none would repeat an effect or get stuck"
    else:
        judgement, text = Judgement.SAFE, "there is no task to replay"
    return ((f"{judgement.value.capitalize()}:", _STYLES[judgement]), (f" {text}.", ""))
