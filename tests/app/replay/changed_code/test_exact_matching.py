"""Between steps, a spawn or a send is matched by its key or by equal arguments, and by nothing else."""

from contextlib import closing, contextmanager, suppress
from dataclasses import make_dataclass
from itertools import count

import pytest

from dura import AsyncContext, Context, Dura, GiveUp, InvalidValue, RetryStrategy
from dura.base.store_address import is_server
from dura.testing import check_deploy
from support.processes.waiting import wait_until
from support.stores.stores import own_connection, rows

WAYS = ["spawn", "tx.spawn", "using", "engine", "send", "tx.send", "map"]
WITH_OPTIONS = [each for each in WAYS if each != "engine"]


class Shop:
    """One deploy of an application whose task `order` makes the calls of `script`, and then waits."""

    def __init__(self, done, way, script, fields=(("amount", int),), **options):
        self.app, self.way = (app := Dura("shop.db")), way
        self.Payment = payment = make_dataclass("Payment", fields)

        def pay(row) -> None:
            done.append(row.amount)

        pay.__annotations__["row"] = payment
        self.pay = app.task(pay, name="pay").options(**options)

        @app.task(name="ledger")
        def ledger(ctx: Context) -> None:
            for number in count():
                ctx.step(f"book {number}", done.append, ctx.receive(f"payment {number}", payment).amount)

        self.ledger = ledger.options(**options).handle(ledger.options(key="ledger").spawn().task_id)

        @app.task(name="order")
        def order(ctx: Context) -> None:
            self.ctx = ctx
            script(self)
            ctx.wait_for_event("go")

        self.order = order

    def call(self, amount):
        app, row = self.app, self.Payment(amount)
        match self.way:
            case "spawn":
                self.pay.spawn(row)
            case "send":
                self.ledger.send(row)
            case "engine":
                app.engine.spawn_task(name="pay", params={"row": vars(row)})
            case "map":
                self.ctx.map("payments", self.pay, [row])
            case "using":
                with closing(own_connection(app.engine.db_path)) as connection:
                    app.using(connection).spawn(self.pay, row)
                    connection.commit()
            case _:
                with app.transaction() as tx:
                    tx.spawn(self.pay, row) if self.way == "tx.spawn" else tx.send(self.ledger, row)


def paying(*amounts):
    return lambda shop: [shop.call(each) for each in amounts]


def begin(sandbox, done, way, script):
    handle = Shop(done, way, script).order.spawn()
    sandbox.drain()
    return handle


def deploy(sandbox, done, way, script, **changes):
    Shop(done, way, script, **changes).app.emit("go")
    sandbox.advance(hours=1)


WITH_CURRENCY = (("amount", int), ("currency", str, "EUR"))


@pytest.mark.parametrize("way", WAYS)
def test_a_new_field_with_a_default_changes_nothing(sandbox, done, way):
    handle = begin(sandbox, done, way, paying(5))
    deploy(sandbox, done, way, paying(5), fields=WITH_CURRENCY)
    assert (handle.status(), done) == ("completed", [5])


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_a_changed_amount_waits_for_corrected_code(sandbox, done, way, caplog):
    handle = begin(sandbox, done, way, paying(5))
    deploy(sandbox, done, way, paying(6), fields=WITH_CURRENCY)
    assert (handle.status(), done) == ("sleeping", [5])
    assert "by_position=True" in caplog.text
    assert way == "map" or "give it a key" in caplog.text
    deploy(sandbox, done, way, paying(5))
    assert (handle.status(), done) == ("completed", [5])


@pytest.mark.parametrize("way", WITH_OPTIONS)
def test_by_position_says_that_it_is_the_same_job(sandbox, done, way):
    handle = begin(sandbox, done, way, paying(5))
    deploy(sandbox, done, way, paying(6), by_position=True)
    assert (handle.status(), done) == ("completed", [5])


