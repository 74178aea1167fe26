"""Parses the address of a store, which is the path of a file or the URL of a PostgreSQL database.

People also write addresses in the styles of other tools, such as `sqlite:///x.db` or `dbname=shop`.
`read_address` converts those to a path or a URL, so the rest of dura handles only these two forms.
"""

import os
import re
from collections.abc import Callable
from typing import Final
lazy from urllib.parse import quote

from dura.base.system.files.files import is_on_a_drive, path_in_uri, with_home
from dura.errors import raised_by_dura

_SLASHES: Final = re.escape(f"/{os.sep}")

_MISTYPED: Final = rf"""(?ix)
    [^/]*://                                            # Another scheme.
  | \W* (postgres|sqlite)[\w+]*:[{_SLASHES}]            # A slash that `pathlib` has removed.
  | jdbc:
  | (\w+//)? [^/]*:[^/]*@[^/]*/                         # No scheme.
  | (.*[\s;])? (password|pwd) \s*=
  | (data\ source \s*= | (host|server|database) \s*=.*;)  # As .NET writes it.
"""

_KEYWORD: Final = (
    r"\s*(host|hostaddr|port|dbname|user|password|passfile|service|sslmode|application_name"
    r"|connect_timeout)\s*="
)
_SETTING: Final = r"(?s)\s*(\w+)\s*=\s*(?:'((?:[^'\\]|\\.)*)'|((?:[^\s'\\]|\\.)(?:[^\s\\]|\\.)*))"
"""One setting of libpq's `key=value` form."""

_LINE_END: Final = "\r\n"
"""Characters to strip from the end of an address, which may have been read from a file."""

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
"""Matches a URL in which it is clear where the password ends."""

_SECRET_OPTION: Final = (
    r"(?s)(?<=[?&; ])(?i:[\w%]*(?:password|passwd|pwd|secret|_key|%\w+))=.*?(?:&(?=[a-z_]{4,}=)|\Z)"
)
"""Matches a URL option that holds a secret, such as `password=...`.

The match extends to the next option, in case the value contains an unescaped `&`. An option whose name is
percent-encoded also matches, because it may be a secret.
"""


def is_server(address: str) -> bool:
    """Return whether the address is the URL of a PostgreSQL database."""
    return address.startswith(("postgresql://", "postgres://"))


def read_address(text: str, warn: Callable[[str], None]) -> str:
    """Convert an address, as a user wrote it, to a plain path or a PostgreSQL URL.

    Accepted spellings include `~/x.db`, `sqlite:///x.db`, `file:x.db`, `postgresql+psycopg://…` and
    `dbname=shop user=me`.

    Args:
        text: The address.
        warn: Called with a warning if `text` looks like a URL but a file has exactly this name. That file is
            then used as the store, since an earlier release of dura may have created it.

    Returns:
        A path or a URL. Passing it to this function again returns it unchanged.

    Raises:
        ValueError: `text` looks like an address that dura cannot use. The message has no subject, so that the
            caller can put the argument's name before it.
    """
    if not is_server(text) and _usual_or_none(text) != text and os.path.isfile(text):
        warn(
            f"the file {without_password(text)!r} is used as the store, although its name looks like a "
            "URL. To keep using this file, put ./ before its name. Otherwise move the file away."
        )
        return f"./{text}"
    return _usual(text)


def without_password(address: str) -> str:
    """Return the address without its password, so that it is safe to show.

    To connect with the result, libpq needs the password in PGPASSWORD or ~/.pgpass. If it is not clear where
    the password ends, everything that could be part of it is removed.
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
    """Return a short name for a store: its file name, or its database and any schema (`shop.jobs`)."""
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
    # A path such as `host=web1/x.db` is not libpq's `key=value` form. Data folders often have such names.
    if re.match(_KEYWORD, text) and not re.fullmatch(r"(?!password)\S+\.(db|sqlite3?)", text):
        return _url_of_settings(text)
    if re.match(_MISTYPED, text):
        raise ValueError(_INVALID)
    return text


def _file(path: str, options: str | None) -> str:
    for option in filter(None, (options or "").rstrip(_LINE_END).split("&")):
        if option != "mode=rwc":  # dura always opens a store in this mode, so the option is harmless.
            name = option if option.startswith("mode=") else option.partition("=")[0]
            raise ValueError(
                f"has the option {name!r:.40}, which dura does not support. Write only the file's path."
            )
    path = with_home(path.rstrip(_LINE_END))
    return path if path == ":memory:" or _usual_or_none(path) == path else f"./{path}"


def _url_of_settings(text: str) -> str:
    """Write libpq's `key=value` form as a URL."""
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
