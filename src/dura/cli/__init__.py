"""The `dura` command.

`program` runs it. `commands` has the commands by subject, each with its help, arguments and function. The other modules are
what they share.
"""

from __future__ import annotations

from dura.cli.importing import only_reading
from dura.cli.program import main

__all__ = ["main", "only_reading"]
