"""Undo what was done if a later step fails: the flight is cancelled because the hotel is full.

Usage: python examples/booking.py [path or address]
"""

import logging
import sys
import tempfile

from dura import Context, Dura, GiveUp, StepFailed, TaskFailed

# A bug or an outage cancels nothing: the trip is tried five times, and then asks a person.
app = Dura("booking.db")  # `__main__` replaces the path.


@app.task
def trip(ctx: Context, who: str, *, camping: bool = False) -> str:
    flight = ctx.step("flight", book, "flight", who)
    ctx.on_failure("cancel flight", cancel, flight)
    car = ctx.step("car", book, "car", who)
    ctx.on_failure("cancel car", cancel, car)
    try:
        return ctx.step("hotel", book, "hotel", who)
    except StepFailed:
        if camping:
            return ctx.step("tent", book, "tent", who)
        raise


def book(what: str, who: str) -> str:
    if what == "hotel":
        raise GiveUp("no room is free")
    print(f"{who}: booked a {what}")
    return f"{what} of {who}"


def cancel(booking: str) -> None:
    print(f"cancelled the {booking}")


def main():
    logging.getLogger("dura").setLevel(logging.CRITICAL)
    with app.workers(1):
        print(trip.spawn("ada", camping=True).result())
        try:
            trip.spawn("bob").result()
        except TaskFailed as failure:
            print(f"bob stays at home: {failure.kind}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/booking.db"
        main()
