"""What a user sees of the output of a command on a terminal."""

import re


def left_on_screen(output: bytes) -> str:
    """The text without what the command has erased again, such as the progress that it shows on a slow machine."""
    return re.sub(r"(?m)^.*\r\x1b\[2K", "", output.decode().replace("\r\n", "\n"))
