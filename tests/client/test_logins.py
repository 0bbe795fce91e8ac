"""Every way in that the SDK offers, what it renews, the Admin API behind it, and traces in headers."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import closing, suppress
from datetime import timedelta
from pathlib import Path

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from rivven.testing.canary import leaks
from rivven_client import TLS, Admin, NotAllowed, Producer, ProfileError, ResilientClient, sync
from rivven_client.admin import security
from rivven_client.admin.security import Rule
from rivven_client.connection import Connection
from rivven_client.credentials import profile_for
from rivven_client.failures import ClientFailed
from tests.shipped.broker import ShippedBroker
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

MECHANISMS = ["SCRAM-SHA-256", "PLAIN", "OAUTHBEARER"]


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory, issuer: ScriptedIssuer) -> Iterator[ShippedBroker]:
    extra = {
        "listeners": [
            {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl", "sasl": MECHANISMS}
        ],
        "auth": {"oidc": {"issuers": [issuer.settings()]}},
    }
    with ShippedBroker(tmp_path_factory.mktemp("logins"), extra=extra) as running:
        yield running


@pytest.fixture
def place(broker: ShippedBroker) -> dict[str, object]:
    own = broker.connection()
    return {"servers": own.bootstrap, "tls": TLS(ca=own.ca), "admin_url": broker.admin_url()}


@pytest.fixture
def login(broker: ShippedBroker, place: dict[str, object]) -> dict[str, object]:
    account = broker.connection().account
    assert account is not None
    return {**place, "auth": (account.user, account.password)}


def test_hashing_a_new_password_does_not_use_up_the_timeout(login, monkeypatch) -> None:
    monkeypatch.setattr(security, "SLOWEST_ROUNDS_PER_S", 1000)  # However slow this machine is.
    with closing(Connection(profile_for(login), 60)) as connection:
        security.put_user(connection, "slow", "first", security.MECHANISMS)
        connection.timeout_s = 0.01
        security.put_user(connection, "slow", "second", security.MECHANISMS, 200_000)
        connection.timeout_s = 60
        [user] = [each for each in security.list_users(connection) if each.user == "slow"]
    assert dict(user.mechanisms) == dict.fromkeys(security.MECHANISMS, 200_000)


def test_library_waits_as_long_as_the_client_for_a_password_and_the_error_names_that_time(login) -> None:
    with closing(Connection(profile_for(login), 60)) as connection:
        admin, asked = connection.admin(), []
        alter = admin.alter_user_scram_credentials
        admin.alter_user_scram_credentials = lambda *given, **options: (
            asked.append(options) or alter(*given, **options)
        )
        security.put_user(connection, "waited", "first", security.MECHANISMS, 10_000)
        assert asked == [{"request_timeout": 62}]
        connection.timeout_s = 0.1
        with pytest.raises(ClientFailed, match=r"did not answer in 0\.3 s"):
            connection.result(Future(), extra_s=0.2)


@pytest.mark.parametrize("timeout_s", [3600, math.inf])
def test_timeout_may_be_longer_than_the_library_takes(login, timeout_s) -> None:
    name = f"patient-{timeout_s}"
    with sync.Admin(**login, timeout_s=timeout_s) as admin:
        admin.put_user(name, "password-of-a-test")
        admin.create_topic(name)
        admin.delete_topic(name)


async def test_sdk_admin_manages_roles_and_tokens_through_the_admin_api(login, place) -> None:
    async with Admin(**login) as admin:
        await admin.create_topic("orders")
        await admin.put_user("ann", "pw")
        await admin.create_role("shipping", {"topic:orders": ["produce"]}, "sends")
        await admin.grant("shipping", "user:ann")
        explained = await admin.explain("User:ann", "produce", "topic:orders")
        assert explained["allowed"]
        await admin.revoke("shipping", "user:ann")
        assert not (await admin.explain("User:ann", "produce", "topic:orders"))["allowed"]
        await admin.set_quota({"user": "ann"}, producer_byte_rate=1000)
        assert any("producer_byte_rate" in quota["values"] for quota in await admin.quotas())
        await admin.set_quota({"user": "ann"}, producer_byte_rate=None)
        assert not await admin.quotas()
        assert {"admin", "shipping"} <= {role["name"] for role in await admin.roles()}
        await admin.delete_role("shipping")
        assert await admin.policies() == []
        assert any("role_change" in item.values() for item in await admin.audit())
        made = await admin.create_token("ci", lives=timedelta(hours=1))
        async with Producer(token=made["token"], **place) as producer:
            assert (await producer.send("orders", b"by token")).offset == 0
        newer = await admin.rotate_token(made["info"]["id"])
        await admin.revoke_token(newer["info"]["id"])
        assert [token["state"] for token in await admin.tokens()] == ["revoked"]
        with pytest.raises(NotAllowed):
            async with Producer(token=newer["token"], **place) as producer:
                await producer.send("orders", b"x")


def test_sdk_renews_jwts_before_they_expire(login, place, issuer) -> None:
    given = []

    def jwt() -> tuple[str, float]:
        given.append(time.time())
        ends = time.time() + 4
        return issuer.token("bob", exp=int(ends)), ends

    with sync.Admin(**login) as admin:
        admin.create_topic("jwt")
        admin.add_rules(Rule("User:bob", "*", "topic", "jwt", "literal", "all", "allow"))
    with sync.Producer(oidc=jwt, **place) as producer:
        ends = time.monotonic() + 8
        while time.monotonic() < ends:
            producer.send("jwt", b"x")
            time.sleep(0.05)
    assert len(given) >= 3


@pytest.mark.nightly
def test_a_worker_renews_its_jwt_during_a_job(login, place, issuer) -> None:
    seen = []

    def jwt() -> tuple[str, float]:
        # librdkafka renews a token at 80 % of its lifetime, but up to a second late, and logs in again at
        # 90 %. With the old token it would need a second login at once, which a broker refuses.
        ends = int(time.time()) + 20
        return issuer.token("bob", exp=ends), ends

    def handle(job) -> None:
        seen.append(job.offset)
        worker.stop() if job.offset else time.sleep(22)

    with sync.Admin(**login) as admin, sync.Producer(**login) as producer:
        admin.create_topic("jobs", partitions=1)
        for kind in ("topic", "group"):
            admin.add_rules(Rule("User:bob", "*", kind, "jobs", "literal", "all", "allow"))
            producer.send("jobs", b"x")
    worker = sync.Worker("jobs", group="jobs", handler=handle, oidc=jwt, **place)
    worker.run()
    assert seen == [0, 1]


def test_sdk_names_invalid_login_arguments_in_its_error(
    place, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    for login, reason in (
        ({"auth": ("a", "b"), "token": "rvn_x"}, "two ways to log in"),
        ({"token": "rvn_x", "tls": False}, "must be encrypted"),
        ({"auth": ("a", "b"), "servers": ""}, "servers is missing"),
        ({"tls": TLS(cert="a.crt")}, "give cert and key"),
        ({"auth": ("a", "b"), "profile": "p"}, "`profile` cannot be combined"),
    ):
        with pytest.raises(ProfileError, match=reason):
            profile_for({**place, **login})  # type: ignore[typeddict-item]
    with pytest.raises(ProfileError, match="no server to connect to"):
        profile_for({})


def test_sdk_reads_connection_settings_from_environment_variables(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # After `make run`, the checkout has a profile in ./data.
    env = {"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path), "RIVVEN_SERVERS": "a:1,b:2"}
    assert profile_for({}, env).settings["security.protocol"] == "SSL"
    found = profile_for({}, env | {"RIVVEN_USER": "ann", "RIVVEN_PASSWORD": "pw", "RIVVEN_TLS": "off"})
    assert (found.settings["security.protocol"], found.settings["sasl.username"]) == ("SASL_PLAINTEXT", "ann")
    assert profile_for({}, env | {"RIVVEN_TOKEN": "rvn_x"}).settings["sasl.password"] == "rvn_x"
    with pytest.raises(ProfileError, match="RIVVEN_TLS is off"):
        profile_for({}, env | {"RIVVEN_TLS": "off", "RIVVEN_CA": "ca.crt"})


@pytest.mark.parametrize("action", [None, "consume"])
def test_producer_without_write_rights_gets_not_allowed_until_a_right_is_granted(
    login, place, action
) -> None:
    name = f"only-{action}"
    with sync.Admin(**login) as admin:
        admin.create_topic(name)
        admin.put_user(name, "pw")
        if action:  # The topic is then known, and only the producer id is refused.
            admin.create_role(name, {f"topic:{name}": [action]})
            admin.grant(name, f"user:{name}")
        with sync.Producer(auth=(name, "pw"), **place) as producer:
            for _ in range(2):
                with pytest.raises(NotAllowed, match=f"^{name}: "):
                    producer.send(name, b"refused")
            admin.grant("producer", f"user:{name}")

            def is_taken() -> bool:
                with suppress(NotAllowed):
                    return producer.send(name, b"taken").offset == 0
                return False

            until(is_taken)


def test_sdk_shows_no_password_in_reprs_errors_or_logs(login, caplog: pytest.LogCaptureFixture) -> None:
    secret = "wonder-land-42"
    wrong = {**login, "auth": ("ann", secret)}
    said = {"profile": repr(profile_for(wrong))}  # type: ignore[typeddict-item]
    with sync.ResilientClient(**wrong) as client:
        with pytest.raises(NotAllowed) as raised:
            client.send("orders", b"x")
        said |= {
            "client": repr(client) + repr(vars(client)),
            "failure": repr(raised.value),
            "log": caplog.text,
        }
    assert leaks([secret], said) == []


async def test_sdk_propagates_trace_context_in_record_headers(login) -> None:
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    async with ResilientClient(tracing=True, **login) as client:
        await client.admin.create_topic("traced")
        await client.send("traced", b"x", headers={"own": b"1"})
        async with client.consumer("traced") as consumer:
            record = await anext(consumer)
            with client.processing(record):
                pass
    sent, processed = exporter.get_finished_spans()
    assert (sent.name, processed.name) == ("send traced", "process traced")
    assert processed.parent is not None and processed.parent.span_id == sent.context.span_id
    assert record.headers[0] == ("own", b"1")
