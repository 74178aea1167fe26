"""A shop with real pools, into which tests put healthy work and incidents. Only the test moves its clock."""

import asyncio
import threading
from contextlib import ExitStack
from datetime import timedelta
from functools import partial

from dura import AsyncContext, Context, Dura, Limit
from dura.app import start_pools
from dura.monitor import Monitor
from dura.monitor.problems.collect import problems, with_verdict
from dura.records import Want
from dura.store.statistics.recorder import record
from dura.workers.pool import prepare_pool
from support.processes.waiting import wait_until
from support.stores.stores import rows

WEEK = timedelta(days=7)


class Shop:
    def __init__(self, engine, path, clock):
        self.engine, self.path, self.clock = engine, path, clock
        self.app = app = Dura(str(path))
        app.use(engine)
        self.monitor = Monitor(path, clock=clock)
        self.unstuck = threading.Event()
        self.hanging = []
        """An entry for each call that has begun to hang."""
        self.pools = ExitStack()
        self.reporters = 0

        def call_gateway(hangs):
            if hangs and hangs not in self.hanging:
                self.hanging.append(hangs)
                self.unstuck.wait(120)

        @app.task(name="build")
        def build(ctx: Context, hangs: str = "") -> None:
            ctx.step("upload", call_gateway, hangs)

        @app.task(name="block")
        async def block(ctx: AsyncContext, hangs: str = "") -> None:
            call_gateway(hangs)

        @app.task(name="nap")
        async def nap(ctx: AsyncContext, seconds: float, times: int) -> None:
            for _ in range(times):
                await asyncio.sleep(seconds)

        @app.task(name="approve")
        def approve(ctx: Context) -> None:
            ctx.ask("go", "Go on?")

        @app.task(name="await_payment")
        def await_payment(ctx: Context) -> None:
            ctx.wait_for_event("paid")

        @app.task(name="remind")
        def remind(ctx: Context) -> None:
            ctx.sleep("week", WEEK)

        @app.task(name="export")
        def export(ctx: Context) -> None:
            def write():
                while not self.unstuck.wait(0.02):
                    ctx.progress(1, 2)

            ctx.step("write", write)

        @app.task(name="parse", attempts=1)
        def parse(row: int) -> None:
            if row % 2:
                raise ValueError("a bad row")

        @app.task(name="paid_order", ask_before_undo=True, attempts=1)
        def paid_order(ctx: Context) -> None:
            ctx.step("charge", str)
            ctx.on_failure("refund", str)
            raise NameError("a typo")

        @app.task(name="import_rows")
        def import_rows(ctx: Context) -> None:
            ctx.try_map("rows", parse, range(4))

        @app.task(name="import_strictly")
        def import_strictly(ctx: Context) -> None:
            ctx.map("rows", parse, range(4))

        @app.task(name="flaky")
        def flaky(ctx: Context) -> None:
            if ctx.attempt == 1:
                raise ConnectionError("a blip")

        @app.task(name="mail", queue="mail")
        def mail() -> None: ...

        @app.task(name="parent")
        def parent(ctx: Context, way: list[str]) -> None:
            """Waits for the first task of the way: with `map` if that is another parent, else for its result."""
            if way[0] == "parent":
                ctx.map("children", parent, [way[1:]])
            else:
                app.tasks[way[0]].spawn(*way[1:]).result()

        @app.task(name="deploy", limit=Limit("deploy:{env}", 1))
        def deploy(ctx: Context, env: str, way: list[str]) -> None:
            if way:
                app.tasks["parent"].spawn(way).result()

        @app.task(name="lock", limit=Limit("lock:{own}", 1))
        def lock(ctx: Context, own: int, other: int | None) -> None:
            if other is not None:
                ctx.wait_for_event("all have their keys")
                lock.spawn(other, None).result()

        app.schedule("weekly", WEEK, build)

    def spawn(self, name, *args):
        return self.app.tasks[name].spawn(*args).task_id

    def start_pool(self, workers=4, queues=None):
        stop, before = threading.Event(), len(self.look().pools)
        options = start_pools.new_pool_state(
            self.app,
            stop_event=stop,
            concurrency=5,
            poll_interval=0.05,
            queues=queues,
            claim_timeout_secs=WEEK.total_seconds(),
        )
        run = partial(
            prepare_pool(options, workers, handle_signals=False), start_pools.periodic_jobs(self.app)
        )
        thread = threading.Thread(target=run)
        thread.start()
        self.pools.callback(thread.join)
        self.pools.callback(stop.set)
        wait_until(lambda: len((seen := self.look()).pools) > before and seen.schedules)

    def kill_pools(self):
        """What a killed pool leaves behind: no lock, and no note that it has stopped."""
        self.unstuck.set()
        self.pools.close()
        rows(self.path, "UPDATE dura_pools SET stopped_at = NULL")
        wait_until(lambda: all(pool.presence == "gone" for pool in self.look().pools))

    def settle(self, running=0, pending=0):
        """Wait until only so many tasks are running, and only so many mails are ready."""
        running += self.reporters

        def is_settled():
            seen = self.monitor.snapshot(Want())
            mail = sum(row.count for row in seen.counts if (row.name, row.state) == ("mail", "pending"))
            return (seen.totals().get("running", 0), seen.ready, mail) == (running, pending, pending)

        wait_until(lambda: len(self.hanging) >= running - self.reporters and is_settled())

    def let_time_pass(self, seconds=1200):
        """Move the clock, and wait until the pools have said what their tasks are doing."""
        self.clock.advance(seconds)

        def is_recorded():
            seen = self.monitor.snapshot(Want(leases=100, pools=True))
            blocked = any(pool.blocked for pool in seen.pools)
            return all(
                blocked
                if lease.name == "block"
                else lease.progress and lease.progress.at == self.clock()
                if lease.name == "export"
                else lease.in_progress and lease.in_progress[0].stack
                for lease in seen.leases
            )

        wait_until(is_recorded)
        record(self.engine.database)  # Unless a pool has been first.

    def look(self):
        return self.monitor.snapshot(with_verdict(Want()))

    def problems(self):
        return problems(self.look(), self.clock())

    def why(self, task_id):
        return self.monitor.snapshot(Want(task_id=task_id)).task.why

    def close(self):
        self.unstuck.set()
        self.pools.close()
        self.monitor.close()


