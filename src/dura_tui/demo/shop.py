"""The tasks of a small shop. Only the work itself is pretended: it takes time, and sometimes fails."""

import logging
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final, Literal, get_args

from dura import (
    Context,
    Cron,
    Debounce,
    Dura,
    DurableEngine,
    EngineError,
    Limit,
    Rate,
    RetryStrategy,
    Step,
    WorkflowSuspended,
    process_task,
)
from dura.workers.worker import default_worker_id

app: Final = Dura("shop.db")
"""The demo's application. Its path is never opened, since `DemoStore` gives it the temporary store."""

logger: Final = logging.getLogger("shop")

LARGE: Final = 1_000
"""The amount, in EUR, from which an order needs approval."""

PATIENCE_SECONDS: Final = 900.0
"""How long a task waits for an answer or a payment."""

WITHOUT_EMAIL: Final = "cus_1003"
"""A customer whose record can never be synced."""

CHUNKS: Final = 24
_CHUNK_ROWS: Final = 250

Supplier = Literal["Nordlicht", "Bergmann & Co", "Atelier 9", "Harbour Goods"]
SUPPLIERS: Final[tuple[Supplier, ...]] = get_args(Supplier)


class DemoClosedError(WorkflowSuspended):
    """Raised in a step to abort it when the demo closes.

    It is a suspension and not a failure, since a failure could never be stored if the store was moved.
    """


@dataclass
class World:
    """The simulated environment of the demo's tasks. The history, the live demo and the tests each adjust it."""

    work: Callable[[float], None] = time.sleep
    """The function that simulates work of a given number of seconds."""
    dice: Random = field(default_factory=Random)
    """The random generator that decides which steps fail, and how long they take."""
    tax_office_answers: bool = True
    jammed_printer: socket.socket | None = None
    """A socket that never answers. If it is set, the next task that prints a label hangs on it."""


world: Final = World()


@dataclass
class Order:
    """What somebody has bought."""

    number: str
    customer: str
    amount: int
    items: list[str]
    by_transfer: bool = False


@dataclass
class Delivery:
    """The form for a delivery of furniture."""

    day: Literal["Monday", "Tuesday", "Thursday"]
    carrier: str = "Two Men and a Van"
    floor: int = 0
    ring_first: bool = True


# --- orders -----------------------------------------------------------------------------------------------------------


@app.task(queue="orders")
def charge_order(ctx: Context, order: Order) -> str:
    """A payment may fail, and is tried again. Somebody has to approve a large order."""
    ctx.step("reserve", do, 0.4, f"{len(order.items)} from shelf A4")
    if order.by_transfer:
        event = f"paid:{order.number}"
        if ctx.wait_for_event(event, dict[str, str], timeout=PATIENCE_SECONDS, default=None) is None:
            return "not paid"
    else:
        ctx.step("charge", charge, order)
    ctx.on_failure("refund", do, 0.5, f"{order.amount} EUR")
    if order.amount >= LARGE and not ctx.ask(
        "approval",
        f"Ship order {order.number} for {order.amount:,} EUR?",
        details=order,
        to="accounting",
        timeout=PATIENCE_SECONDS,
        default=False,
    ):
        ctx.step("pay back", do, 0.5, f"{order.amount} EUR")
        return "refused"
    ctx.step(Step("ship", irreversible=True), do, 0.6, f"PP{world.dice.randrange(10**8):08d}")
    ctx.step("receipt", send_receipt, order)
    return "shipped"


def charge(order: Order) -> str:
    """Charge the customer's card."""
    work(0.8)
    if world.dice.random() < 0.03:
        raise TimeoutError(f"the card network did not answer for {order.number} within 3 s")
    return f"ch_{world.dice.randrange(10**8):08x}"


def send_receipt(order: Order) -> str:
    """Send the receipt, and count the sale."""
    work(0.3)
    count_sale(app.engine, order.amount, order.items, "transfer" if order.by_transfer else "card")
    return f"to {order.customer}"


