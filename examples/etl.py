"""Load pages of data at the same time, in an async task. Only what is new or failed is loaded again.

Usage: python examples/etl.py [path or address]
"""

import asyncio
import logging
import sys
import tempfile

from dura import AsyncContext, Dura, RetryAfter

app = Dura("etl.db")  # Replaced below by the argument, or by a temporary file.
PAGES = {"north": [3, 4], "south": [5], "west": [1, 1, 1]}
asked: list[str] = []


@app.task
async def load_sales(ctx: AsyncContext, day: str) -> int:
    regions = await ctx.step("regions", list_regions)
    pages = await asyncio.gather(*(ctx.step(f"fetch {region}", fetch, region) for region in regions))
    total = sum(sum(page) for page in pages)
    await ctx.step("save", save, day, total)
    return total


async def list_regions() -> list[str]:
    return sorted(PAGES)


async def fetch(region: str) -> list[int]:
    asked.append(region)
    print(f"fetching {region}")
    await asyncio.sleep(0.1)  # Stands for a request.
    if region == "south" and asked.count("south") == 1:
        raise RetryAfter(0.1, "too many requests")
    return PAGES[region]


def save(day: str, total: int) -> None:  # An ordinary function runs on a thread, so it may block.
    print(f"{day}: sold {total}")


def main():
    logging.getLogger("dura").setLevel(logging.ERROR)
    with app.workers():
        print(f"total: {load_sales.spawn('2026-01-31').result()}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        app.path = sys.argv[1] if len(sys.argv) > 1 else f"{folder}/etl.db"
        main()
