"""Credentials in the query of a URL are hidden, are put back by a rerun, and do not change what is stored."""

import json
import subprocess
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dura import Context, Dura, InvalidValue, Step, StepFailed
from dura.actions.parameters import with_secrets
from dura.redaction import MARK, Redaction
from dura.testing import Sandbox

RULES = Redaction()
LONG = "Zq9x7Lm4Tt8Rw2Kp"


@pytest.mark.parametrize(
    ("template", "secret"),
    [
        *((f"https://a.example/x?q=7&{name}=@&page=2", "a1") for name in ("key", "SIG", "Signature", "code")),
        ("https://a.example/x?appid=@", LONG),
        ("https://a.example/x?card=@", "2026013110930001"),
        ("https://a.example/x?t=@", "2026-01-31T09:00:00Z-" + LONG),
        ("https://a.example/x?t=@#top", "c2lnbmVk/b25l;LXR3bw"),
        ("/x?password=@&page=2", f"{LONG}#rest"),
        ("https://a.example/x?flag&file_name=@", LONG),
        ("Max retries exceeded with url: /look-up?key=@ (Caused by a timeout)", "a1"),
        ("for url 'https://a.example/?X-Amz-Signature=@'", LONG),
        ("it failed (see https://a.example/?key=@).", "a1"),
        ("<a href=/x?a=1&amp;sig=@>", "a1"),
        (r"the body was {\"url\": \"/x?a=1\u0026sig=@\"}", "a1"),
        ("/login?next=/a?code=@", "a1"),
        ("postgresql://db/shop?scram_client_key=@", LONG),
        ("https://a.example/?user=@", LONG),
        ("?appid=@", "Zq9x…"),
    ],
)
def test_a_credential_is_hidden_in_text_and_in_json(template: str, secret: str) -> None:
    text, hidden = template.replace("@", secret), template.replace("@", MARK)
    assert RULES.text(text) == RULES.text(hidden) == hidden
    assert json.loads(RULES.json(json.dumps({"url": text}))) == {"url": hidden}
    assert Redaction(show=("*",)).text(text) == text


@pytest.mark.parametrize(
    "text",
    [
        f"https://a.example/x?page=2&q={LONG[:15]}.",
        "/x?since=2026-01-31T09:00:00Z&to=2026-01-31T09%3A00%3A00.123456%2B01%3A00",
        "/x?X-Amz-Date=20260131T093000Z&at=09:30:00.123456+01:00&key=&monkey=1",
        f"Is it right? key=1, code=404, id={LONG}",
        "postgresql://shop@/shop?host=/var/run/postgresql&schema=background_jobs_eu: it is busy",
        "UPDATE t SET a=?,code=?,key=? WHERE id=?",
        'File "a.py", line 1, in f\n    get(f"/x?key={key}&who={customer.account_number}")',
    ],
)
def test_other_values_stay(text: str) -> None:
    assert RULES.text(text) is text


def test_a_literal_in_a_traceback_is_hidden_and_a_listed_name_is_shown() -> None:
    assert "a1" not in RULES.text('File "a.py", line 1, in f\n    get("/x?key=a1")')
    assert Redaction(show=("report",)).text(f"/x?report={LONG}&sig=1") == f"/x?report={LONG}&sig={MARK}"


@pytest.mark.parametrize("part", ["?", "?a", "?a=", ";a", "a", ".", "://"])
def test_a_long_query_needs_no_backtracking(part: str) -> None:
    assert MARK in RULES.text(f"/x?key=1{part * 100_000}")


def test_a_rerun_puts_hidden_values_back_for_the_same_host() -> None:
    stored = f"https://a.example/lsit?page=2&id={LONG}&token=t1&sig=s1"
    edited = f"https://a.example/list?sig={MARK}&page=3&token={MARK}&id={MARK}"
    assert with_secrets([edited], [stored]) == [f"https://a.example/list?sig=s1&page=3&token=t1&id={LONG}"]


@pytest.mark.parametrize(
    ("stored", "edited"),
    [
        ("https://a.example/?sig=1", "https://b.example/?sig=@"),
        ("https://a.example/?sig=1", "http://a.example/?sig=@"),
        ("https://a.example/?sig=1", "https://a.example/?key=@"),
        ("https://a.example/?sig=1", "https://a.example/?sig=@2"),
        ("https://a.example/?sig=1&sig=2", "https://a.example/?sig=@"),
        ("https://a.example/?token=ends.", "https://a.example/?page=2&token=@"),
    ],
)
def test_a_rerun_refuses_a_value_that_is_in_doubt(stored: str, edited: str) -> None:
    with pytest.raises(InvalidValue, match="cannot tell which hidden value"):
        with_secrets({"url": edited.replace("@", MARK)}, {"url": stored})


@given(st.lists(st.sampled_from([*"?&;=.,#) \\", "&sig=", "&token=", "&id=", "a", LONG])).map("".join))
def test_an_edit_changes_no_hidden_value(query: str) -> None:
    stored = f"/x?page=2&{query}"
    with suppress(InvalidValue):
        edited = RULES.text(stored).replace("page=2", "page=3")
        assert with_secrets(edited, stored) == stored.replace("page=2", "page=3")


def test_a_replay_reads_the_output_of_a_program_that_quotes_a_url(dura_sandbox: Sandbox) -> None:
    app = Dura("unused.db")
    output = f"404 for https://a.example/get?report={LONG}"

    def fetch() -> None:
        raise subprocess.CalledProcessError(1, "curl", stderr=output)

    @app.task
    def mirror(ctx: Context) -> str:
        try:
            ctx.step(Step("fetch", attempts=1), fetch)
        except StepFailed as failure:
            ctx.sleep("later", 1)
            return str(failure.__cause__.stderr)  # type: ignore[union-attr]
        return ""

    handle = mirror.spawn()
    dura_sandbox.advance(1)
    assert handle.result() == output
