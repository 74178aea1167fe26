"""The address of a store: the path of a file, or the URL of a PostgreSQL database."""

from __future__ import annotations

import re


def is_server(address: str) -> bool:
    """Whether it names a PostgreSQL database."""
    return address.startswith(("postgresql://", "postgres://"))


def without_password(address: str) -> str:
    """The address as it may be shown. libpq finds the password for it in PGPASSWORD or ~/.pgpass."""
    if "://" not in address:
        return address
    # First the options, whose values may have an `@`. Then up to the last `@`, in case the password has one that is not escaped.
    address = re.sub(r"(?<=[?&])(?:ssl)?password=[^&]*&?", "", address).rstrip("?&")
    return re.sub(r"(://[^:/]*):(?!\d+/[^?@]*\?).*@", r"\1@", address, count=1, flags=re.DOTALL)
