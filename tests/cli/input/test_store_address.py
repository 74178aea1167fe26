"""An address leads to the store that people mean, and its password is never shown, however it is written."""

import traceback
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from dura import Dura, DurableEngine, cli
from dura.base.store_address import read_address, short_name, without_password
from dura.errors import InvalidValue
from dura.monitor import Monitor
from dura_tui import cli as tui

NO_COLONS = pytest.mark.posix(reason="Windows allows no colon in the name of a file")

SECRET = "Qx7Z"

MISTYPED = [
    f"mysql://ann:{SECRET}@db/shop",
    f"Host=db;Database=shop;Password={SECRET}",
    f"sqlite+pysqlite://ann:{SECRET}@db/shop",
    f"dbname=shop password='{SECRET}",
    f"jdbc:postgresql://db/shop?password={SECRET}",
    f"postgresql:/ann:{SECRET}@db/shop",
    f"postgresql//ann:{SECRET}@db/shop",
    f"ann:{SECRET}@db/shop",
]

SERVERS = {
    f"postgresql+psycopg://ann:{SECRET}@db/shop": f"postgresql://ann:{SECRET}@db/shop",
    f"POSTGRESQL://ann:{SECRET}@db/shop": f"postgresql://ann:{SECRET}@db/shop",
    f" postgres://ann:{SECRET}@db/shop\r\n": f"postgres://ann:{SECRET}@db/shop",
    f"host=/run/postgresql password={SECRET}": f"postgresql:///?host=%2Frun%2Fpostgresql&password={SECRET}",
    "dbname=shop user=me host=db port=6432 schema=jobs": "postgresql://me@db:6432/shop?schema=jobs",
}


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


@pytest.mark.parametrize(
    "address", [*MISTYPED, *SERVERS, f"postgresql://ann:{SECRET}\\'{SECRET}@db/{'shop' * 30}"]
)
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


@pytest.mark.parametrize(("written", "url"), SERVERS.items())
def test_other_ways_to_name_a_server_are_read_as_its_url(written: str, url: str) -> None:
    assert read_address(written, pytest.fail) == url
    assert SECRET not in without_password(written)


@given(
    st.fixed_dictionaries(
        {key: st.text("ab1 '\\/@:=&?%,ä", min_size=1, max_size=6) for key in ("user", "password", "dbname")}
    )
)
def test_settings_of_libpq_mean_the_same_as_their_url(settings: dict[str, str]) -> None:
    assert conninfo_to_dict(read_address(make_conninfo(**settings), pytest.fail)) == settings


@pytest.mark.parametrize(
    ("written", "file"),
    [
        ("~/a.db", "home/a.db"), (Path("~/a.db"), "home/a.db"), ("sqlite:///a.db", "a.db"), ("sqlite:///{}/a.db", "a.db"),
        ("sqlite+aiosqlite:///~/a.db", "home/a.db"), ("file:a%20b.db?mode=rwc", "a b.db"), ("{uri}/a.db", "a.db"),
        ("user=ann.db", "user=ann.db"), ("~a.db", "~a.db"),
        pytest.param("./file:a.db", "file:a.db", marks=NO_COLONS),
    ],
)  # fmt: skip
def test_other_ways_to_name_a_file_lead_to_it(
    written: Any, file: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    address = written.format(tmp_path, uri=tmp_path.as_uri()) if isinstance(written, str) else written
    Dura(address).engine.close()
    assert [found for found in tmp_path.rglob("*") if found.is_file()] == [tmp_path / file]
    assert cli.main(["check", str(address)]) == 0
    with Monitor(address) as monitor:
        assert monitor.path == str(tmp_path / file)


@pytest.mark.parametrize("written", ["file:a.db?mode=ro", "sqlite:///a.db?timeout=5", Path("sqlite:///a.db")])
def test_an_address_of_a_file_that_means_something_else_is_refused(
    written: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(InvalidValue, match="path"):
        DurableEngine(written)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", ["dbname=shop user=me", pytest.param("file:a.db?mode=rwc", marks=NO_COLONS)])
def test_a_store_that_has_the_name_of_an_address_opens_with_a_warning(
    name: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    DurableEngine(f"./{name}").close()
    assert not caplog.records
    engine = DurableEngine(name)
    engine.close()
    assert engine.db_path == str(tmp_path / name)
    assert "put ./ before its name" in caplog.text
    assert cli.main(["check", name]) == 0
    assert capsys.readouterr().err.count("put ./ before its name") == 1
