"""A `spawning` hook sees the arguments of the new tasks."""

from collections.abc import Iterator
from dataclasses import asdict
from datetime import date

from dura import AsyncContext, Dura, Spawning
from support.scenarios.kinds import both_kinds, task_of


@both_kinds
def test_hook_reads_the_arguments_and_cannot_change_them(app: Dura, done: list[object], kind: str) -> None:
    class Audit:
        def spawning(self, spawn: Spawning) -> Iterator[None]:
            spawn.arguments[0].clear()
            done.append(spawn.arguments)
            assert "2001" not in f"{spawn} {asdict(spawn)}"
            yield

    app.hook(Audit())

    @app.task
    def bill(day: date, copies: int = 1) -> int:
        return day.day

    @task_of(app, kind)
    async def month(ctx: AsyncContext) -> list[int]:
        await ctx.spawn(bill, date(2001, 1, 1), copies=2)
        await ctx.transaction("book", lambda tx: tx.spawn(bill, date(2001, 1, 2)).task_id)
        return await ctx.map("rest", bill, [date(2001, 1, 3), date(2001, 1, 4)])

    assert month.spawn().result() == [3, 4]
    assert done == [
        [{}],
        [{"day": "2001-01-01", "copies": 2}],
        [{"day": "2001-01-02"}],
        [{"day": "2001-01-03"}, {"day": "2001-01-04"}],
    ]
