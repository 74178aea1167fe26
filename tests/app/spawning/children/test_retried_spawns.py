"""What a new attempt of a step, or of a task without a context, does with the spawns of earlier attempts."""

import asyncio
from contextlib import closing, suppress
from contextvars import Context as Variables
from itertools import count

import pytest

from dura import Context, Debounce, Dura, GiveUp, InvalidValue, RetryAfter, RetryStrategy, current_context
from dura.base.store_address import is_server
from support.stores.stores import own_connection


class WorkerGone(BaseException):
    pass


def stop_worker(app):
    """Hand the task back, as a worker does that shuts down. The task keeps its run."""
    query = "SELECT last_attempt_run FROM tasks WHERE task_id = ?", (current_context().task_id,)
    (run_id,) = app.engine.database.read(lambda connection: connection.execute(*query).fetchone())
    Variables().run(app.engine.give_back_run, run_id=run_id)
    raise WorkerGone


def fail(app):
    raise ConnectionError


def once(fault, app):
    left = [fault]
    return lambda: left and left.pop()(app)


each_fault = pytest.mark.parametrize("fault", [fail, stop_worker])


@pytest.fixture
def credit(app, done):
    @app.task(priority=1)
    def credit(customer: str, detail: str = "") -> str:
        done.append(customer)
        return detail

    return credit


@pytest.fixture(params=["spawn", "tx.spawn", "using", "engine", "send", "new_if_ended"])
def pay(request, app, done, credit):
    """A call that adds "ada" to `done`, in one of the ways that a retry can skip."""
    if request.param == "send":

        @app.task(priority=1)
        def account(ctx: Context) -> None:
            for number in count():
                ctx.step(f"book {number}", done.append, ctx.receive(f"deposit {number}", str))

        receiver = account.spawn()
        return lambda: receiver.send("ada")

    def in_transaction():
        with app.transaction() as tx:
            return tx.spawn(credit, "ada")

    def on_connection():
        with closing(connection_to(app)) as connection:
            app.using(connection).spawn(credit, "ada")
            connection.commit()

    keyed = credit.options(key="ada", new_if_ended=True)
    return {
        "spawn": lambda: credit.spawn("ada"),
        "tx.spawn": in_transaction,
        "using": on_connection,
        "engine": lambda: app.engine.spawn_task(name=credit.name, params={"customer": "ada"}),
        "new_if_ended": lambda: keyed.spawn("ada"),
    }[request.param]


def connection_to(app):
    """A connection of the application. The sandbox accepts one to any database."""
    return own_connection(app.engine.db_path if is_server(app.engine.db_path) else ":memory:")


def warnings_of(caplog):
    return [each for each in caplog.messages if "repeat_spawns" in each]


@pytest.mark.combining(3)
@each_fault
@pytest.mark.parametrize("place", ["task", "async task", "step"])
@pytest.mark.parametrize(("repeats", "paid"), [(False, 1), (True, 2), (None, 2)])
def test_an_equal_call_is_made_again_unless_the_task_says_otherwise(
    sandbox, app, done, pay, fault, place, repeats, paid
):
    strike = once(fault, app)

    def work() -> None:
        pay()
        strike()

    async def awaited() -> None:
        await asyncio.to_thread(work)

    def in_step(ctx: Context) -> None:
        ctx.step("work", work)

    function = {"task": work, "async task": awaited, "step": in_step}[place]
    handle = app.task(function, name="pay_out", repeat_spawns=repeats).spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["ada"] * paid)


def test_a_task_overrides_the_setting_of_its_application(sandbox):
    app = Dura("shop.db", repeat_spawns=True)
    follows, differs = app.task(lambda: 1, name="a"), app.task(lambda: 1, name="b", repeat_spawns=False)
    assert [each.definition.repeat_spawns for each in (follows, differs)] == [True, False]
    with pytest.raises(InvalidValue, match="repeat_spawns"):
        app.task(lambda: 1, name="c", repeat_spawns="no")


def test_repeat_spawns_leaves_keys_and_the_spawns_between_steps_alone(sandbox, app, done, credit):
    first, second = once(fail, app), once(fail, app)

    @app.task(repeat_spawns=True)
    def keyed() -> None:
        credit.options(key="voucher 1").spawn("ada")
        first()

    @app.task(repeat_spawns=True)
    def replayed(ctx: Context) -> None:
        credit.spawn("bob")
        with app.transaction() as tx:
            tx.spawn(credit, "cy")
        second()

    keyed.spawn(), replayed.spawn()
    sandbox.advance(hours=1)
    assert sorted(done) == ["ada", "bob", "cy"]


