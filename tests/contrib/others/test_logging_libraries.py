"""Logging belongs to the application. Each program runs in a new process, since pytest adds handlers of its own."""

import subprocess
import sys
from contextlib import closing
from textwrap import dedent

import pytest

from dura import DurableEngine
from support.processes.waiting import ask_to_stop, wait_until

pytestmark = pytest.mark.slow

START = """
import io, logging, logging.config
from dura import AsyncContext, Context, Dura
from dura.testing import Sandbox

app = Dura("shop.db")

class Masking(logging.Formatter):
    def format(self, record):
        return super().format(record).replace("card 4242", "card ****")

def masked():
    handler = logging.StreamHandler()
    handler.setFormatter(Masking())
    logging.getLogger("cards").addHandler(handler)

@app.task(attempts=1)
def pay() -> None:
    logging.getLogger("cards").warning("card %d", 4242)
    logging.getLogger("plain").warning("sold out")
    raise ConnectionError("the bank is down")
"""

DICT_CONFIG = """
logging.config.dictConfig(
    {"version": 1, "handlers": {"h": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["h"]}}
)
"""

FILE_CONFIG = '''
logging.config.fileConfig(io.StringIO("""
[loggers]
keys = root
[handlers]
keys = h
[formatters]
keys =
[logger_root]
handlers = h
[handler_h]
class = StreamHandler
"""))
'''


def run(folder, text):
    (folder / "shop.py").write_text(START + dedent(text))
    done = subprocess.run(
        [sys.executable, "shop.py"], cwd=folder, capture_output=True, text=True, check=False, timeout=300
    )
    assert done.returncode == 0, done.stderr
    return done


def log_of_command(folder, text, *flags):
    (folder / "shop.py").write_text(START + text)
    command = [sys.executable, "-m", "dura", "worker", "shop", *flags]
    with closing(DurableEngine(folder / "shop.db")) as engine:
        task_id = engine.spawn_task(name="pay", params={}).task_id
        with subprocess.Popen(command, cwd=folder, stderr=subprocess.PIPE, text=True) as pool:
            try:
                wait_until(lambda: engine.get_task(task_id).state == "failed")
            finally:
                ask_to_stop(pool.pid)
            return pool.communicate(timeout=60)[1]


def test_application_logs_the_same_with_and_without_workers(tmp_path):
    program = """
    import contextlib, flask, http.client, werkzeug.serving
    masked()
    ping = app.task(name="ping")(lambda: None)
    with {}:
        {}
        logging.getLogger("cards").warning("card 4242")
        logging.getLogger("plain").warning("sold out")
        web = flask.Flask("web")
        web.add_url_rule("/", "home", lambda: web.logger.warning("visited") or "")
        server = werkzeug.serving.make_server("127.0.0.1", 0, web)
        browser = http.client.HTTPConnection("127.0.0.1", server.port)
        browser.request("GET", "/")
        server.handle_request()
        logging.basicConfig(level=logging.ERROR, format="late: %(message)s")
        logging.error("configured")
    """
    alone, *others = (
        [line.rpartition("] ")[2] for line in run(tmp_path, program.format(*each)).stderr.splitlines()]
        for each in (
            ("contextlib.nullcontext()", ""),
            ("app.workers(1)", "ping.spawn().result(60)"),
            ("Sandbox()", ""),
        )
    )
    assert alone == [
        "card ****",
        "sold out",
        "WARNING in shop: visited",
        '"GET / HTTP/1.1" 200 -',
        "late: configured",
    ]
    # On a slow machine, dura may add warnings of its own.
    assert [[line for line in lines if line in alone or "card" in line] for lines in others] == [alone, alone]


@pytest.mark.parametrize("sentry_first", [True, False])
def test_replays_show_each_request_and_send_each_error_to_sentry_once(tmp_path, sentry_first):
    done = run(
        tmp_path,
        f"""
        import httpx, sentry_sdk
        from sentry_sdk.integrations.logging import LoggingIntegration

        logging.basicConfig(level=logging.INFO)
        log, errors = logging.getLogger("email"), ["old"]  # A library has that name too.
        bank = httpx.MockTransport(lambda request: print("sent") or httpx.Response(200))

        class Outbox(sentry_sdk.Transport):
            def capture_envelope(self, envelope):
                print(envelope.get_event()["logentry"]["message"])

        def start_sentry():
            sentry_sdk.init(transport=Outbox(), default_integrations=False, integrations=[LoggingIntegration(None, logging.ERROR)], release="1")

        def report():
            log.info("own note")
            for error in errors:
                log.error(error)

        @app.task
        def ordinary(ctx: Context) -> None:
            httpx.Client(transport=bank).post("http://bank.invalid/charge")
            report()
            ctx.sleep("a", "1h")
            ctx.sleep("b", "1h")

        @app.task
        async def awaiting(ctx: AsyncContext) -> None:
            await httpx.AsyncClient(transport=bank).post("http://bank.invalid/charge")
            report()
            await ctx.sleep("a", "1h")
            await ctx.sleep("b", "1h")

        if {sentry_first}:
            start_sentry()
        with Sandbox() as sandbox:
            start_sentry()
            ordinary.spawn(), awaiting.spawn()
            sandbox.drain()
            errors.append("new")
            sandbox.advance(hours=2)
        """,
    )
    assert [done.stdout.split().count(word) for word in ("sent", "old", "new")] == [6, 2, 2]
    assert [done.stderr.count(text) for text in ("HTTP Request: POST", "own note")] == [6, 2]


@pytest.mark.parametrize(
    ("set_up", "is_logged"),
    [
        pytest.param(FILE_CONFIG, True, id="fileConfig"),
        pytest.param(DICT_CONFIG + "logging.getLogger('dura').setLevel('CRITICAL')", False, id="level"),
        pytest.param("logging.getLogger('dura.app').disabled = True", False, id="disabled by name"),
    ],
)
def test_failed_task_is_logged_unless_the_application_silences_dura(tmp_path, set_up, is_logged):
    done = run(tmp_path, f"with Sandbox() as sandbox:\n exec({set_up!r})\n pay.spawn()\n sandbox.drain()")
    assert "sold out" in done.stderr
    assert ("the bank is down" in done.stderr) == is_logged


@pytest.mark.parametrize("flags", [(), ("--supervise",)])
def test_command_logs_a_failed_task_after_dict_config(tmp_path, flags):
    assert "the bank is down" in log_of_command(tmp_path, DICT_CONFIG, *flags)


@pytest.mark.parametrize("flags", [(), ("--supervise",)])
def test_command_respects_the_handlers_and_levels_of_the_application(tmp_path, flags):
    log = log_of_command(tmp_path, "masked()\nlogging.getLogger('dura').setLevel('INFO')", *flags)
    assert [log.count(text) for text in ("card ****", "card 4242", "WARNING sold out")] == [1, 0, 1]
    assert "the bank is down" in log
    assert "started" in log


@pytest.mark.parametrize("flags", [(), ("--supervise",)])
def test_command_prints_and_masks_the_lines_below_the_level_of_a_handler(tmp_path, flags):
    set_up = """
    masked()
    logging.getLogger("plain").addHandler(logging.FileHandler("errors.log"))
    for name in ("cards", "plain"):
        logging.getLogger(name).handlers[0].setLevel("ERROR")
    """
    log = log_of_command(tmp_path, dedent(set_up), *flags)
    assert [log.count(text) for text in ("card ****", "card 4242", "WARNING sold out")] == [1, 0, 1]