# --- healthy work -----------------------------------------------------------------------------------------------------


def family(dice, *leaf):
    return ["parent"] * dice.randint(0, 2) + list(leaf)


def _waiting_family(shop, dice):
    shop.spawn("parent", family(dice, dice.choice(["approve", "await_payment", "remind"])))


def _short_line(shop, dice):
    shop.spawn("deploy", "test", family(dice, "approve"))
    for _ in range(dice.randint(1, 5)):
        shop.spawn("deploy", "test", [])


def _progress(shop, dice):
    shop.reporters += 1
    shop.spawn("export")


def _handled_failures(shop, dice):
    shop.spawn("parent", family(dice, "import_rows"))


def _recovered(shop, dice):
    for _ in range(12):
        shop.spawn("flaky")
    shop.settle()
    shop.clock.advance(60)


def _acknowledged(shop, dice):
    task_id = shop.app.tasks["parse"].spawn(1).task_id
    wait_until(lambda: shop.engine.get_task(task_id).state == "failed")
    shop.engine.acknowledge_task(task_id, actor="ann")


def _idle_pauses(shop, dice):
    shop.engine.pause_queue("unused", actor="ann")
    shop.engine.pause_schedule("weekly", actor="ann")


def _finished(shop, dice):
    for _ in range(3):
        shop.spawn("build")


HEALTHY = (
    _recovered,
    _waiting_family,
    _short_line,
    _progress,
    _handled_failures,
    _acknowledged,
    _idle_pauses,
    _finished,
)


# --- incidents: each returns the kind of problem, words of its line, and a task with the cause at the end of its chain -----


def _line(shop, length):
    return [shop.spawn("deploy", "prod", []) for _ in range(length)][-1]


def hung_step(shop, dice):
    _finished(shop, dice)
    shop.settle()
    top = shop.spawn("deploy", "prod", family(dice, "build", "once"))
    last = _line(shop, dice.randint(1, 30))
    shop.settle(running=1)
    return "hung", "build has hung for 20m at incidents.py", dice.choice([top, last]), "hung"


def all_workers_hang(shop, dice):
    _finished(shop, dice)
    shop.settle()
    free = 4 - shop.reporters
    for number in range(free):
        shop.spawn("build", f"call {number}")
    shop.settle(running=free)
    last = shop.spawn("mail")
    # Behind a worker that makes progress, a task waits for something that can come.
    return "hung", f"build hangs in {free} tasks", last, "running" if shop.reporters else "hung"


def blocked_loop(shop, dice):
    top = shop.spawn("parent", family(dice, "block", "once"))
    shop.settle(running=1)
    return "blocked_loop", "block has blocked the event loop", top, "blocked_loop"


def deadlock(shop, dice):
    size = dice.randint(2, 4)
    tasks = [shop.spawn("lock", number, (number + 1) % size) for number in range(size)]
    shop.settle()
    shop.app.emit("all have their keys")
    shop.settle()
    return "deadlock", f"deadlock of {2 * size} tasks on key lock:", dice.choice(tasks), "deadlock"


def line_behind_a_question(shop, dice):
    shop.spawn("deploy", "prod", family(dice, "approve"))
    last = _line(shop, dice.randint(10, 40))
    shop.settle()
    return "key_backlog", "deploy:prod, the oldest for 20m; deploy ", last, "question"


def paused_queue(shop, dice):
    shop.engine.pause_queue("mail", actor="bob")
    top = shop.spawn("parent", family(dice, "mail"))
    shop.settle(pending=1)
    return "paused", "(bob, 20m ago)", top, "paused"


def unknown_name(shop, dice):
    task = shop.engine.spawn_task(name="send_sms", params=None, available_after=WEEK)
    return "cannot_run", "send_sms has no worker that knows this task", task.task_id, "timer"


def dead_pool(shop, dice):
    shop.kill_pools()
    return "no_pool", "no worker is running", shop.spawn("build"), "no_pool"


def dead_pool_with_nothing_due(shop, dice):
    top = shop.spawn("remind")
    shop.settle()
    shop.kill_pools()
    return "no_pool", "has died", top, "timer"


def queue_without_pool(shop, dice):
    shop.kill_pools()
    shop.reporters = 0
    shop.start_pool(queues=["default"])
    top = shop.spawn("parent", family(dice, "mail"))
    shop.settle(pending=1)
    return "no_pool", "no worker serves queue mail", top, "no_pool"


def failed_task(shop, dice):
    shop.spawn("parse", 1)
    shop.settle()
    return "failed", "parse failed ", None, None


def asking_orders(shop, dice):
    orders = [shop.spawn("paid_order") for _ in range(dice.randint(10, 30))]
    shop.settle()
    return (
        "asks_before_undo",
        f"paid_order asks whether to resume or undo, in {len(orders)} tasks: NameError",
        orders[0],
        "question",
    )


INCIDENTS = (
    hung_step, all_workers_hang, blocked_loop, deadlock, line_behind_a_question, paused_queue, unknown_name, dead_pool,
    dead_pool_with_nothing_due, queue_without_pool, failed_task, asking_orders,
)  # fmt: skip
