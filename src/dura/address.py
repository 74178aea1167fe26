"""The address of a store: the path of a file, or the URL of a PostgreSQL database.

`read_address` turns the other ways to write one into these two forms. The rest of dura only knows them.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from typing import Final

from dura.errors import raised_by_dura
from dura.system.paths import is_on_a_drive, path_in_uri, with_home

_SLASHES: Final = re.escape(f"/{os.sep}")

_MISTYPED: Final = rf"""(?ix)
    [^/]*://                                            # Another scheme.
  | \W* (postgres|sqlite)[\w+]*:[{_SLASHES}]            # A slash that `pathlib` has removed.
  | jdbc:
  | (\w+//)? [^/]*:[^/]*@[^/]*/                         # No scheme.
  | (.*[\s;])? (password|pwd) \s*=
  | (data\ source \s*= | (host|server|database) \s*=.*;)  # As .NET writes it.
"""

_KEYWORD: Final = r"\s*(host|hostaddr|port|dbname|user|password|passfile|service|sslmode|application_name|connect_timeout)\s*="
_SETTING: Final = r"(?s)\s*(\w+)\s*=\s*(?:'((?:[^'\\]|\\.)*)'|((?:[^\s'\\]|\\.)(?:[^\s\\]|\\.)*))"
"""One setting of libpq's `key=value` form."""

_LINE_END: Final = "\r\n"
"""Follows an address that was read from a file."""

_INVALID: Final = (
    "is not a valid path or URL (it is not shown, since it may contain a password). Write the path of a "
    "file, or postgresql://USER@HOST/DATABASE as a string. If a file really has this name, put ./ before "
    "it."
)

_WELL_FORMED: Final = r"""(?x)
    \w+:// (?: [^:@/]* (?P<password> :[^@/]* )? @ )?
    (?: (?: \[[^]@/]*\] | [^:@/?,\[]* ) (?: :\d* )? (?: , | (?=[/?]|\Z) ) )+
    (?: /[^?@]* )?
    (?: \? (?: (?: (?:user|host|application_name|options|pass\w+|ssl\w+)=[^&@]*@[^&]* | [^&@]* ) (?: & | \Z ) )* )?
"""
"""A URL in which it is clear where the password ends."""

_SECRET_OPTION: Final = (
    r"(?s)(?<=[?&; ])(?i:[\w%]*(?:password|passwd|pwd|secret|_key|%\w+))=.*?(?:&(?=[a-z_]{4,}=)|\Z)"
)
"""Up to the next option, in case the value has an `&` that is not escaped. An escaped name may be that of a secret."""


def is_server(address: str) -> bool:
    """Whether it names a PostgreSQL database."""
    return address.startswith(("postgresql://", "postgres://"))


def read_address(text: str, warn: Callable[[str], None]) -> str:
    """Read an address as people write it: `~/x.db`, `sqlite:///x.db`, `file:x.db`, `postgresql+psycopg://…`, `dbname=shop user=me`.

    Args:
        text: The address.
        warn: Is told if a file has this very name. That file is the store then, since an earlier dura may have made it.

    Returns:
        A path or a URL, which reads as itself.

    Raises:
        ValueError: It looks like an address that dura cannot use. The message follows the name of the argument.
    """
    if not is_server(text) and _usual_or_none(text) != text and os.path.isfile(text):
        warn(
            f"the file {without_password(text)!r} is used as the store, although its name looks like a "
            "URL. To keep using this file, put ./ before its name. Otherwise move the file away."
        )
        return f"./{text}"
    return _usual(text)


def without_password(address: str) -> str:
    """The address as it may be shown. libpq finds the password for it in PGPASSWORD or ~/.pgpass.

    If it is not clear where a password ends, everything is left out that could be a part of it.
    """
    if not is_server(address):
        usual = _usual_or_none(address)
        if usual is None:
            return "(an invalid URL)"
        return without_password(usual) if is_server(usual) else address
    spans = [option.span() for option in re.finditer(_SECRET_OPTION, address)]
    if url := re.fullmatch(_WELL_FORMED, address):
        spans.append(url.span("password"))
    elif url := re.match(r"(?s)\w+://[^:]*(:.*(?=@)|:.*)", address):
        spans.append(url.span(1))
    hidden = {place for span in spans for place in range(*span)}
    return "".join(each for place, each in enumerate(address) if place not in hidden).rstrip("?&")


def short_name(address: str) -> str:
    """The name of the file, or of the database with the schema if the address has one: `shop.db`, `shop`, `shop.jobs`."""
    if not is_server(address):
        return os.path.basename(address)
    place, _, options = without_password(address).partition("?")
    schema = re.findall(r"(?:^|&)schema=([^&]*)", options)
    return ".".join([place.rstrip("/:").rpartition("/")[2], *schema])


def _usual_or_none(text: str) -> str | None:
    try:
        return _usual(text)
    except raised_by_dura(ValueError):
        return None


def _usual(text: str) -> str:
    if text.startswith("~"):
        return with_home(text)
    if text.startswith(("/", "./", f".{os.sep}")) or is_on_a_drive(text) or not (":" in text or "=" in text):
        return text
    if url := re.match(r"(?i)\s*(postgres(?:ql)?)(?:\+\w+)?://", text):
        return f"{url[1].lower()}://{text[url.end() :].rstrip(_LINE_END)}"
    if url := re.fullmatch(
        rf"(?is)\s*sqlite3?(?:\+\w+)?:(?:///|//(?![^/]*@)|(?![{_SLASHES}]))([^?]*)(?:\?(.*))?", text
    ):
        return _file(url[1] or ":memory:", url[2])
    if url := re.fullmatch(r"(?is)\s*file:(?://(?:localhost)?(?=/)|(?!//))([^?#]+)(?:\?([^#]*))?", text):
        return _file(path_in_uri(url[1]), url[2])
    # Folders of data are often named like `host=web1`.
    if re.match(_KEYWORD, text) and not re.fullmatch(r"(?!password)\S+\.(db|sqlite3?)", text):
        return _url_of_settings(text)
    if re.match(_MISTYPED, text):
        raise ValueError(_INVALID)
    return text


def _file(path: str, options: str | None) -> str:
    for option in filter(None, (options or "").rstrip(_LINE_END).split("&")):
        if option != "mode=rwc":  # That is how a store is opened.
            name = option if option.startswith("mode=") else option.partition("=")[0]
            raise ValueError(
                f"has the option {name!r:.40}, which dura does not support. Write only the file's path."
            )
    path = with_home(path.rstrip(_LINE_END))
    return path if path == ":memory:" or _usual_or_none(path) == path else f"./{path}"


def _url_of_settings(text: str) -> str:
    """Write libpq's `key=value` form as a URL."""
    from urllib.parse import quote  # It takes long to load, and most addresses are plain paths.

    if re.sub(_SETTING, "", text).strip() or re.search(r";\w+=", text.partition("password")[0]):
        raise ValueError(_INVALID)
    settings = {
        key: quote(re.sub(r"(?s)\\(.)", r"\1", in_quotes or bare), safe="", errors="surrogateescape")
        for key, in_quotes, bare in re.findall(_SETTING, text)
    }
    user, database = settings.pop("user", ""), settings.pop("dbname", "")
    host = ""
    if re.fullmatch(r"[\w.-]+", settings.get("host", "")) and settings.get("port", "0").isdigit():
        host = settings.pop("host") + (f":{settings.pop('port')}" if "port" in settings else "")
    options = "&".join(f"{key}={value}" for key, value in settings.items())
    return f"postgresql://{user and f'{user}@'}{host}/{database}{options and f'?{options}'}"