@app.task(queue="orders")
def fulfil_order(ctx: Context, order: Order) -> str:
    """Has a bit of everything: an approval, a child, repeated steps, and a mail server that is down."""
    ctx.step("reserve", logged, 8, f"reserving {len(order.items)} items for {order.number}", "shelf A4")
    ctx.step("charge", logged, 18, f"charging {order.amount:,} EUR", "ch_031cc4d5")
    ctx.on_failure("refund", do, 0.5, f"{order.amount} EUR")
    question = f"Ship order {order.number} for {order.amount:,} EUR?"
    if not ctx.ask("release", question, details=order, to="accounting"):
        return "refused"
    carrier = ctx.spawn(book_carrier, order.number).result()
    for number, item in enumerate(order.items, 1):
        ctx.step(f"pack {number}", logged, 2.5, f"packed the {item}", f"box {number}")
    ctx.step("ship", logged, 9, f"handed over to {carrier}", "PP95246836")
    retry = RetryStrategy(kind="exponential", base_seconds=1, factor=4, jitter_factor=0)
    return ctx.step(Step("receipt", attempts=8, retry=retry), mail_receipt, order)


@app.task(queue="orders")
def book_carrier(ctx: Context, order: str) -> str:
    """Finds somebody who takes the parcel."""
    ctx.step("compare", do, 5, f"3 offers for {order}")
    return ctx.step("book", do, 7, "Parcel Post")


def logged(seconds: float, message: str, result: str) -> str:
    """A step that takes time, and logs a line."""
    logger.info("%s", message)
    return do(seconds, result)


def mail_receipt(order: Order) -> str:
    """Send a receipt through a mail server that never answers."""
    logger.info("connecting to smtp.example:587")
    work(9)
    logger.error("no receipt was sent to %s", order.customer)
    raise TimeoutError("smtp.example timed out")


@app.task(queue="invoices")
def send_invoice(ctx: Context, order: str, amount: int) -> str:
    """While the tax office does not answer, all of them fail."""
    number = ctx.step(Step("register", attempts=1), register, order, amount)
    ctx.step("mail", do, 0.3, f"with {number}")
    return number


def register(order: str, amount: int) -> str:
    """Get an invoice's number from the tax office."""
    work(0.2)
    if not world.tax_office_answers:
        raise ConnectionError("tax.example.com answered 503 Service Unavailable")
    return f"2026-{order.removeprefix('ord_')}-{amount}"


@app.task(queue="labels", limit=Limit("printer:warehouse", 1))
def print_label(ctx: Context, order: str) -> str:
    """The printer takes one label at a time. If one hangs, all others wait."""
    return ctx.step("print", send_to_printer, order)


def send_to_printer(order: str) -> str:
    """Print a label, and wait for the printer's answer without a timeout."""
    printer, world.jammed_printer = world.jammed_printer, None
    if printer is not None:
        printer.recv(64)
        raise DemoClosedError("the demo was closed")
    work(1.5)
    return f"label of {order}"


# --- questions --------------------------------------------------------------------------------------------------------


@app.task(queue="office")
def restock(ctx: Context, product: str) -> str:
    """Somebody chooses a supplier."""
    offers = ctx.step("get offers", get_offers)
    question = f"Who delivers 40 x {product}?"
    supplier = ctx.ask(
        "supplier",
        question,
        Supplier,
        details=offers,
        to="purchasing",
        timeout=PATIENCE_SECONDS,
        default=None,
    )
    return ctx.step("order", do, 0.5, f"{supplier or 'nobody'} delivers")


def get_offers() -> dict[str, int]:
    """The price of each supplier."""
    work(0.5)
    return {name: world.dice.randint(200, 900) for name in SUPPLIERS}


@app.task(queue="office")
def plan_delivery(ctx: Context, order: str) -> Delivery | None:
    """Somebody fills in a form."""
    question = f"When does the sofa of order {order} arrive?"
    delivery = ctx.ask(
        "delivery", question, Delivery, to="the warehouse", timeout=PATIENCE_SECONDS, default=None
    )
    ctx.step("tell the customer", do, 0.3, "told")
    return delivery


