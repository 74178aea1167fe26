"""Random texts and JSON values that shells, argument parsers, terminals and encoders find hard."""

import math
import struct
from random import Random
from typing import Any

_PIECES = (
    *" '\"\\`$!#&;|<>*?~=-^%@,(){}[]",
    *"\n\r\t\x01\x07\x7f\x85\x9b\xa0\xad\u200d\u2028\u202e\ufeff\ufe0f\ue000\U0001fa77\U0010ffff",
    *("--", "-x", "--json", "--my key=", "=--", "=ls", "!!", "!a", "$(echo x)", "$HOME", "{a,b}", "$'", "\\n", "\x1b[31m"),
    *("a", "7", "é", "e\u0301", "¥", "中", "🚲"),
)  # fmt: skip


def odd_text(chance: Random) -> str:
    """A text that is not empty, and has no NUL and no lone surrogate."""
    return "".join(chance.choices(_PIECES, k=chance.choice([1, 1, 2, 3, 6])))


def odd_value(chance: Random, depth: int = 3) -> Any:
    """A value that can be stored."""
    match chance.randrange(8 if depth else 5):
        case 0:
            return odd_text(chance)
        case 1:
            return odd_text(chance) + chance.choice(["\0", "\ud83d", "\udce9"])
        case 2:
            return chance.choice([None, True, False, "", -0.0, 1.0, 5e-324, 2**53 + 1, -(10**400)])
        case 3 | 4:
            [number] = struct.unpack("d", chance.randbytes(8))
            return number if math.isfinite(number) else 0.1
        case 5:
            return [odd_value(chance, depth - 1) for _ in range(chance.randrange(4))]
        case 6:
            return {odd_text(chance): odd_value(chance, depth - 1) for _ in range(chance.randrange(4))}
    value = odd_value(chance, 0)
    for _ in range(40):
        value = chance.choice([[value], {"in": value}])
    return value
