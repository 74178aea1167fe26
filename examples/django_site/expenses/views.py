from django.db import transaction
from django.db.models import Sum
from django.forms import modelform_factory
from django.http import JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path

from dura import ActionRefused, AlreadyAnswered
from dura.contrib.django import get_app
from expenses.models import Expense
from expenses.tasks import reimburse

BUDGET = 1000
FINANCE = {"fay"}
ExpenseForm = modelform_factory(Expense, fields=["amount"])


def current_user(request) -> str:
    """Stands for a login, and believes whatever the cookie says. A real site uses `request.user`."""
    return request.COOKIES.get("user", "guest")


@transaction.atomic
def submit(request):
    form = ExpenseForm(request.POST, instance=Expense(who=current_user(request)))
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    expense = form.save()
    expense.task_id = reimburse.enqueue(expense.pk).id
    expense.save()
    if Expense.objects.aggregate(total=Sum("amount"))["total"] > BUDGET:
        transaction.set_rollback(True)  # Removes the expense and its task.
        return JsonResponse({"error": "over budget"}, status=409)
    return JsonResponse({"id": expense.pk}, status=201)


def review(request, pk):
    # The task's id comes from a row that the user may see, and never from the request.
    user, app = current_user(request), get_app()
    visible = Expense.objects.all() if user in FINANCE else Expense.objects.filter(who=user)
    expense = get_object_or_404(visible, pk=pk)
    if request.method == "POST":
        if user not in FINANCE:
            return JsonResponse({"error": "only finance may answer"}, status=403)
        try:
            app.answer(expense.task_id, request.POST.get("approved") == "yes", by=user)
        except (ActionRefused, AlreadyAnswered) as error:
            return JsonResponse({"error": str(error)}, status=409)
    questions = [each.question for each in app.engine.open_questions(expense.task_id)]
    task = reimburse.get_result(expense.task_id)
    return JsonResponse({"status": expense.status, "task": task.status, "questions": questions})


urlpatterns = [path("expenses/", submit), path("expenses/<int:pk>/", review)]