# --- work in the background -------------------------------------------------------------------------------------------


@app.task(queue="catalog")
def import_catalog(ctx: Context, supplier: str) -> int:
    """Takes a minute, and says how far it is.

    If its worker dies, another one goes on with the chunk that was not finished.
    """
    total = CHUNKS * _CHUNK_ROWS

    def read(chunk: int) -> None:
        for row in range(chunk * _CHUNK_ROWS, (chunk + 1) * _CHUNK_ROWS, 50):
            work(0.5)
            ctx.progress(row + 50, total, f"prices of {supplier}")
        if world.dice.random() < 0.2:
            logger.warning("row %d has no price, and is skipped", row)
        logger.info("%d of %d rows", row + 50, total)
        record_import(app.engine, supplier, row + 50, total)

    for chunk in range(CHUNKS):
        ctx.step(f"chunk {chunk + 1}", read, chunk)
    return total


@app.task(queue="catalog", rate=Rate("reviews", 10, per=60))
def import_reviews(page: int) -> str:
    """A site allows ten requests a minute, so the pages wait for their turns."""
    work(0.4)
    return f"20 reviews of page {page}"


@app.task(queue="catalog", debounce=Debounce("search:{language}", 20, at_most=90))
def rebuild_search(language: str, changed: str) -> str:
    """Every change of a product asks for it, and one run serves many."""
    work(1)
    return f"{language}, up to the {changed}"


@app.task(queue="catalog")
def take_stock(ctx: Context, aisles: str) -> int:
    """A family: a child for each aisle, which has one for each of its shelves."""
    return sum(ctx.map("aisles", count_aisle, aisles))


@app.task(queue="catalog")
def count_aisle(ctx: Context, aisle: str) -> int:
    """Waits for all shelves, and keeps their counts in the state."""
    shelves = [f"{aisle}{number}" for number in (1, 2, 3)]
    counts = dict(zip(shelves, ctx.map("shelves", count_shelf, shelves), strict=True))
    ctx.step("record", lambda: record_stock(app.engine, aisle, counts))
    return sum(counts.values())


@app.task(queue="catalog")
def count_shelf(ctx: Context, shelf: str) -> int:
    """Asks the scanner again and again whether somebody has counted."""
    return ctx.poll(f"scan {shelf}", read_scanner, every=30)


def read_scanner() -> int | None:
    """The number of products, if they were counted."""
    return world.dice.randint(5, 80) if world.dice.random() < 0.3 else None


@app.task(queue="photos", priority=-5)
def resize_photo(ctx: Context, photo: str) -> str:
    """One of many, which keep all workers busy for some seconds."""
    ctx.step("load", do, 0.5, f"{world.dice.randint(12, 100)} megapixels")
    ctx.step("resize", do, 1.5, "1200 x 800")
    return ctx.step("upload", do, 0.5, f"https://shop.example/{photo}")


@app.task(queue="crm")
def sync_crm(ctx: Context, customer: str) -> str:
    """The service is flaky, and one customer fails permanently."""
    ctx.step("load", do, 0.2, f"{world.dice.randint(1, 40)} orders")
    return ctx.step(Step("push", attempts=4), push_contact, customer)


def push_contact(customer: str) -> str:
    """Write a customer to the CRM."""
    work(0.6)
    if customer == WITHOUT_EMAIL:
        raise ValueError(f"contact {customer} has no e-mail address, which the CRM requires")
    if world.dice.random() < 0.03:
        raise RuntimeError("crm.example.com answered 429 Too Many Requests: 60 calls a minute are allowed")
    return f"crm_{world.dice.randrange(10**6):06d}"


@app.task(queue="mail", priority=-10)
def send_newsletter(issue: str, to: str) -> str:
    """Many at a time, at low priority."""
    work(0.6)
    return f"{issue} sent to {to}"


