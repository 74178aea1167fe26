"""The ways in which libraries tell their users to log errors and tell them apart give the same answers in a replay."""

import json
import logging
import socket
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
import httpx
import openai
import psycopg
import pytest
import requests
import sentry_sdk
import sqlalchemy
import stripe
from botocore.config import Config
from botocore.exceptions import ClientError

from app.stored import stored
from dura import Context, Step, StepFailed
from dura.app.replay.stored_exceptions import stored_form

log = logging.getLogger("shop")

PRIVATE = "private-word"
CARD = {
    "type": "card_error", "code": "card_declined", "decline_code": "lost_card", "param": "number", "message": "Declined.",
    "payment_method": {"billing_details": {"name": PRIVATE, "postal_code": PRIVATE}},
}  # fmt: skip
REPLIES = {
    "/orders": (410, {"code": "gone", "errors": [{"reason": "expired", "value": PRIVATE}], "email": PRIVATE}),
    "/v1/payment_intents": (402, {"error": CARD}),
    "/models": (429, {"error": {"message": "No quota.", "type": "insufficient_quota", "code": "quota"}}),
    "/": (400, {"__type": "com.amazonaws#ResourceNotFoundException", "message": "No table."}),
}


class Service(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, reply = REPLIES[self.path]
        body = json.dumps(reply).encode()
        self.send_response(status)
        for name in ("Request-Id", "X-Request-Id", "X-Amzn-RequestId"):
            self.send_header(name, "req_1")
        self.send_header("Set-Cookie", f"session={PRIVATE}")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET  # noqa: N815

    def log_message(self, *_):
        pass


class Nowhere(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        pass


@pytest.fixture(scope="module")
def url():
    with ThreadingHTTPServer(("127.0.0.1", 0), Service) as service:
        thread = threading.Thread(target=service.serve_forever, args=(0.01,))
        thread.start()
        yield f"http://127.0.0.1:{service.server_port}"
        service.shutdown()
        thread.join()


@pytest.fixture
def refusing_port():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound.getsockname()[1]


@pytest.fixture(autouse=True)
def only_loopback(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@pytest.fixture
def answers(sandbox, app):
    """Returns what `handle` makes of the error of `call`, which must be the same in the first run and in a replay."""

    def run(call, handle):
        seen, forms = [], []
        sentry = sentry_sdk.Client("http://key@127.0.0.1/1", transport=Nowhere, default_integrations=False)

        @app.task(attempts=1)
        def job(ctx: Context) -> None:
            try:
                ctx.step(Step("call", attempts=1), call)
            except StepFailed as failure:
                error = failure.__cause__
                forms.append(json.dumps(stored_form(error, str)))
                log.exception("failed: %s %r %s", error, error, vars(error))
                sentry.capture_event(*sentry_sdk.utils.event_from_exception(failure, sentry.options))
                seen.append([str(error), type(error).__name__, handle(error)])
            ctx.sleep("rest", 60)

        task = job.spawn()
        sandbox.advance(seconds=61)
        assert stored(app, "SELECT unfit FROM runs WHERE unfit IS NOT NULL") == []
        task.result()
        first, replayed = seen
        assert replayed == first
        assert PRIVATE not in forms[0]
        return first[-1]

    return run


def test_httpx(answers, url):
    def handle(exc):
        response = exc.response
        log.error("%s %s %s", response.text[:200], response.headers, exc.request)
        return (
            isinstance(exc, httpx.HTTPStatusError) and not isinstance(exc, httpx.RequestError),
            f"Error response {response.status_code} while requesting {exc.request.method} {exc.request.url}",
            (response.is_client_error, response.reason_phrase, response.status_code == httpx.codes.GONE),
            (response.json()["errors"][0]["reason"], response.json().get("retry")),
        )

    assert answers(
        lambda: httpx.post(f"{url}/orders", json={"code": PRIVATE}).raise_for_status(), handle
    ) == (
        True,
        f"Error response 410 while requesting POST {url}/orders",
        (True, "Gone", True),
        ("expired", None),
    )


def test_httpx_without_a_response(answers, refusing_port):
    def handle(exc):
        log.error(f"An error occurred while requesting {exc.request.url!r}.")  # noqa: G004
        return isinstance(exc, httpx.TimeoutException), isinstance(exc, httpx.ConnectError)

    assert answers(lambda: httpx.get(f"http://127.0.0.1:{refusing_port}/"), handle) == (False, True)


def test_requests(answers, url):
    def handle(error):
        response = error.response
        log.error("%s %s", response.text, response.content.decode())
        assert isinstance(error, requests.HTTPError)
        assert response is not None
        return bool(response), response.ok, response.reason, response.url, response.json()["code"]

    found = answers(lambda: requests.get(f"{url}/orders", timeout=60).raise_for_status(), handle)
    assert found == (False, False, "Gone", f"{url}/orders", "gone")


def test_requests_without_a_response(answers, refusing_port):
    assert answers(
        lambda: requests.get(f"http://127.0.0.1:{refusing_port}/", timeout=60),
        lambda error: (isinstance(error, requests.ConnectionError), error.response),
    ) == (True, None)


def test_boto3(answers, url):
    session = boto3.Session("key", "secret", region_name="eu-west-1")
    tables, secrets = (
        session.client(name, endpoint_url=url, config=Config(retries={"max_attempts": 0}))
        for name in ("dynamodb", "secretsmanager")
    )

    def handle(error):
        log.warning("refused: %s", error.response)
        metadata = error.response["ResponseMetadata"]
        return (
            isinstance(error, ClientError),
            isinstance(error, secrets.exceptions.ResourceNotFoundException),
            isinstance(error, tables.exceptions.ResourceNotFoundException),
            error.response.get("Error", {}).get("Code"),
            f"{error.response['Error']['Message']} {metadata['RequestId']} {metadata['HTTPStatusCode']}",
        )

    found = answers(lambda: tables.describe_table(TableName="orders"), handle)
    assert found == (True, False, True, "ResourceNotFoundException", "No table. req_1 400")


def test_stripe(answers, url):
    client = stripe.StripeClient("sk_test_1", base_addresses={"api": url}, max_network_retries=0)

    def handle(e):
        log.error("%s %s", e.json_body, e.error)
        assert isinstance(e, stripe.CardError)
        return (
            e.http_status,
            e.code,
            e.param,
            e.user_message,
            e.request_id,
            e.error.type,
            e.error.decline_code,
        )

    found = answers(lambda: client.v1.payment_intents.create({"amount": 1, "currency": "eur"}), handle)
    assert found == (402, "card_declined", "number", "Declined.", "req_1", "card_error", "lost_card")


def test_openai(answers, url):
    def call():
        with openai.OpenAI(api_key=PRIVATE, base_url=url, max_retries=0) as client:
            client.models.list()

    def handle(e):
        assert isinstance(e, openai.RateLimitError)
        assert not isinstance(e, openai.APIConnectionError)
        return e.status_code, e.code, e.request_id, e.body["message"], str(e.response)

    assert answers(call, handle) == (429, "quota", "req_1", "No quota.", "<Response [429 Too Many Requests]>")


def test_sqlalchemy(answers):
    def call():
        with sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool).begin() as connection:
            connection.exec_driver_sql("CREATE TABLE users (name UNIQUE)")
            connection.exec_driver_sql("INSERT INTO users VALUES (?), (?)", ("a", "a"))

    def handle(e):
        log.error("%s with %s", e.statement, e.params)
        assert isinstance(e, sqlalchemy.exc.IntegrityError)
        return e.connection_invalidated, e.orig.sqlite_errorname, "users.name" in str(e.orig)

    assert answers(call, handle) == (False, "SQLITE_CONSTRAINT_UNIQUE", True)


def test_psycopg(answers, server):
    if server is None:
        pytest.skip("needs --postgres")

    def call():
        with psycopg.connect(server.url) as connection:
            connection.execute("CREATE TEMPORARY TABLE users (name text CONSTRAINT one_name UNIQUE)")
            connection.execute("INSERT INTO users VALUES ('a'), ('a')")

    def handle(e):
        assert isinstance(e, psycopg.errors.UniqueViolation)
        log.error("%s: %s", e.diag.severity, e.diag.message_primary)
        return e.sqlstate, e.diag.sqlstate, e.diag.constraint_name, e.diag.column_name, e.diag.message_detail

    assert answers(call, handle) == ("23505", "23505", "one_name", None, "Key (name)=(a) already exists.")


def test_psycopg_without_a_connection(answers, refusing_port):
    assert answers(
        lambda: psycopg.connect(host="127.0.0.1", port=refusing_port, user="shop", password=PRIVATE),
        lambda e: (isinstance(e, psycopg.OperationalError), e.sqlstate, e.diag.sqlstate),
    ) == (True, None, None)


@pytest.mark.parametrize("text", [True, False])
def test_subprocess(answers, text):
    command = [sys.executable, "-S", "-c", "raise SystemExit('warning ' * 99 + 'bad codec')"]

    def handle(e):
        return type(e), e.returncode, e.cmd, bool(e.stdout), "bad codec" in f"failed: {e.stderr}"

    found = answers(lambda: subprocess.run(command, check=True, capture_output=True, text=text), handle)
    assert found == (subprocess.CalledProcessError, 1, command, False, True)
