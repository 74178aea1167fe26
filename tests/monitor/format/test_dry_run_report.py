"""The report of a dry run in words."""

from dataclasses import replace
from pathlib import Path

import pytest

from dura.monitor.dry_run_report import report_cells, report_lines
from dura.monitor.format.cells import plain
from dura.records.dry_run import DeployReport, Finding, FindingKind, Judgement

RENAMED = Finding(
    kind=FindingKind.RENAMED,
    judgement=Judgement.UNSAFE,
    task_name="order",
    count=412,
    example="0199",
    step="pay",
    recorded="charge",
    message="412 tasks of `order` would run `pay`.",
    advice='If you renamed it, add `was="charge"`.',
    file=str(Path.cwd() / "shop.py"),
    line=12,
    source='    ctx.step("pay", pay)',
)


def test_findings_come_before_the_verdict() -> None:
    odd = replace(
        RENAMED, judgement=Judgement.UNDECIDED, message="\x1b[2J\n", advice="", file=None, source=None
    )
    assert report_lines(DeployReport(replayed=2000, unsafe=412, undecided=1, findings=(RENAMED, odd))) == [
        "UNSAFE  412 tasks of `order` would run `pay`.",
        '  → If you renamed it, add `was="charge"`.',
        "  example: task 0199, at shop.py:12",
        '    ctx.step("pay", pay)',
        "",
        r"UNDECIDED  \x1b[2J\n",
        "  example: task 0199",
        "",
        "Unsafe: 412 of 2,000 tasks would go wrong, and 1 more could not be judged.",
    ]


def test_wrapped_lines_keep_their_indentation() -> None:
    report = DeployReport(replayed=412, unsafe=412, undecided=0, findings=(RENAMED,))
    assert list(map(plain, report_cells(report, 32)))[:4] == [
        "UNSAFE  412 tasks of `order`",
        "  would run `pay`.",
        "  → If you renamed it, add",
        '    `was="charge"`.',
    ]


@pytest.mark.parametrize(
    ("replayed", "undecided", "verdict"),
    [
        (0, 0, "Safe: there is no task to replay."),
        (1, 0, "Safe: 1 task replayed, and none would repeat an effect or get stuck."),
        (3, 2, "Undecided: 2 of 3 tasks could not be judged."),
    ],
)
def test_the_verdict_is_one_line(replayed: int, undecided: int, verdict: str) -> None:
    assert report_lines(DeployReport(replayed=replayed, unsafe=0, undecided=undecided, findings=())) == [
        verdict
    ]


def test_the_verdict_does_not_deny_what_was_allowed():
    allowed = replace(RENAMED, judgement=Judgement.ALLOWED)
    report = DeployReport(replayed=412, unsafe=0, undecided=0, findings=(allowed,))
    assert (
        report_lines(report)[-1]
        == "Safe: 412 tasks replayed, with no problems except those that you allowed."
    )