@app.task(queue="mail")
def remind_basket(customer: str) -> str:
    """Due after a delay, and often cancelled before."""
    work(0.6)
    return f"{customer} reminded"


@app.task(queue="feeds")
def poll_feed(ctx: Context, feed: str) -> int:
    """Reads what is new, and keeps its place in the state."""

    def fetch() -> int:
        work(0.3)
        found = world.dice.randint(0, 4)
        app.engine.update_state(
            namespace="feeds", key=f"{feed}.cursor", fn=lambda place: place + found, default=0
        )
        return found

    return ctx.step("fetch", fetch)


@app.task(queue="reports")
def nightly_report(ctx: Context, day: str) -> str:
    """Sleeps between its steps, without a worker."""
    orders = ctx.step("collect", do, 1, f"{world.dice.randint(300, 900)} orders")
    ctx.sleep("settle", 45)
    title = ctx.step("render", do, 0.8, f"{orders} on {day}")
    ctx.sleep("office hours", 30)
    return ctx.step("send", do, 0.6, title)


app.schedule("release feed", 30, poll_feed, "releases")
app.schedule("status feed", 60, poll_feed, "status")
app.schedule("nightly report", Cron("0 2 * * *", tz="Europe/Berlin"), nightly_report, "the day before")


def do(seconds: float, result: str) -> str:
    """A step that only takes time."""
    work(seconds)
    return result


def work(seconds: float) -> None:
    """Simulate work that takes `seconds`, varied at random by up to half."""
    world.work(seconds * world.dice.uniform(0.5, 1.5))


def store_settings(engine: DurableEngine) -> None:
    """Store some values that only an operator changes."""
    settings = {
        "checkout": {"methods": ["card", "transfer"], "vouchers": {"enabled": True, "percent": 10}},
        "shipping": {
            "free_from": 50,
            "carriers": {"parcels": "Parcel Post", "furniture": "Two Men and a Van"},
        },
    }
    engine.set_state_many(namespace="settings", items=settings)


def count_sale(engine: DurableEngine, amount: int, items: Sequence[str], method: str) -> None:
    """Add an order of `amount` EUR, which was paid by `method`, to the sales and the sold items."""

    def add_order(sales: dict[str, Any]) -> dict[str, Any]:
        paid = sales["paid_by"]
        return {
            "orders": sales["orders"] + 1,
            "eur": sales["eur"] + amount,
            "paid_by": {**paid, method: paid.get(method, 0) + 1},
            "latest": {"eur": amount, "items": list(items)},
        }

    def add_items(sold: dict[str, int]) -> dict[str, int]:
        return dict((Counter(sold) + Counter(items)).most_common())

    no_sales = {"orders": 0, "eur": 0, "paid_by": {}}
    engine.update_state(namespace="analytics", key="sales", fn=add_order, default=no_sales)
    engine.update_state(namespace="analytics", key="sold_items", fn=add_items, default={})


def count_visitors(engine: DurableEngine, dice: Random) -> None:
    """Store random numbers of current visitors, so that the State view has a value that keeps changing."""
    pages = {"home": dice.randint(20, 40), "products": dice.randint(50, 90), "checkout": dice.randint(1, 9)}
    online = sum(pages.values())
    phones = round(online * dice.uniform(0.5, 0.7))
    visitors = {"online": online, "pages": pages, "devices": {"phone": phones, "desktop": online - phones}}
    engine.set_state(namespace="analytics", key="live_visitors", value=visitors)


def record_import(engine: DurableEngine, supplier: str, rows: int, total: int) -> None:
    """Store how many of a supplier's rows have been imported."""
    value = {"rows": {"read": rows, "total": total}, "finished": rows == total}
    engine.set_state(namespace="catalog.imports", key=supplier, value=value)


