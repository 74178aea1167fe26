"""The results and failures of a `map` are read in pages of a limited size."""

from collections.abc import Sequence
from typing import Any

import pytest

from dura import AsyncContext, Context, Dura, TaskFailed
from dura.store.spawning import child_tasks
from dura.values.lazy_list import LazyList
from support.scenarios.kinds import both_kinds, task_of

pytestmark = pytest.mark.server

ITEMS = 14


def text(number: int) -> str:
    """The first texts are short, so that their size says nothing about the others."""
    return f"{number} " + "x" * (0 if number < 4 else 1_000)


@both_kinds
def test_a_page_of_results_or_failures_ends_when_it_is_full(
    app: Dura, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    pages: list[list[int]] = []
    read_page = child_tasks._page

    def noting(*arguments: Any) -> list[tuple[str, str, str]]:
        page = read_page(*arguments)
        pages.append([len(row[-1]) for row in page])
        return page

    monkeypatch.setattr(child_tasks, "_PAGE_SIZE", 1_500)
    monkeypatch.setattr(child_tasks, "_page", noting)

    @app.task(attempts=1)
    def render(number: int) -> str:
        if number % 2:
            raise ValueError(text(number))
        return text(number)

    def check(results: Sequence[str], failures: Sequence[TaskFailed]) -> None:
        assert list(results) == [text(number) for number in range(0, ITEMS, 2)]
        assert [each.index for each in failures] == list(range(1, ITEMS, 2))
        assert all(each.message.startswith(f"{each.index} ") for each in reversed(failures))

    @task_of(app, kind, attempts=1)
    async def job(ctx: AsyncContext) -> None:
        found = await ctx.try_map("all", render, range(ITEMS))
        check(found.results, found.failures)

    job.spawn().result()
    assert len(pages) > 4
    assert all(sum(page[:-1]) < 1_500 for page in pages)


@pytest.mark.parametrize(("order", "most_reads"), [(range(100), 10), (range(99, -1, -1), 20)])
def test_short_pages_are_shared_in_both_directions(order: range, most_reads: int) -> None:
    reads = []

    def read(keys: Sequence[str]) -> Sequence[str]:
        reads.append(keys[0])
        return keys[:10]

    items = LazyList([str(number) for number in range(100)], read)
    assert [items[index] for index in order] == [str(index) for index in order]
    assert len(reads) <= most_reads


def test_a_change_to_a_large_result_outlasts_its_page(app, monkeypatch):
    monkeypatch.setattr(child_tasks, "_PAGE_SIZE", 1_500)

    @app.task
    def render(number: int) -> dict[str, Any]:
        return {"text": text(number)}

    @app.task(attempts=1)
    def rank(ctx: Context) -> list[int]:
        results = ctx.map("all", render, range(ITEMS))
        for place, each in enumerate(list(results)):
            each["rank"] = place
        return [each["rank"] for each in results]

    assert rank.spawn().result() == list(range(ITEMS))