@pytest.mark.parametrize(("repeats", "paid"), [(False, 1), (True, 2)])
def test_a_call_that_a_deploy_gave_a_key_is_new_only_with_repeat_spawns(
    sandbox, app, done, credit, repeats, paid
):
    strike, versions = once(fail, app), [credit, credit.options(key="voucher")]

    @app.task(repeat_spawns=repeats)
    def pay_out() -> None:
        versions.pop(0).spawn("ada")
        strike()

    pay_out.spawn()
    sandbox.advance(hours=1)
    assert done == ["ada"] * paid


def test_a_debounced_spawn_in_a_transaction_counts_in_a_retry_but_not_in_a_replay(sandbox, app, done):
    flush = app.task(lambda who: done.append(who), name="flush", debounce=Debounce("flush", 1))

    def spawn(who):
        with app.transaction() as tx:
            tx.spawn(flush, who)

    @app.task(retry=RetryStrategy(kind="fixed", base_seconds=60), attempts=2)
    def retried() -> None:
        spawn("retried")
        raise ConnectionError

    @app.task
    def replayed(ctx: Context) -> None:
        spawn("replayed")
        ctx.sleep("pause", "10m")

    for task in (retried, replayed):
        task.spawn()
        sandbox.advance(hours=1)
    assert done == ["retried", "retried", "replayed"]


@pytest.mark.parametrize("details", [["a", "b", "c"], [letter * 32 for letter in "abc"]], ids=["text", "ids"])
def test_a_new_call_is_stored_before_spawn_returns(sandbox, app, credit, details):
    strike, left, stored = once(fail, app), list(details), []

    @app.task
    def dispatch() -> None:
        while left:
            credit.spawn("ada", left.pop(0))
            strike()
        stored.append(len(app.find(name="credit")))

    dispatch.spawn()
    sandbox.advance(hours=1)
    assert stored == [3]


def test_a_retry_can_roll_back_an_equal_call_together_with_a_new_one(sandbox, app, done, credit):
    strike, left = once(fail, app), [["ada", "bob"], ["ada", "cy"]]

    @app.task(repeat_spawns=False)
    def invite() -> None:
        names = left.pop(0)
        with suppress(KeyError), app.transaction():
            for name in names:
                credit.spawn(name)
            if "cy" in names:
                raise KeyError
        strike()

    handle = invite.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), sorted(done)) == ("completed", ["ada", "bob"])


@each_fault
@pytest.mark.parametrize("pay", ["spawn", "tx.spawn", "using", "engine", "send"], indirect=True)
def test_by_default_no_equal_voucher_is_lost(sandbox, app, done, pay, fault):
    strike, unpaid = once(fault, app), list(range(6))

    @app.task
    def pay_out() -> None:
        while unpaid:
            pay()
            unpaid.pop()
            if len(unpaid) == 3:
                strike()

    pay_out.spawn()
    sandbox.advance(hours=1)
    assert done == ["ada"] * 6


@pytest.mark.parametrize("place", ["task", "step"])
def test_without_repeat_spawns_only_as_many_equal_calls_are_skipped_as_were_made(
    sandbox, app, done, credit, place
):
    attempts = [[("ada", "1"), ("ada", "1"), ("bob", "a" * 32)], [("bob", "b" * 32), *[("ada", "1")] * 3]]

    def work() -> None:
        for call in attempts.pop(0):
            credit.spawn(*call)
        if attempts:
            raise ConnectionError

    def in_step(ctx: Context) -> None:
        ctx.step("work", work)

    app.task(work if place == "task" else in_step, name="pay_out", repeat_spawns=False).spawn()
    sandbox.advance(hours=1)
    assert sorted(done) == ["ada"] * 3 + ["bob"] * 2


@pytest.mark.parametrize("place", ["task", "step"])
def test_without_repeat_spawns_a_call_that_was_rolled_back_counts_in_no_attempt(
    sandbox, app, done, credit, place
):
    commits = [{"ada": [False, True], "bob": [False]}, {"ada": [False, True], "bob": [True]}]

    def work() -> None:
        for name, ends in commits.pop(0).items():
            for is_committed in ends:
                with suppress(KeyError), app.transaction() as tx:
                    tx.spawn(credit, name)
                    if not is_committed:
                        raise KeyError
        if commits:
            raise ConnectionError

    def in_step(ctx: Context) -> None:
        ctx.step("work", work)

    app.task(work if place == "task" else in_step, name="pay_out", repeat_spawns=False).spawn()
    sandbox.advance(hours=1)
    assert sorted(done) == ["ada", "bob"]


@pytest.mark.parametrize("pay", ["spawn", "tx.spawn", "using", "engine", "send"], indirect=True)
@each_fault
def test_a_retried_undo_step_refunds_once(sandbox, app, done, pay, fault):
    strike = once(fault, app)

    def refund() -> None:
        pay()
        strike()

    @app.task
    def order(ctx: Context) -> None:
        ctx.on_failure("refund", refund)
        raise GiveUp("sold out")

    handle = order.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("failed", ["ada"])


