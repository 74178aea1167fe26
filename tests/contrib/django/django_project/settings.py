SECRET_KEY = "test"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["dura.contrib.django", "shop"]
TASKS = {
    "default": {"BACKEND": "dura.contrib.django.DuraBackend", "QUEUES": ["default", "mail"]},
    "apart": {
        "BACKEND": "dura.contrib.django.DuraBackend",
        "OPTIONS": {"path": "own.db", "retention": "30d", "failure_retention": "90d"},
    },
}
