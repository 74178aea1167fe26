"""The line of the application's own code is found in tracebacks of all kinds."""

import json
from collections.abc import Callable

import pytest

from dura.monitor.task.error import frames_of, raised_at
from dura.workers.exception_text import describe

STEP = '  File "/v/lib/python3.11/site-packages/dura/app/context.py", line 131, in step\n    value = fn()\n'
PARSE = (
    '  File "/srv/shop/imports.py", line 41, in parse\n    price = row["price"]\n            ~~~^^^^^^^^^\n'
)
LIBRARY = '  File "/v/lib/python3.11/site-packages/httpx/_client.py", line 9, in get\n    raise it\n'
STANDARD = '  File "/usr/lib/python3.11/json/decoder.py", line 353, in raw_decode\n    obj, end = 1\n'
WINDOWS = '  File "C:\\Python312\\Lib\\json\\decoder.py", line 353, in raw_decode\n    obj, end = 1\n'
CALL = '  File "/srv/shop/imports.py", line 12, in load\n    ctx.step("parse", parse)\n'
BEGIN = "Traceback (most recent call last):\n"
NEXT = "\nThe above exception was the direct cause of the following exception:\n\n"


def place(traceback: str, kind: str = "KeyError") -> tuple[str, int, str] | None:
    found = raised_at(json.dumps({"type": kind, "message": "'price'", "traceback": traceback}))
    return (found.path, found.line, found.code) if found else None


@pytest.mark.parametrize(
    "traceback",
    [
        f"{BEGIN}{STEP}{PARSE}KeyError: 'price'\n",
        f"{BEGIN}{STEP}{PARSE}{LIBRARY}{STANDARD}{WINDOWS}KeyError: 'price'\n",
        f"{BEGIN}{STEP}{PARSE}KeyError: 'price'\n{NEXT}{BEGIN}{CALL}{STEP}dura.errors.StepFailed: no\n",
        f"{BEGIN}{LIBRARY}ValueError\n{NEXT}{BEGIN}{STEP}{PARSE}shop.errors.KeyError: 'price'\n",
        "".join(f"  | {line}\n" for line in f"{BEGIN}{PARSE}KeyError: 'price'".splitlines()),
    ],
    ids=["alone", "in a library", "as a cause", "with a cause", "in a group"],
)
def test_the_last_line_of_the_applications_own_code_is_named(traceback: str) -> None:
    assert place(traceback) == ("/srv/shop/imports.py", 41, 'price = row["price"]')


def test_an_application_that_is_installed_like_a_library_is_told_from_others() -> None:
    installed = PARSE.replace("/srv/shop", "/v/lib/python3.11/site-packages/shop")
    found = place(f"{BEGIN}{STEP}{installed}{LIBRARY}KeyError: 'price'\n")
    assert found is not None
    assert found[0].endswith("site-packages/shop/imports.py")


@pytest.mark.parametrize(
    "reason", ['"text"', "{}", '{"type": "E", "traceback": "nothing"}', "no JSON", "[1]"]
)
def test_a_reason_without_a_traceback_names_no_line(reason: str) -> None:
    assert raised_at(reason) is None


def test_what_a_worker_stores_of_an_exception_names_the_line() -> None:
    def fails(call: Callable[[], object]) -> str:
        try:
            call()
        except ValueError as error:
            return json.dumps(describe(error))
        raise AssertionError

    found = raised_at(fails(lambda: json.loads("{no")))
    assert found is not None
    assert found.path == __file__
    assert "json.loads" in found.code


@pytest.mark.parametrize(("last", "own"), [(PARSE, [True, False, True]), (STANDARD, [True, False, False])])
def test_the_frames_of_dura_and_of_python_are_not_the_applications(last, own):
    traceback = f"{BEGIN}{CALL}{STEP}{last}KeyError: 'price'\n"
    reason = json.dumps({"type": "KeyError", "message": "'price'", "traceback": traceback})
    assert [frame.own for frame in frames_of(reason)] == own
