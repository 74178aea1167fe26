"""An application whose tasks run on the test's thread, with a monitor."""

import asyncio
import re
from contextlib import closing

import pytest

from dura import AsyncContext, Context, Debounce, Dura, GiveUp, Limit, Notice, Rate, Step, process_task
from dura.filters import parse
from dura.monitor import Monitor
from dura.monitor.format.cells import plain
from dura.monitor.problems.collect import problems, with_verdict
from dura.monitor.task.explain import sentence
from dura.monitor.task.header import summary
from dura.monitor.task.printed_waterfall import page_facts
from dura.records import TaskQuery, Want
from dura.redaction import Redaction
from dura_tui.views.row_details import parameters


class Site:
    """An application whose tasks run on the test's thread."""

    def __init__(self, engine, path, clock):
        self.engine, self.clock, self.monitor = (
            engine,
            clock,
            Monitor(path, clock=clock, redaction=Redaction()),
        )
        self.app = app = Dura(str(path))
        app.use(engine)
        model = Step("model", rate=Rate("tokens", 2000, per=90), cost=1200)

        @app.task(name="fetch", rate=Rate("crm:{tenant}", 1, per=60))
        def fetch(tenant: str) -> None: ...

        @app.task(name="summarise")
        def summarise(ctx: Context) -> None:
            ctx.step("load", str)
            ctx.step(model, str)

        @app.task(name="translate")
        async def translate(ctx: AsyncContext) -> None:
            rate = Rate("translator", 1, per=60)
            await asyncio.gather(*(ctx.step(Step(name, rate=rate), str) for name in ("fr", "es", "de")))

        @app.task(name="fetch_all", limit=Limit("all", 1))
        def fetch_all(ctx: Context, tenants: list[str]) -> None:
            ctx.map("pages", fetch, tenants)

        @app.task(name="build", debounce=Debounce("site:{site}", 30, at_most=70))
        def build(site: str) -> None: ...

        @app.task(name="broken")
        def broken(ctx: Context) -> None:
            raise GiveUp("no route")

        @app.task(name="tell")
        def tell(notice: Notice) -> None: ...

        app.on_failure(tell)
        app.register_rules()

    def close(self):
        self.monitor.close()

    def spawn(self, name, *args, **options):
        return self.app.tasks[name].options(**options).spawn(*args).task_id

    def work(self):
        while task := self.engine.claim_task(worker_id="worker"):
            process_task(self.engine, handlers=self.app.handlers(), task=task)

    def page(self, task_id):
        return self.monitor.snapshot(Want(task_id=task_id)).task

    def why(self, task_id):
        return re.sub(" [0-9a-f]{8}", "", plain(sentence(self.page(task_id).why, self.clock())))

    def shown(self, task_id):
        found, now = self.page(task_id), self.clock()
        rows = [f"{plain(fact.label)} {plain(fact.value)}" for fact in page_facts(found, now)]
        return "\n".join([*map(plain, (*summary(found, now), *parameters(found))), *rows])

    def problems(self):
        return problems(self.monitor.snapshot(with_verdict(Want())), self.clock())

    def found(self, line):
        page = self.monitor.snapshot(Want(tasks=TaskQuery(where=parse(line)))).tasks
        return [task.task_id for task in reversed(page.tasks)]


@pytest.fixture
def site(engine, path, clock):
    with closing(Site(engine, path, clock)) as site:
        yield site