@pytest.mark.parametrize("way", ["spawn", "tx.spawn", "using"])
@pytest.mark.parametrize(("amount", "paid"), [(6, [5, 6]), (5, [5])])
def test_a_new_key_says_that_it_is_another_job_unless_the_arguments_are_equal(
    sandbox, done, way, amount, paid
):
    handle = begin(sandbox, done, way, paying(5))
    deploy(sandbox, done, way, paying(amount), key="second")
    assert (handle.status(), done) == ("completed", paid)


@pytest.mark.parametrize("way", WAYS[:-1])
def test_calls_may_change_their_order_and_new_ones_may_follow(sandbox, done, way):
    handle = begin(sandbox, done, way, paying(1, 2, 2))
    deploy(sandbox, done, way, paying(2, 1, 2, 2, 3))
    assert (handle.status(), sorted(done)) == ("completed", [1, 2, 2, 2, 3])


def test_a_deploy_may_move_a_spawn_into_a_transaction(sandbox, done):
    handle = begin(sandbox, done, "spawn", paying(1))
    deploy(sandbox, done, "tx.spawn", paying(1))
    assert (handle.status(), done) == ("completed", [1])


@pytest.mark.parametrize("way", WAYS[:-1])
@pytest.mark.parametrize("ends_attempt", [False, True])
def test_a_call_in_a_handler_does_not_stand_for_an_ordinary_one(sandbox, done, way, ends_attempt):
    errors = [ConnectionError()]

    def script(shop):
        try:
            if errors:
                raise errors.pop()
            shop.call(1)
        except ConnectionError:
            shop.call(-1)
            if ends_attempt:
                raise

    handle = begin(sandbox, done, way, script)
    deploy(sandbox, done, way, script, **({} if way == "engine" else {"by_position": True}))
    assert (handle.status(), done) == ("completed", [-1, 1])


@pytest.mark.parametrize("way", WITH_OPTIONS[:-1])
@pytest.mark.parametrize(("by_position", "alerts"), [(False, [1, 2, 3]), (True, [1])])
def test_a_handler_whose_exception_ends_the_attempt_may_make_another_call(
    sandbox, done, way, by_position, alerts
):
    numbers = count(1)

    def script(shop):
        try:
            if (number := next(numbers)) <= 3:
                raise ConnectionError
        except ConnectionError:
            shop.call(number)
            raise

    handle = Shop(done, way, script, by_position=by_position).order.spawn()
    deploy(sandbox, done, way, script, by_position=by_position)
    assert (handle.status(), done) == ("completed", alerts)


@pytest.mark.parametrize("way", WAYS)
def test_a_changed_call_does_not_keep_a_cancelled_task_from_its_undo_step(sandbox, done, way):
    amounts = iter([5])

    def script(shop):
        shop.call(next(amounts, 5) if not done else 6)
        shop.ctx.on_failure("refund", done.append, "refund")

    shop = Shop(done, way, script, by_position=way == "map")
    handle = shop.order.spawn()
    sandbox.drain()
    Shop(done, way, script)
    handle.cancel()
    sandbox.advance(hours=1)
    assert (handle.status(), done) == ("cancelled", [5, "refund"])


def test_a_task_that_gives_up_does_not_drop_a_spawn_that_is_undecided(sandbox, done):
    def giving_up(shop):
        shop.call(6)
        raise GiveUp("sold out")

    handle = begin(sandbox, done, "spawn", paying(5))
    deploy(sandbox, done, "spawn", giving_up)
    assert (handle.status(), done) == ("sleeping", [5])


@pytest.mark.parametrize("way", ["spawn", "send", "map"])
def test_a_dry_run_names_the_tasks_that_need_by_position(sandbox, done, way):
    handle = begin(sandbox, done, way, paying(5))
    with pytest.raises(AssertionError, match="by_position") as raised:
        check_deploy(Shop(done, way, paying(6)).app)
    assert handle.task_id[-8:] in str(raised.value)
    check_deploy(Shop(done, way, paying(6), by_position=True).app)


def test_a_message_of_another_class_with_the_same_fields_is_not_equal(sandbox, app):
    kinds = [make_dataclass(name, [("amount", int)]) for name in ("Charge", "Refund")]
    inbox = app.task(lambda: None, name="inbox").options(delay="1d").spawn()

    @app.task
    async def order(ctx: AsyncContext) -> None:
        await inbox.asend(kinds[0](5))
        await ctx.sleep("pause", 60)

    handle = order.spawn()
    sandbox.drain()
    del kinds[0]
    sandbox.advance(hours=1)
    assert handle.status() == "sleeping"


