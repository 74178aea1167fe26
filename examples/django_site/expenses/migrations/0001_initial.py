from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="Expense",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, verbose_name="ID")),
                ("who", models.CharField(max_length=50)),
                ("amount", models.PositiveIntegerField()),
                ("status", models.CharField(default="new", max_length=20)),
                ("task_id", models.CharField(max_length=64)),
            ],
        ),
    )
