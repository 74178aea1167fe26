r"""Quotes the commands that dura prints for people to paste into a shell.

Names and paths can contain anything. The quoting ensures that a shell reads each word back unchanged, and
that the line has no control characters that a terminal could act on. Such characters are written as
`$'\033'`, which bash, zsh and ksh read, and which has been in POSIX since 2024.

On Windows, a word is quoted so that cmd.exe and PowerShell read it alike, since the user may paste it into either.
Both shells accept double quotes, and `""` inside them for one quote. Inside quotes, cmd.exe still expands
`%NAME%` and PowerShell expands `$NAME`, so the quotes are closed after such a sign: `--reason="costs $"5`.
Windows PowerShell 5.1 reads the words too, but does not pass a quote or an empty word on to a program.
"""

import re
import shlex
from typing import Final

from dura.base.system.processes.processes import is_windows_shell
from dura.base.text.display import printable

_OPTION: Final = re.compile(r"--[a-z][a-z-]*=", re.ASCII)

_WORD: Final = r"""(?:[^\s'"]|'[^']*'|"[^"]*")+"""

_MAX_ARGUMENT_BYTES: Final = 128 * 1024 - 1
"""Maximum length of one argument in bytes. Linux refuses to start a program with a longer argument."""

MAX_LINE_CHARS: Final = 8191
"""Maximum length of a command line in characters. cmd.exe rejects a longer line."""

# PowerShell splits a word such as `-a.b` unless it is quoted.
_PLAIN: Final = r"-*[\w-]+|[\w./\\][\w./\\:@+=-]*"

_OUTSIDE_QUOTES: Final = r"((?<=\$)\w+|(?<=%)[^\W\d]\w*(?=.*[%:])|\\+\Z)"
"""Matches what must stay outside quotes: variable names, and final backslashes, which would escape the quote."""

_ONLY_POWERSHELL: Final = r'[`\u201c-\u201e]|\$[$({?^:]|\\"'


def command(*words: str) -> str:
    """Return the words as one line for a shell. No argument can hold a NUL; see `can_be_passed`."""
    return " ".join(map(quoted, words))


def quoted(word: str) -> str:
    """Quote a word for the user's shell. In `--option=value`, only the value is quoted."""
    option, value = _option_and_value(word)
    if is_windows_shell():
        return _shared_quoting(option, value) or _powershell_quoting(word)
    if printable(value) != value:
        return option + "$'" + "".join(map(_escaped, value)) + "'"
    if word.startswith("=") and shlex.quote(word) == word:
        return f"'{word}'"  # zsh would replace `=ls` with the path of that program.
    return option + shlex.quote(value)


def option_with_name(option: str, name: str) -> str:
    """Return an option and its value for a sentence. The value is always in quotes if the user's shell removes them."""
    if name.startswith("-"):
        return quoted(f"{option}={name}")
    is_bare = quoted(name) == name and not is_windows_shell()
    return f"{option} '{name}'" if is_bare else f"{option} {quoted(name)}"


def quoted_path(path: str) -> str:
    """Quote a store's path or URL, adding `./` if it would be mistaken for an option or a home directory."""
    return quoted(f"./{path}" if path.startswith(("-", "~")) else path)


def example(line: str) -> str:
    """Convert the quoting of an example command, which is written for sh, to that of the user's shell."""
    if not is_windows_shell():
        return line
    return re.sub(_WORD, lambda word: command(*shlex.split(word[0])) if "'" in word[0] else word[0], line)


def json_word(text: str) -> str:
    """Return equivalent JSON text without the characters that Windows shells misread. Elsewhere, return `text`.

    The result satisfies `can_be_passed` if its characters are printable and it is not too long.
    """
    return _portable_json(text) if is_windows_shell() else text


def can_be_passed(word: str) -> bool:
    """Return whether a program can be given this text: it has no NUL and no lone surrogate, and is not too long.

    On Windows, cmd.exe and PowerShell must also read it alike.
    """
    if is_windows_shell() and _shared_quoting(*_option_and_value(word)) is None:
        return False
    return re.search("[\0\ud800-\udfff]", word) is None and len(word.encode()) <= _MAX_ARGUMENT_BYTES


def is_too_long(line: str) -> bool:
    """Return whether the shell may refuse a command for its length."""
    return is_windows_shell() and len(line) > MAX_LINE_CHARS


def _option_and_value(word: str) -> tuple[str, str]:
    option = found[0] if (found := _OPTION.match(word)) else ""
    return option, word.removeprefix(option)


def _escaped(character: str) -> str:
    if character == "\\":
        return "\\\\"
    # Interactive shells look for `!` before they read `\'`, and would lose track of the quotes.
    if character not in "'!" and printable(character) == character:
        return character
    # Python represents the bytes of a path that is not UTF-8 as these surrogates.
    errors = "surrogateescape" if "\udc80" <= character <= "\udcff" else "surrogatepass"
    return "".join(f"\\{byte:03o}" for byte in character.encode(errors=errors))


def _shared_quoting(option: str, value: str) -> str | None:
    """Return `option` followed by `value`, quoted so that cmd.exe and PowerShell both read it correctly.

    `option` is `--name=` or empty. Return None if no quoting works in both shells.
    """
    if re.fullmatch(_PLAIN, value):
        return option + value
    if printable(value) != value or re.search(_ONLY_POWERSHELL, value) or option + value == "--%":
        return None
    pieces = re.split(_OUTSIDE_QUOTES, value)
    if len(pieces) == 1:
        return option + _in_quotes(value)
    if not option:
        # If a word begins with a quote, PowerShell ends the word at the closing quote. So the word must begin
        # unquoted.
        if pieces[0] in ("$", "%") and len(pieces) == 3 and not value.endswith("\\"):
            return value[0] + _in_quotes(value[1:])
        if not (start := re.match(r"[\w./\\]*[\w./]", pieces[0])):
            return None
        option, pieces[0] = start[0], pieces[0][start.end() :]
    return option + "".join(
        each if place % 2 or not each else _in_quotes(each) for place, each in enumerate(pieces)
    )


def _powershell_quoting(word: str) -> str:
    """Quote any word for PowerShell.

    This uses double quotes, because single quotes would let cmd.exe treat an `&` in the word as a command
    separator.
    """
    return _in_quotes("".join(map(_powershell_escaped, word)))


def _portable_json(text: str) -> str:
    """Return equivalent JSON text in which the characters that cmd.exe and PowerShell read differently are escaped."""
    return re.sub(r'\\[\\"]|[$%`\u201c-\u201e]', lambda found: f"\\u{ord(found[0][-1]):04x}", text)


def _in_quotes(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'


def _powershell_escaped(character: str) -> str:
    if printable(character) != character:
        units = character.encode("utf-16-be", "surrogatepass").hex(" ", 2).split()
        return "".join(f"$([char]0x{unit})" for unit in units)
    return f"`{character}" if character in "`$\u201c\u201d\u201e" else character
