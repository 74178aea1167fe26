"""A site for expenses. A request stores one and enqueues its task in the same transaction; the task waits for an approval.

Usage, in this folder:

    python manage.py migrate
    python manage.py runserver
    python manage.py dura worker

    curl -b user=ada -d amount=120 localhost:8000/expenses/
    curl -b user=ada localhost:8000/expenses/1/
    curl -b user=fay -d approved=yes localhost:8000/expenses/1/

Kill the worker at any time, and start it again. The site has no real login, so do not publish it.
"""

import os
import sys

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
    execute_from_command_line(sys.argv)
