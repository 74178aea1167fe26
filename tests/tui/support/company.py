"""A store whose names are long and begin alike, as those of real programs do."""

from contextlib import suppress
from datetime import timedelta

from dura import RetryStrategy, WorkflowSuspended
from support.stores.claims import claim

INVOICE = "billing.tasks.invoices.sync_invoice_to_accounting"
CREDIT_NOTE = "billing.tasks.invoices.sync_credit_note_to_accounting"
REFUND = "billing.tasks.refunds.refund_order_after_approval"
IMPORT = "catalogue.tasks.import_supplier_price_list"
CAMPAIGNS = ["marketing.tasks.newsletter.send_campaign_email", "marketing.tasks.newsletter.send_campaign_sms"]
QUEUES = ["production-billing-europe", "production-billing-america"]
STEPS = [f"download_and_import_supplier_page_{number:04}" for number in range(228, 236)]
EVENTS = [f"billing.refund.approved:ORD-2026-{number}" for number in range(88120, 88124)]
WORKERS = [f"production-worker-deployment-7d9f8b6c5d-{pod}:4711:worker_0" for pod in ("x2k4q", "m8zt7")]
NAMESPACES = ["billing.synchronisation.cursors", "billing.synchronisation.errors"]
KEYS = [f"accounting_system:tenant:{number}:last_invoice" for number in range(1200, 1204)]
NAMES = [
    INVOICE,
    CREDIT_NOTE,
    REFUND,
    IMPORT,
    *CAMPAIGNS,
    *QUEUES,
    *STEPS,
    *EVENTS,
    *WORKERS,
    *NAMESPACES,
    *KEYS,
]


def fill_company(engine, clock):
    """Add failed, retrying, waiting, running and pending tasks. Each is a second younger than the one before."""

    def started(name, number, params, **options):
        clock.advance(1)
        engine.spawn_task(name=name, params=params, queue=QUEUES[number % 2], **options)
        return claim(engine, worker_id=WORKERS[number % 2], timeout_secs=600)

    def finish(task, step):
        engine.checkpoint(
            task_id=task.task_id,
            step_name=step,
            fn=int,
            owner_run_id=task.run_id,
            claim_token=task.claim_token,
        )

    retry = RetryStrategy(kind="fixed", base_seconds=900, jitter_factor=0)
    for number in range(6):
        name, attempts = (INVOICE if number % 3 else CREDIT_NOTE), (1 if number < 4 else 12)
        task = started(name, number, {"client_id": 1200 + number}, max_attempts=attempts, retry=retry)
        finish(task, "fetch_invoice_from_shop_database")
        reason = {"type": "ConnectionError", "message": "Max retries exceeded"}
        engine.fail_run(run_id=task.run_id, reason=reason, claim_token=task.claim_token)
    for number, event in enumerate(EVENTS):
        task = started(REFUND, number, {"amount": 50 * (number + 1)})
        with suppress(WorkflowSuspended):
            engine.wait_for_event(
                run_id=task.run_id,
                task_id=task.task_id,
                step_name="wait_for_manager_approval",
                event_name=event,
                timeout_secs=3600,
                claim_token=task.claim_token,
            )
    for number, supplier in enumerate(["acme", "globex"]):
        task = started(IMPORT, number, {"supplier": supplier}, steps=STEPS)
        for step in STEPS[: 4 + number]:
            finish(task, step)
    for number in range(4):
        clock.advance(1)
        later = timedelta(minutes=30 * (number // 2))
        engine.spawn_task(
            name=CAMPAIGNS[number % 2], params={"to": number}, queue=QUEUES[number % 2], available_after=later
        )
    for namespace in NAMESPACES:
        for number, key in enumerate(KEYS):
            clock.advance(1)
            engine.set_state(namespace=namespace, key=key, value=number)