def record_stock(engine: DurableEngine, aisle: str, shelves: dict[str, int]) -> None:
    """Store the number of products on each shelf of an aisle."""
    value = {"products": sum(shelves.values()), "shelves": shelves}
    engine.set_state(namespace="catalog.stock", key=f"aisle {aisle}", value=value)


_TURNS: Final = 50

_REPLIES: Final = {
    r"refund|money|broken|damaged": "I am sorry about that. I can pay {order} back, once somebody in the shop agrees.",
    r"where|when|order|deliver": (
        "I have looked up {order}. It left the warehouse this morning, and should arrive on Thursday between 9 and 12. "
        "The carrier will ring first."
    ),
    r"thank|bye": "You are welcome. Write again whenever you like.",
    r"": (
        "I am only a script, but a durable one: while I wait for you, I occupy no worker. I know two things:\n"
        "- Ask me where an order is, such as ord_1007.\n"
        "- Ask me for a refund, and I will ask for your approval."
    ),
}
"""The scripted replies, by a regular expression that the customer's message must match. The first wins."""


@app.task(queue="support")
def assistant(ctx: Context, customer: str) -> str:
    """Answers one message after the other."""
    order = "ord_1007"
    for turn in range(1, _TURNS + 1):
        message = ctx.receive(f"message {turn}", str)
        order = next(iter(re.findall(r"ord_\d+", message)), order)
        reply = next(text for words, text in _REPLIES.items() if re.search(words, message, re.IGNORECASE))
        ctx.step(f"answer {turn}", say, ctx, reply.format(order=order))
        if "agrees" in reply:
            _refund(ctx, turn, {"tool": "refund", "order": order, "customer": customer, "amount": 49})
    return f"{_TURNS} answers"


def _refund(ctx: Context, turn: int, call: dict[str, object]) -> None:
    ctx.publish(call)
    question = f"Let the assistant refund {call['amount']} EUR for {call['order']}?"
    reply = "The shop has not agreed, so I cannot pay it back. A colleague will call you."
    if ctx.ask(
        f"refund {turn}", question, details=call, to="support", timeout=PATIENCE_SECONDS, default=False
    ):
        paid = ctx.step(f"pay back {turn}", do, 0.5, f"{call['amount']} EUR")
        reply = f"Done: {paid} are on their way back to your card."
    ctx.step(f"answer {turn} again", say, ctx, reply)


def say(ctx: Context, text: str) -> str:
    """Publish a text word by word, as a model does."""
    for token in re.findall(r"\s*\S+", text):
        work(0.08)
        ctx.publish(token)
    return text


_LEDGER_LEASE_SECONDS: Final = 45
_SLOW_SECONDS: Final = 80.0
"""Seconds that the upload takes on the slow worker. Extending the lease once is enough to let it finish."""

_BACK_OFFICE_THREAD: Final = "dura-demo-back-office"


@app.task(queue="ledger")
def export_ledger(ctx: Context) -> str:
    """Sends the bookings to the accountant.

    Its first worker belongs to no pool, so nothing renews its lease. Unless somebody extends the lease, the
    demo's pool takes the task over.
    """

    def upload(bookings: str) -> str:
        world.work(_SLOW_SECONDS if threading.current_thread().name == _BACK_OFFICE_THREAD else 3)
        return bookings

    return ctx.step("upload", upload, ctx.step("collect", do, 1, "412 bookings"))


def start_back_office() -> threading.Thread:
    """Start a thread that spawns the ledger export, and runs it as the slow worker."""
    thread = threading.Thread(target=_export, name=_BACK_OFFICE_THREAD, daemon=True)
    thread.start()
    return thread


def _export() -> None:
    with suppress(EngineError), closing(app.engine) as engine:
        with app.transaction():  # Spawn and claim in one transaction, or the pool would get the task first.
            export_ledger.spawn()
            worker = default_worker_id("back-office")
            task = engine.claim_task(worker_id=worker, queue="ledger", timeout_secs=_LEDGER_LEASE_SECONDS)
        if task is not None:
            process_task(engine, handlers=app.handlers(), task=task)
