"""The ways of running the workers of `shop.py`. To test another way, add it to `WAYS`."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Way:
    command: str = ""
    """Python's arguments for the workers. Without any, they run in the process that spawns the cases."""
    wrapper: str = ""
    """A command that is put before the workers' Python. It may be a script of the virtual environment."""
    env: dict[str, str] = field(default_factory=dict)
    """More environment variables for the command."""
    lacks: str = ""
    """Keys of `DOCUMENTED`, separated by spaces."""
    survives: str = ""
    """Keys of `shop.DISRUPTIONS`, separated by spaces."""
    is_main: bool = False
    """Whether it is also tested on PostgreSQL."""


DOCUMENTED = {
    "async": ("docs/howto/engine.md", "It runs no async tasks"),
    "schedules": ("docs/howto/engine.md", "It runs no async tasks and no schedules"),
    "logs": ("docs/howto/engine.md", "`run_workers` stores no log lines"),
    "queue_limits": ("src/dura/workers/pool.py", "It does not put an application's queue limits"),
    "threads": ("src/dura/testing/sandbox.py", "Tasks that are not async run on the test's thread."),
}
"""What a way may lack, with the file and the words in which the manual says so."""

ONLY_IN_APP_POOLS = "async schedules logs queue_limits"
WORKER = "-m dura worker shop:app"
DJANGO = {"DJANGO_SETTINGS_MODULE": "settings"}
ELSEWHERE = {"DEFAULT_STORE": "stray.db"}
NO_EXPORT = {f"OTEL_{signal}_EXPORTER": "none" for signal in ("TRACES", "METRICS", "LOGS")}

WAYS = {
    "app.workers": Way(is_main=True),
    "app.aworkers": Way(),
    "sandbox": Way(lacks="threads"),
    "app.run": Way("shop.py run 1"),
    "app.run, processes": Way("shop.py run 2", survives="kill"),
    "worker": Way(WORKER, is_main=True),
    "worker --reload": Way(f"{WORKER} --reload", survives="edit"),
    "worker --supervise": Way(f"{WORKER} --supervise", survives="kill"),
    "worker --processes": Way(f"{WORKER} --processes 2", survives="kill", is_main=True),
    "worker --max-memory": Way(f"{WORKER} --max-memory 200M", survives="leak"),
    "opentelemetry-instrument": Way(
        f"{WORKER} --supervise", wrapper="opentelemetry-instrument", survives="kill", env=NO_EXPORT
    ),
    "factory, processes": Way("-m dura worker factory:app --processes 2", survives="kill", env=ELSEWHERE),
    "store by flag": Way("shop.py run 1 {store}", env=ELSEWHERE),
    "store by flag, processes": Way("shop.py run 2 {store}", survives="kill", env=ELSEWHERE),
    "run_workers": Way("shop.py run_workers 1", lacks=ONLY_IN_APP_POOLS),
    "run_workers, processes": Way("shop.py run_workers 2", survives="kill", lacks=ONLY_IN_APP_POOLS),
    "django": Way("manage.py dura worker", is_main=True, env=DJANGO),
    "django --processes": Way(
        "manage.py dura worker --processes 2", survives="kill", is_main=True, env=DJANGO
    ),
}

FILES = {
    "ledger": "",
    "edition.py": "NUMBER = 1",
    "factory.py": """
from dura import DurableEngine
from shop import STORE, app
app.use(DurableEngine(STORE))
""",
    "manage.py": """
from django.core.management import execute_from_command_line
if __name__ == "__main__":
    execute_from_command_line()
""",
    "office/tasks.py": "import shop",
    "settings.py": """
import os
INSTALLED_APPS = ["dura.contrib.django", "office"]
TASKS = {"default": {"BACKEND": "dura.contrib.django.DuraBackend", "OPTIONS": {"attempts": 1}}}
if (store := os.environ["STORE"]).startswith("postgresql:"):
    from psycopg.conninfo import conninfo_to_dict
    options = conninfo_to_dict(store)
    DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}}
else:
    options = {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA wal_autocheckpoint=0", "timeout": 60}
    DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": store, "OPTIONS": options}}
""",
}
"""The files beside `shop.py`."""
