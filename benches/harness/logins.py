"""Clients that only log in, each time on a new TLS connection and at the least cost to themselves."""

from __future__ import annotations

import functools
import multiprocessing
import secrets
import ssl
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from hashlib import sha256
from hmac import digest
from typing import NamedTuple

from rivven.protocol import messages as m
from rivven.protocol import scram
from rivven.protocol.api import ApiKey
from tests.conformance import bearer
from tests.conformance.client import Client
from tests.shipped.connection import Account, Connection

SCRAM = scram.ScramMechanism.SCRAM_SHA_256
CLIENTS = 4
"""So many processes log in at a time, so that the broker need not wait. Threads would wait for the GIL."""

Authenticate = Callable[[Client], None]

_salted_password = functools.cache(scram.salted_password)
"""RFC 5802 lets a client keep this. The broker never computes it, and it costs more than a whole login."""


def by_scram(account: Account, client: Client) -> None:
    _choose(client, SCRAM.value)
    first = scram.client_first(account.user, secrets.token_hex(12))
    challenge = scram.parse_server_first(client.token(first.message), first)
    salted = _salted_password(SCRAM, account.password, challenge.salt, challenge.iterations)
    key = digest(salted, b"Client Key", "sha256")
    final = f"c={b64encode(first.gs2_header.encode()).decode()},r={challenge.nonce}"
    signature = digest(sha256(key).digest(), f"{first.bare},{challenge.text},{final}".encode(), "sha256")
    proof = (int.from_bytes(key) ^ int.from_bytes(signature)).to_bytes(len(key))
    client.token(f"{final},p={b64encode(proof).decode()}".encode())


def by_token(token: str, client: Client) -> None:
    _choose(client, bearer.MECHANISM)
    if refusal := client.token(bearer.message(token)):
        raise RuntimeError(f"the token is refused: {refusal!r}")


def by_certificate(_client: Client) -> None:
    """The TLS handshake has done it."""


def _choose(client: Client, mechanism: str) -> None:
    if client.call(ApiKey.SASL_HANDSHAKE, 1, m.SaslHandshakeRequest(mechanism=mechanism)).error_code:
        raise RuntimeError(f"{mechanism} is not offered")


@functools.cache
def _context(connection: Connection) -> ssl.SSLContext:
    context = connection.ssl_context()
    context.set_ecdh_curve("prime256v1")  # Some systems prefer P-384, which costs far more.
    # The broker is our own, and checking its certificate would cost only the client.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


class Login(NamedTuple):
    """A login has the requests of Kafka's clients, up to the metadata of a topic that needs a right."""

    connection: Connection
    authenticate: Authenticate
    topic: str

    def once(self) -> None:
        with Client(self.connection, login=False, context=_context(self.connection)) as client:
            client.call(ApiKey.API_VERSIONS, 0, m.ApiVersionsRequest())
            self.authenticate(client)
            if code := client.describe_topic(self.topic).error_code:
                raise RuntimeError(f"{self.topic} is refused after the login, with error {code}")

    def until(self, end: float) -> tuple[int, float]:
        """Returns the number of logins, and the processor time that they took here."""
        count, began = 0, time.process_time()
        while not count or time.monotonic() < end:
            self.once()
            count += 1
        return count, time.process_time() - began


@contextmanager
def clients() -> Iterator[Callable[[Login, float], tuple[int, float]]]:
    """Yields a function that repeats a login for some seconds. It returns the sums of `Login.until`."""

    def run(login: Login, seconds: float) -> tuple[int, float]:
        counts, times = zip(*pool.map(login.until, [time.monotonic() + seconds] * CLIENTS), strict=True)
        return sum(counts), sum(times)

    with ProcessPoolExecutor(CLIENTS, multiprocessing.get_context("fork")) as pool:
        yield run
