"""Decodes the files that users give: tables, payloads, values, settings and saved filters.

Editors on Windows begin UTF-8 with a byte order mark, and `>` in Windows PowerShell writes UTF-16. Both are
read. A code page is never guessed, since a wrong guess would change the text in silence.
"""

from __future__ import annotations

import json


def decode_text(content: bytes, encoding: str | None = None, advice: str = "Save it as UTF-8") -> str:
    r"""Return a file's text, without a byte order mark, and with `\n` for each `\r\n`.

    Args:
        content: The file's bytes.
        encoding: The encoding that the user has named. None means UTF-8, UTF-16 or UTF-32.
        advice: What the error tells the user to do if the file has another encoding.

    Raises:
        ValueError: The content is not text in that encoding. The message begins with "it", so that the caller
            can put the file's name before it.
    """
    encoding = encoding or json.detect_encoding(content)
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(encoding, "replace").count("\n") + 1
        raise ValueError(
            f"it is not {encoding.upper().removesuffix('-SIG')} text: line {line} has the byte "
            f"0x{error.object[error.start]:02x}. {advice}"
        ) from error
    if "\0" in text:
        raise ValueError("it has NUL bytes, like a binary file or a mix of two encodings. Save it as UTF-8")
    # A program may have added a second byte order mark.
    return text.lstrip("\ufeff").replace("\r\n", "\n")
