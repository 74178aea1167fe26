from pathlib import Path

BASE_DIR = Path(__file__).resolve().parent
SECRET_KEY = "only for this example"
DEBUG = True
ROOT_URLCONF = "expenses.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

INSTALLED_APPS = ["dura.contrib.django", "expenses"]
TASKS = {
    "default": {
        "BACKEND": "dura.contrib.django.DuraBackend",
    }
}
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": BASE_DIR / "site.db",
        "OPTIONS": {
            "transaction_mode": "IMMEDIATE",
            "timeout": 30,
        },
    }
}
