"""Consumers with valid JWTs and default settings, while their broker restarts and has no signing keys yet."""

import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from rivven.identity.oidc.jwks import WAITING_PER_HOST_MAX
from rivven_client import TLS, sync
from rivven_client.admin.security import Rule
from tests.conformance.bearer import broker_for
from tests.conformance.client import Client
from tests.conformance.process import LogTail
from tests.shipped.issuer import LIFETIME_S, ScriptedIssuer, unavailable
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

TOPIC = "orders"
GROUPS = [f"{TOPIC}-{number}" for number in range(WAITING_PER_HOST_MAX + 2)]
"""One consumer for each. Not all of them may wait for the keys."""

SLOW_ANSWER_S = 4
"""The SDK asks again after a refused login, so quick keys would hide a refusal."""

PACKAGE = "org.apache.kafka.common.security.oauthbearer"


@pytest.fixture
def issuer(pki):
    with ScriptedIssuer(pki) as issuer:
        yield issuer


@pytest.fixture
def broker(issuer, tmp_path):
    with broker_for(tmp_path / "broker", issuer.settings()).unharmed() as broker:
        with admin_of(broker) as admin:
            admin.create_topic(TOPIC, partitions=1)
            for kind in ("topic", "group"):
                admin.add_rules(Rule("User:alice", "*", kind, TOPIC, "prefixed", "all", "allow"))
        yield broker


def produce(broker, value):
    with Client(broker.connection()) as kafka:
        kafka.produced(TOPIC, value.encode())


def restart_without_keys(broker, issuer, provider):
    """The provider answers again once the broker has turned a login away for want of its keys."""
    answers = threading.Event()

    def slowly(_request):
        issuer.script = None  # If this answer comes too late for the broker, the next one does not.
        answers.wait()
        time.sleep(SLOW_ANSWER_S)
        return False

    def not_at_first(request):
        return not answers.is_set() and unavailable(request)

    if provider == "slow":
        issuer.script, reason = slowly, "too many logins wait for keys"
    else:
        issuer.script, reason = not_at_first, f"is unknown, and the keys of {issuer.url} cannot be fetched"
    log = LogTail(broker)
    try:
        broker.restart()
        broker.until(lambda: log.lines(reason))
    finally:
        answers.set()


@contextmanager
def java_consumers(java, broker, token, directory):
    """Yields a function that returns what they have printed: "GROUP VALUE", or "GROUP failed ERROR"."""
    connection, token_file, output = broker.connection(), directory / "token", directory / "output"
    token_file.write_text(token)
    settings = {
        "bootstrap.servers": connection.bootstrap,
        "security.protocol": "SASL_SSL",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": connection.ca,
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.jaas.config": f"{PACKAGE}.OAuthBearerLoginModule required;",
        "sasl.login.callback.handler.class": f"{PACKAGE}.OAuthBearerLoginCallbackHandler",
        "sasl.oauthbearer.token.endpoint.url": token_file.as_uri(),
        "auto.offset.reset": "earliest",
    }
    properties = directory / "client.properties"
    properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    program, *arguments = java.following()
    allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={token_file.as_uri()}"
    command = [program, allowed, *arguments, properties, TOPIC]
    with (
        output.open("w") as file,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file, text=True) as process,
    ):
        try:
            for number, group in enumerate(GROUPS):
                print("start", ("classic", "consumer")[number % 2], group, file=process.stdin, flush=True)
            yield output.read_text
        finally:
            process.kill()


@pytest.mark.parametrize("provider", ["slow", "down"])
@pytest.mark.nightly_variants
def test_java_consumers_with_jwts_read_on_after_a_restart(java, broker, issuer, tmp_path, provider):
    with java_consumers(java, broker, issuer.token(), tmp_path) as printed:

        def have_all_read(value):
            assert "failed" not in printed(), printed()
            return all(f"{group} {value}\n" in printed() for group in GROUPS)

        produce(broker, "before")
        until(lambda: have_all_read("before"), 120, printed)
        restart_without_keys(broker, issuer, provider)
        produce(broker, "after")
        until(lambda: have_all_read("after"), 120, printed)


@pytest.mark.parametrize("provider", ["slow", "down"])
@pytest.mark.nightly_variants
def test_sdk_consumers_with_jwts_read_on_after_a_restart(broker, issuer, provider):
    connection, reading = broker.connection(), set()

    def jwt():
        return issuer.token(), time.time() + LIFETIME_S

    def consume(group):
        place = {"servers": connection.bootstrap, "tls": TLS(ca=connection.ca)}
        with sync.Consumer(TOPIC, group=group, oidc=jwt, **place) as consumer:
            for record in consumer:
                reading.add(group)
                if record.value == b"after":
                    return group
        return None

    produce(broker, "before")
    with ThreadPoolExecutor(len(GROUPS)) as threads:
        ended = threads.map(consume, GROUPS)
        try:
            until(lambda: len(reading) == len(GROUPS), 120)
            restart_without_keys(broker, issuer, provider)
        finally:
            produce(broker, "after")
        assert list(ended) == GROUPS
