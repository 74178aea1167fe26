"""A worker for a job that mails and marks each unsent user. Run as a program.

    reminders.py STORE FOLDER int|uuid [USERS]

The application's data is in the files `users`, `marked` and `mailed` of FOLDER, with one id on each line.
With USERS, the job hangs after it has marked that many users, so that a test can kill the worker there.
"""

import sys
import threading
from pathlib import Path
from uuid import UUID

from dura import Dura

app = Dura(sys.argv[1])
folder = Path(sys.argv[2])
UserId = {"int": int, "uuid": UUID}[sys.argv[3]]
hangs_after = int(sys.argv[4]) if sys.argv[4:] else None


def read(name: str) -> list[UserId]:
    return [UserId(line) for line in (folder / name).read_text().split()]


def append(name: str, user: UserId) -> None:
    with (folder / name).open("a") as file:
        file.write(f"{user}\n")


def unsent() -> list[UserId]:
    return [user for user in read("users") if user not in read("marked")]


def mark_sent(user: UserId) -> None:
    append("marked", user)
    if len(read("marked")) == hangs_after:
        threading.Event().wait()


@app.task(name="mail")
def mail(user: UserId, template: str) -> None:
    append("mailed", user)


@app.task(name="remind")
def remind() -> None:
    for user in unsent():
        mail.spawn(user, "reminder")
        mark_sent(user)


if __name__ == "__main__":
    remind.options(key="today").spawn()
    # With one thread, no mail is running when the worker is killed, so none may be sent twice.
    with app.workers(1):
        threading.Event().wait()
