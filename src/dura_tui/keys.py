"""The table of keys, under the name by which released scripts import it. It is in `settings/keys.py`."""

from dura_tui.settings.keys import FIXED, grouped

__all__ = ["FIXED", "grouped"]
