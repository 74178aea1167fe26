"""How the options of listening sockets differ between systems."""

from __future__ import annotations

import sys
from typing import Final

REUSES_ADDRESS: Final = sys.platform != "win32"
"""Whether a server should set `SO_REUSEADDR`, so that it can bind its port again right after a restart.

On Windows, the option would let it take a port that is in use.
"""
