"""The address of a store: the path of a file, or the URL of a PostgreSQL database."""

from __future__ import annotations

import re
from typing import Final

_MISTYPED: Final = r"(?i)[^/]*://|\W*postgres[\w+]*:/|(\w+//)?[^/]*:[^/]*@[^/]*/|(.*\s)?password\s*="
"""Another scheme, a slash that `pathlib` has removed, no scheme, or libpq's `key=value` form."""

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


def is_mistyped(address: str) -> bool:
    """Whether it was meant for a server, but would be taken for a file, whose name would show the password."""
    if is_server(address) or address.startswith(("/", "./")) or not (":" in address or "=" in address):
        return False
    return re.match(_MISTYPED, address) is not None


def without_password(address: str) -> str:
    """The address as it may be shown. libpq finds the password for it in PGPASSWORD or ~/.pgpass.

    If it is not clear where a password ends, everything is left out that could be a part of it.
    """
    if not is_server(address):
        return "(an invalid address)" if is_mistyped(address) else address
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
        return address.rpartition("/")[2]
    place, _, options = without_password(address).partition("?")
    schema = re.findall(r"(?:^|&)schema=([^&]*)", options)
    return ".".join([place.rstrip("/:").rpartition("/")[2], *schema])
