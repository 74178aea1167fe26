"""A shop on FastAPI and async SQLAlchemy. Kill it at any time, and start it again: each order is stored together with its task.

Usage: uvicorn --app-dir examples/fastapi_shop shop:web

It needs `pip install . fastapi uvicorn 'sqlalchemy[asyncio]' aiosqlite` in the checkout. Open http://127.0.0.1:8000/docs, order some
"tea", and watch it in `dura-tui shop.db`. For PostgreSQL, install '.[postgres]' and asyncpg too, and set SHOP_DATABASE to an
address such as postgresql://shop@localhost/shop.

There is no login. The customer chooses a random id for an order. Anyone with that id can see the order, and stop or resume its
shipping. So no route lists the orders; docs/howto/web-application.md has such a list.
"""

import asyncio
import os
from contextlib import asynccontextmanager
from typing import Annotated
from uuid import UUID

from fastapi import Body, FastAPI, HTTPException
from sqlalchemy import URL, event, make_url, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from dura import Dura, Handle, TaskNotFound, current_context


class Base(DeclarativeBase):
    pass


class Stock(Base):
    __tablename__ = "stock"

    item: Mapped[str] = mapped_column(primary_key=True)
    parcels: Mapped[int]


class Order(Base):
    __tablename__ = "orders"

    id: Mapped[UUID] = mapped_column(primary_key=True)
    item: Mapped[str]
    parcels: Mapped[int]
    shipped: Mapped[bool] = mapped_column(default=False)


def connect(address: str) -> AsyncEngine:
    if address.startswith("postgresql://"):
        # `aworkers` runs ten tasks at once, beside the requests.
        return create_async_engine(make_url(address).set(drivername="postgresql+asyncpg"), pool_size=15)
    url = URL.create("sqlite+aiosqlite", database=address)
    # SQLite has one writer, and no queue for its lock. With one connection, sessions take turns in the pool.
    engine = create_async_engine(
        url, connect_args={"timeout": 60}, pool_size=1, max_overflow=0, pool_timeout=60
    )

    # docs/howto/transactions.md explains these two settings for a file that is shared with dura.
    @event.listens_for(engine.sync_engine, "connect")
    def leave_checkpoints_to_dura(connection, record):
        connection.cursor().execute("PRAGMA wal_autocheckpoint=0")

    @event.listens_for(engine.sync_engine, "begin")
    def take_the_write_lock(connection):
        connection.exec_driver_sql("BEGIN IMMEDIATE")

    return engine


ADDRESS = os.environ.get("SHOP_DATABASE", "shop.db")
app = Dura(ADDRESS, adopt=True)
database = connect(ADDRESS)  # Routes and tasks share it.


@app.task(timeout="5m")
async def ship(order_id: UUID, parcels: int) -> None:
    for parcel in range(1, parcels + 1):
        await book_parcel(reference=f"{order_id}/{parcel}")
        if ctx := current_context():  # None if a test calls the function directly.
            ctx.progress(parcel, parcels, "parcels")
    async with AsyncSession(database) as session, session.begin():
        await session.execute(update(Order).where(Order.id == order_id).values(shipped=True))


async def book_parcel(reference: str) -> None:
    """Stands in for a carrier. A retry or a crash repeats this call, so the carrier must book each reference only once."""
    await asyncio.sleep(0.02)


@asynccontextmanager
async def lifespan(web: FastAPI):
    async with AsyncSession(database) as session, session.begin():
        await session.run_sync(lambda own: Base.metadata.create_all(own.connection()))
        if not await session.get(Stock, "tea"):
            session.add(Stock(item="tea", parcels=5000))
    async with app.aworkers():
        yield
    await database.dispose()


web = FastAPI(lifespan=lifespan)


@web.put("/orders/{order_id}", status_code=202)
async def place_order(
    order_id: UUID, item: Annotated[str, Body()], parcels: Annotated[int, Body(gt=0, le=10_000)]
):
    """Place an order. If you get no answer, send it again with the same id."""
    try:
        # An exception in this block rolls back the task, the order and the stock together.
        async with AsyncSession(database) as session, session.begin():
            await app.using(session).aspawn(ship.options(key=f"ship:{order_id}"), order_id, parcels)
            session.add(Order(id=order_id, item=item, parcels=parcels))
            await session.flush()
            enough = update(Stock).where(Stock.item == item, Stock.parcels >= parcels)
            taken = await session.execute(enough.values(parcels=Stock.parcels - parcels))
            if not taken.rowcount:
                raise HTTPException(409, "out of stock")
    except IntegrityError:
        return {"new": False}
    return {"new": True}


@web.get("/orders/{order_id}")
async def show_order(order_id: UUID):
    async with AsyncSession(database) as session:
        order = await session.get(Order, order_id)
    if order is None:
        raise HTTPException(404)
    shipping = await shipping_of(order_id)
    info = await shipping.ainfo()
    return {
        "state": info.state,
        "booked": info.progress.done if info.progress else 0,
        "shipped": order.shipped,
    }


@web.post("/orders/{order_id}/stop", status_code=202)
async def stop_shipping(order_id: UUID):
    """Stop booking parcels. The order keeps its stock, and the parcels that are booked."""
    shipping = await shipping_of(order_id)
    await shipping.acancel()


@web.post("/orders/{order_id}/resume", status_code=202)
async def resume_shipping(order_id: UUID):
    """Ship an order whose task was stopped or has failed. A second click joins the unfinished task."""
    async with AsyncSession(database) as session, session.begin():
        order = await session.get(Order, order_id)
        if order is None:
            raise HTTPException(404)
        if order.shipped:
            raise HTTPException(409, "already shipped")
        again = ship.options(key=f"ship:{order_id}", new_if_ended=True)
        shipping = await app.using(session).aspawn(again, order_id, order.parcels)
    return {"new": shipping.created}


async def shipping_of(order_id: UUID) -> Handle[None]:
    try:
        return await ship.ahandle(key=f"ship:{order_id}")
    except TaskNotFound:
        raise HTTPException(404) from None
