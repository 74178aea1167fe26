"""Reading the commands that dura suggests."""

import re
import shlex

from dura.base.system.processes.processes import is_windows_shell


def split(line: str) -> list[str]:
    """The words of a line that is quoted for this system's shell."""
    if not is_windows_shell():
        return shlex.split(line)
    words = re.findall(r'(?:"[^"]*"|[^\s"])+', line)
    return [re.sub(r'"((?:[^"]|"")*)"', lambda found: found[1].replace('""', '"'), word) for word in words]