@pytest.mark.parametrize("pay", ["spawn", "tx.spawn", "using"], indirect=True)
@pytest.mark.parametrize("place", ["task", "step", "between steps"])
def test_a_spawn_is_a_child_in_any_transaction(sandbox, app, pay, place):
    def in_step(ctx: Context) -> None:
        ctx.step("work", lambda: pay() and None)

    def between_steps(ctx: Context) -> None:
        pay()

    function = {"task": lambda: pay() and None, "step": in_step, "between steps": between_steps}[place]
    handle = app.task(function, name="pay_out").spawn()
    sandbox.drain()
    assert [each.parent_id for each in app.find(name="credit")] == [handle.task_id]


@pytest.mark.parametrize("pay", ["spawn", "tx.spawn", "send"], indirect=True)
@pytest.mark.parametrize("place", ["task", "step"])
@pytest.mark.parametrize(("repeats", "warnings"), [(None, 1), (False, 0)])
def test_a_repeated_call_is_logged_once(sandbox, app, pay, caplog, place, repeats, warnings):
    strikes = [fail, fail]

    def work() -> None:
        pay(), pay()
        if strikes:
            strikes.pop()(app)

    def in_step(ctx: Context) -> None:
        ctx.step("work", work)

    app.task(work if place == "task" else in_step, name="pay_out", repeat_spawns=repeats).spawn()
    sandbox.advance(hours=1)
    assert ["give the call a key" in each for each in warnings_of(caplog)] == [True] * warnings


def test_calls_that_repeat_no_earlier_attempt_are_not_logged(sandbox, app, credit, caplog):
    strike, rows = once(fail, app), count()
    flush = app.task(lambda: None, name="flush", debounce=Debounce("flush", 1))

    @app.task
    def careful() -> None:
        row = str(next(rows))
        credit.spawn("bob", row), credit.spawn("bob", row)
        credit.options(key="voucher").spawn("ada", row)
        flush.spawn()
        strike()

    handle = careful.spawn()
    sandbox.advance(hours=1)
    assert handle.status() == "completed"
    assert [each for each in caplog.messages if "key" in each] == []


@pytest.mark.parametrize("call", ["spawn", "step", "map"])
def test_a_task_that_gains_a_context_takes_no_earlier_spawn_for_another_call(sandbox, done, call):
    def deploy(work):
        app = Dura("shop.db")
        pay = app.task(lambda who: done.append(who), name="pay")

        def plain() -> None:
            pay.spawn("ann")
            raise RetryAfter(60)

        def replayed(ctx: Context) -> None:
            work(ctx, pay)

        return app.task(plain if work is None else replayed, name="pay_out")

    def calling(name):
        return {
            "spawn": lambda ctx, pay: pay.spawn("bob"),
            "step": lambda ctx, pay: ctx.step(name, done.append, "bob"),
            "map": lambda ctx, pay: ctx.map(name, pay, ["bob"]),
        }[call]

    handle = deploy(None).spawn()
    sandbox.drain()
    handle = deploy(calling("pay")).handle(handle.task_id)
    assert handle.status() == "sleeping"
    sandbox.advance(hours=1)
    if call != "spawn":
        assert (handle.status(), done) == ("sleeping", ["ann"])
        handle = deploy(calling("pay bob")).handle(handle.task_id)
        assert handle.status() == "sleeping"
        sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", ["ann", "bob"])


def test_a_replay_finds_the_task_of_an_engines_spawn_after_it_has_restarted(sandbox, app, done):
    @app.task(name="counter")
    def counter(ctx: Context, number: int) -> None:
        done.append(number)
        if number < 2:
            ctx.restart(number=number + 1)

    @app.task
    def parent(ctx: Context) -> None:
        app.engine.spawn_task(name="counter", params={"number": 1})
        ctx.sleep("pause", 60)

    handle = parent.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", [1, 2])


@pytest.mark.parametrize("through", ["handle", "transaction"])
def test_a_message_from_a_transaction_reaches_another_store_once(sandbox, done, through):
    shop, bank = Dura("shop.db"), Dura("bank.db")

    @bank.task
    def account(ctx: Context) -> None:
        for number in count():
            ctx.step(f"book {number}", done.append, ctx.receive(f"deposit {number}", int))

    receiver = account.spawn()

    @shop.task(attempts=1)
    def order(ctx: Context) -> None:
        with shop.transaction():
            if through == "handle":
                receiver.send(5)
            else:
                with bank.transaction() as tx:
                    tx.send(receiver, 5)
        ctx.sleep("pause", 60)

    handle = order.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("completed", [5])
