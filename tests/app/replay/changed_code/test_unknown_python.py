"""On a Python that dura does not know yet, no correct task fails for its bytecode."""

import dis
import time

import pytest

from dura import AsyncContext, Context
from dura.base.system import cpython_internals
from dura.testing import replay_check

OTHER_MEANINGS = {"GET_AWAITABLE": "POP_TOP", "LOAD_CONST": "LOAD_LITERAL", "STORE_ATTR": "SET_MEMBER"}


@pytest.fixture(autouse=True)
def later_python(monkeypatch):
    read = dis.get_instructions

    def renamed(code):
        return (each._replace(opname=OTHER_MEANINGS.get(each.opname, each.opname)) for each in read(code))

    monkeypatch.setattr(cpython_internals, "_NEWEST", (3, 0))
    monkeypatch.setattr(dis, "get_instructions", renamed)
    monkeypatch.setattr(replay_check, "opname", [])


def test_an_awaited_call_is_not_taken_for_a_dropped_one(app, sandbox):
    @app.task
    async def job(ctx: AsyncContext) -> int:
        return await ctx.step("count", int, "3")

    assert sandbox.check_replay(job).result() == 3


def test_a_client_may_log_in_at_its_first_use(app, sandbox):
    class Client:
        def __init__(self):
            self.token, self.headers = None, {}

        def send(self):
            if not self.token:
                self.token = self.headers["Authorization"] = "secret"

    @app.task
    def job(ctx: Context) -> None:
        client = Client()
        ctx.step("first", client.send)
        ctx.step("second", client.send)

    assert sandbox.check_replay(job).status() == "completed"


def test_a_task_may_convert_a_given_time(app, sandbox):
    @app.task
    def job(ctx: Context) -> int:
        return ctx.step("year", int, time.gmtime(0).tm_year)

    assert sandbox.check_replay(job).result() == 1970
