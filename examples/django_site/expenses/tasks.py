from django.conf import settings

from dura import Context
from expenses.models import Expense

try:
    from django.tasks import task
except ImportError:  # Django 5.2
    from django_tasks import task


@task
def reimburse(ctx: Context, expense_id: int) -> str:
    details = ctx.step("submit", set_status, expense_id, "submitted")
    if not ctx.ask("approval", "Pay this expense?", details=details, to="finance"):
        ctx.step("reject", set_status, expense_id, "rejected")
        return "rejected"
    ctx.step("approve", set_status, expense_id, "approved")
    ctx.step("pay", pay, expense_id, details)
    ctx.step("close", set_status, expense_id, "paid")
    return "paid"


def set_status(expense_id: int, status: str) -> dict:
    print(f"expense {expense_id} is {status}", flush=True)
    expenses = Expense.objects.filter(pk=expense_id)
    expenses.update(status=status)
    return expenses.values("who", "amount").get()


def pay(expense_id: int, details: dict) -> None:
    """Stands for a bank. A step that a crash interrupts runs again, so paying twice must do no harm."""
    (settings.BASE_DIR / f"payment-{expense_id}.txt").write_text(
        f"{details['amount']} EUR to {details['who']}\n"
    )
