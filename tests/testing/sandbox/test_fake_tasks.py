"""A task that one test has defined gives its name up to that of a later test."""

import pytest

from dura import Dura, InvalidValue, Limit
from dura.testing import Sandbox


def define(app, reply):
    @app.task(limit=Limit("airline", reply))
    def book() -> int:
        return reply

    return book


def test_each_sandbox_has_its_own_fake():
    app = Dura("sandbox.db")
    for reply in (1, 2):
        with Sandbox():
            assert define(app, reply).spawn().result() == reply


@pytest.fixture(scope="module")
def lasting_app():
    return Dura("sandbox.db")


@pytest.mark.parametrize("reply", [1, 2])
def test_fake_may_come_before_the_sandbox(lasting_app, reply):
    fake = define(lasting_app, reply)
    with Sandbox():
        assert fake.spawn().result() == reply


def test_task_of_an_open_sandbox_keeps_its_name(dura_sandbox):
    define(app := Dura("sandbox.db"), 1)
    with Sandbox(), pytest.raises(InvalidValue, match="two tasks"):
        define(app, 1)


def test_task_of_a_module_that_a_test_has_imported_keeps_its_name():
    app = Dura("sandbox.db")
    with Sandbox():
        exec("define(app, 1)", {"define": define, "app": app, "__name__": "flights"})
    with Sandbox(), pytest.raises(InvalidValue, match="two tasks"):
        define(app, 1)
