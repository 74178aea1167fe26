"""Passwords in addresses are never shown, however the address is written."""

from __future__ import annotations

import traceback
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dura import DurableEngine, cli
from dura.address import short_name, without_password
from dura.errors import InvalidValue
from dura.monitor import Monitor
from dura_tui import cli as tui

SECRET = "Qx7Z"

MISTYPED = [
    f"postgresql+psycopg://ann:{SECRET}@db/shop",
    f"POSTGRESQL://ann:{SECRET}@db/shop",
    f" postgresql://ann:{SECRET}@db/shop",
    f"jdbc:postgresql://db/shop?password={SECRET}",
    f"postgresql:/ann:{SECRET}@db/shop",
    f"postgresql//ann:{SECRET}@db/shop",
    f"ann:{SECRET}@db/shop",
    f"host=/run/postgresql password={SECRET}",
]


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        ("ann:pw@db:5432/shop?schema=jobs", "ann@db:5432/shop?schema=jobs"),
        ("ann:pw@[::1]:5432,b:5433/shop?application_name=a@b", "ann@[::1]:5432,b:5433/shop?application_name=a@b"),
        ("db:5432/shop?password=p@w&sslmode=require", "db:5432/shop?sslmode=require"),
        ("db/shop?user=ann@corp&sslpassword=a&pass%77ord=b", "db/shop?user=ann@corp"),
        ("db/shop?oauth_client_secret=a&PASSWORD=b", "db/shop"),
        ("ann@corp:pw@db/shop", "ann@corp@db/shop"),
        ("ann:12/a?b@db/shop", "ann@db/shop"),
        ("ann:pw", "ann"),
        ("/shop?host=/run/postgresql&passfile=/a", "/shop?host=/run/postgresql&passfile=/a"),
    ],
)  # fmt: skip
def test_only_the_password_is_left_out(written: str, shown: str) -> None:
    assert without_password(f"postgresql://{written}") == f"postgresql://{shown}"
    assert without_password(f"postgresql://{shown}") == f"postgresql://{shown}"


@given(st.lists(st.sampled_from([SECRET, SECRET, "12", *"@:/?&=#%[], \n'"]), max_size=8).map("".join))
def test_no_part_of_a_password_with_unescaped_characters_is_shown(password: str) -> None:
    for form in (
        "ann:{}@db",
        "ann:{}@db:1/shop?schema=a",
        "db:1/shop?password={}&schema=a",
        "db?password={}",
    ):
        assert SECRET not in without_password("postgresql://" + form.format(password))


@pytest.mark.parametrize(
    "name", ["shop.db", "12:00@web1.db", "backups/a:b@c/shop.db", "./password=1", "/a/b://c"]
)
def test_the_name_of_a_file_stays_as_it_is(name: str) -> None:
    assert without_password(name) == name


def test_a_store_is_called_by_its_database_and_schema() -> None:
    addresses = ["/srv/shop.db", "postgresql://ann:pw@db/shop", "postgresql:///shop?host=/run&schema=jobs"]
    assert list(map(short_name, addresses)) == ["shop.db", "shop", "shop.jobs"]


@pytest.mark.parametrize(
    "address",
    [*MISTYPED, Path(f"postgresql://ann:{SECRET}@db/shop"), f"postgresql://ann:{SECRET}@db".encode()],
)
def test_a_mistyped_address_is_refused_and_becomes_no_file(
    address: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for opening in (DurableEngine, Monitor):
        with pytest.raises(InvalidValue) as raised:
            opening(address)
        assert SECRET not in "".join(traceback.format_exception(raised.value))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("address", [*MISTYPED, f"postgresql://ann:{SECRET}\\'{SECRET}@db/{'shop' * 30}"])
def test_an_address_in_the_wrong_place_is_quoted_without_its_password(
    address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    commands = ["{}", "status a.db {}", "status a.db --url={}", "tasks --limit {}", "tasks --state={}", "worker {}",
                "cleanup --older-than {}", "cleanup --before {}", "emit --payload {}", "tasks --filter {}"]  # fmt: skip
    options = ["--refresh {}", "--view {}", "--url={}", "--alert {}", "--watch {}", "--theme {}"]
    for main, lines in ((cli.main, commands), (tui.main, options)):
        for line in lines:
            with suppress(SystemExit):
                main([word.format(address) for word in line.split()])
            printed = capsys.readouterr()
            assert printed.err
            assert SECRET not in printed.out + printed.err, line
