from django.db import models


class Expense(models.Model):
    who = models.CharField(max_length=50)
    amount = models.PositiveIntegerField()
    status = models.CharField(max_length=20, default="new")
    task_id = models.CharField(max_length=64)