def test_a_spawn_in_a_transaction_may_have_the_name_of_a_step(sandbox, app, done):
    mail = app.task(lambda: done.append("mail"), name="mail")

    @app.task
    def order(ctx: Context) -> None:
        with app.transaction() as tx:
            child = tx.spawn(mail)
        app.engine.spawn_many([{"name": "mail", "params": {}}] * 2)
        child.result()
        ctx.step("mail", done.append, "step")
        ctx.sleep("pause", 60)

    handle = order.spawn()
    sandbox.advance(hours=1)
    assert (handle.status(), sorted(done)) == ("completed", ["mail"] * 3 + ["step"])


def test_by_position_must_be_true_or_false(app):
    with pytest.raises(InvalidValue, match="by_position must be True or False"):
        app.task(lambda: None, name="mail").options(by_position="yes")


@contextmanager
def own_transaction(app, path, *, commits):
    with closing(own_connection(path)) as connection:
        if not is_server(str(path)):
            connection.execute("BEGIN IMMEDIATE")
        yield app.using(connection)
        connection.commit() if commits else connection.rollback()


@contextmanager
def block(app, path, *, commits):
    with suppress(KeyError), app.transaction() as tx:
        yield tx
        if not commits:
            raise KeyError


@pytest.mark.parametrize("transaction", [own_transaction, block])
@pytest.mark.parametrize(
    "executions",
    [
        ["-a +a", "-a +a", "-a +a"],
        ["+a", "-a +a", "+a"],
        ["-a +a", "+a", "-a -a +a"],
        ["-b +a", "-b +a", "-b +a"],
    ],
    ids="|".join,
)
@pytest.mark.parametrize("key", [None, "key"])
def test_only_what_is_committed_is_spawned_and_only_once(real, path, transaction, executions, key):
    mail = real.task(lambda to: None, name="mail", queue="later")

    @real.task
    def invite(ctx: Context) -> None:
        for end, name in executions[len(rows(path, "SELECT 1 FROM events"))].split():
            with transaction(real, path, commits=end == "+") as writer:
                writer.spawn(mail.options(key=key and name), name)
        ctx.wait_for_event("first")
        ctx.wait_for_event("second")

    with real.workers(1, queues=["default"]):
        handle = invite.spawn()
        for event in ("first", "second"):
            wait_until(lambda event=event: rows(path, "SELECT 1 FROM waits WHERE event_name = ?", event))
            real.emit(event)
        handle.result(60)
    assert [(each.params, each.parent_id) for each in real.find(name="mail")] == [
        ({"to": "a"}, handle.task_id)
    ]
    assert real.engine.check() == ()


@pytest.mark.parametrize("kind", ["ordinary", "async"])
def test_a_spawn_that_is_matched_by_position_gets_its_own_result(app, kind):
    """Such a spawn is matched only when its handle is used, and the wait is named after the match."""
    tokens, errors = count(), [ConnectionError()]
    double = app.task(lambda number, token: number * 2, name="double").options(by_position=True)

    def unless_first_attempt(results: list[int]) -> list[int]:
        if errors:
            raise errors.pop()
        return results

    def plain() -> list[int]:
        return unless_first_attempt([double.spawn(each, next(tokens)).result() for each in (1, 2, 3)])

    async def awaiting() -> list[int]:
        return unless_first_attempt(
            [await (await double.aspawn(each, next(tokens))).aresult() for each in (1, 2, 3)]
        )

    def ordinary(ctx: Context) -> list[int]:
        return plain()

    async def concurrent(ctx: AsyncContext) -> list[int]:
        return await awaiting()

    functions = {"ordinary": ordinary, "async": concurrent}
    parent = app.task(functions[kind], name="parent", retry=RetryStrategy(kind="none"))
    with app.workers(2):
        assert parent.spawn().result(60) == [2, 4, 6]
