"""What a client logs in with, and its connections to Kafka's protocol, the Admin API and the console."""

from __future__ import annotations

import http.client
import json
import re
import ssl
from base64 import b64encode
from dataclasses import dataclass
from urllib.parse import urlsplit

from rivven.protocol.api import ApiKey
from rivven.protocol.messages import SaslHandshakeRequest
from tests.conformance.client import Client
from tests.conformance.web import SECONDS_MAX, Answer
from tests.conformance.wire import Closed, Refused
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientFiles
from tests.shipped.connection import Account

SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")
TENANT = "acme"
NAMESPACE = f"{TENANT}/prod"


@dataclass(frozen=True)
class Secret:
    """`mechanisms` are the ways to show it to a listener. `SSL` stands for the listener without SASL."""

    mechanisms: tuple[str, ...]
    account: Account | None = None
    bearer: str = ""
    certificate: ClientFiles | None = None
    delegated: bool = False
    """A delegation token opens only Kafka's protocol."""
    selects_namespace: bool = False
    """A JWT of a tenant's provider does not say where it belongs."""

    def can_send(self, key):
        """Whether it can log in where this API or route is served."""
        if " /console/" in key:
            return bool(self.headers) and not self.delegated
        if " /registry" in key and self.selects_namespace:
            return False
        return " /" not in key or not self.delegated

    @property
    def headers(self):
        if self.bearer:
            return {"Authorization": f"Bearer {self.bearer}"}
        if self.account:
            pair = f"{self.account.user}:{self.account.password}"
            return {"Authorization": f"Basic {b64encode(pair.encode()).decode()}"}
        return {}


class Session:
    """The connections of one secret. Each is kept until the broker ends it."""

    def __init__(self, broker: ShippedBroker, secret: Secret) -> None:
        self.secret = secret
        self.kafka: Client | None = None
        self.refusal: int | None = None
        """The error code of the last refused login to a listener."""
        self._broker = broker
        self._context = broker.connection().with_certificate(secret.certificate).ssl_context()
        self._context.set_ecdh_curve("prime256v1")  # It takes a third of the default's processor time.
        port = urlsplit(broker.admin_url()).port
        self._http = http.client.HTTPSConnection(
            "localhost", port, context=self._context, timeout=SECONDS_MAX
        )
        self._cookie: dict[str, str] = {}

    def close(self):
        self._disconnect()
        self._http.close()

    def _disconnect(self):
        if self.kafka:
            self.kafka.close()
        self.kafka = None

    def connect(self, mechanism):
        """Opens a new Kafka connection, and returns whether the broker serves it."""
        self._disconnect()
        listener = self._broker.connection("ssl" if mechanism == "SSL" else "sasl_ssl")
        try:
            self.kafka = Client(listener, login=False, context=self._context)
            if mechanism == "OAUTHBEARER":
                self._show_bearer()
            elif mechanism != "SSL":
                self.kafka.login(self.secret.account, mechanism, token_auth=self.secret.delegated)
        except Refused as refused:
            self.refusal = refused.code
            self._disconnect()
        return self.is_connected()

    def _show_bearer(self):
        self.kafka.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="OAUTHBEARER"))
        extension = f"namespace={NAMESPACE}\x01" if self.secret.selects_namespace else ""
        if self.kafka.token(f"n,,\x01auth=Bearer {self.secret.bearer}\x01{extension}\x01".encode()):
            self.kafka.token(b"\x01")  # The broker refuses once its error is acknowledged.

    def is_connected(self):
        try:
            return bool(self.kafka and self.kafka.metadata().brokers)
        except Closed:
            self._disconnect()
            return False

    def ask(self, method, path, body=None, headers=None) -> Answer:
        if path.startswith("/console/"):
            return self._ask_console(method, path, body)
        if self.secret.selects_namespace and "/v1/tenants/" not in path:
            path = re.sub("/(v1|rest)/", rf"/\1/tenants/{TENANT}/namespaces/prod/", path, count=1)
        return self.send(method, path, body, self.secret.headers | (headers or {}))

    def must(self, method, path, body=None):
        answer = self.ask(method, path, body)
        assert answer.status < 300, f"{method} {path}: {answer.status} {answer.text}"
        return answer.json

    def is_in_console(self):
        """Whether an earlier login to the console still works."""
        return bool(self._cookie) and self.send("GET", "/console/api/me", None, self._cookie).status != 401

    def _ask_console(self, method, path, body):
        if not self.is_in_console():
            login = self.send("POST", "/console/session", None, self.secret.headers)
            assert login.status == 201, login.text
            cookie = login.headers["set-cookie"].partition(";")[0]
            self._cookie = {"Cookie": cookie, "X-CSRF-Token": login.json["csrf_token"]}
        return self.send(method, path, body, self._cookie)

    def send(self, method, path, body, headers):
        if method != "GET" and not isinstance(body, bytes):
            body = json.dumps(body or {})

        def exchange():
            self._http.request(method, path, body, {"Content-Type": "application/json", **headers})
            answer = self._http.getresponse()
            return Answer(answer.status, answer.headers, answer.read())

        try:
            return exchange()
        except ConnectionError, ssl.SSLEOFError:  # The broker closes idle connections.
            self._http.close()
            return exchange()
