"""Mails of which ten may be sent at once. Run as a program, it works on them: `limited.py STORE FOLDER`.

The mail server has ten connections, which are locks on files, so the kernel frees those of a killed process. Each mail is a line of the
file `sent`: which connection it had, and from when to when.
"""

import fcntl
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from dura import Dura, Limit

LIMIT: Final = 10


def make_app(store: Path | str, folder: Path) -> Dura:
    app = Dura(store)
    app.queue("mail", concurrency=LIMIT)

    def connect(opened: ExitStack) -> int:
        """The first free connection. One task searches at a time, so all before it were in use when the search began."""
        with (folder / "searching").open("w") as searching:
            fcntl.flock(searching, fcntl.LOCK_EX)
            for number in range(LIMIT):
                with suppress(BlockingIOError):
                    fcntl.flock(
                        opened.enter_context((folder / str(number)).open("w")), fcntl.LOCK_EX | fcntl.LOCK_NB
                    )
                    return number
        return LIMIT

    def send() -> None:
        with ExitStack() as opened, (folder / "sent").open("a") as sent:
            connection, began = connect(opened), time.monotonic()
            time.sleep(0.2)
            # The first mails wait until the last connection is used, however slowly a busy machine starts them.
            while not (folder / str(LIMIT - 1)).exists():
                time.sleep(0.05)
            sent.write(f"{connection} {began} {time.monotonic()}\n")

    app.task(name="per queue", queue="mail")(send)
    app.task(name="per key", limit=Limit("mail", LIMIT))(send)
    return app


if __name__ == "__main__":
    make_app(sys.argv[1], Path(sys.argv[2])).run(workers=6, lease=3600)
