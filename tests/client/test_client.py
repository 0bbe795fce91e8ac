"""The SDK against a real broker: what is sent arrives, in order, once, and failures say what to do."""

from __future__ import annotations

import asyncio
import shutil
import socket
import time
from datetime import UTC, datetime, timedelta

import pytest
from pydantic import BaseModel

from rivven.testing import Broker
from rivven_client import (
    JSON,
    TEXT,
    TLS,
    Admin,
    BadValue,
    CircuitOpen,
    ClientFailed,
    Consumer,
    Model,
    NotAllowed,
    Payloads,
    PipelinedClient,
    Producer,
    Refused,
    Unavailable,
    sync,
)
from rivven_client.admin.security import Rule
from rivven_client.resilient import Stats
from rivven_keys.keyring_file import keyring_at
from tests.shipped.broker import ShippedBroker
from tests.shipped.client_certificates import ClientAuthority

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker():
    with Broker(users={"ann": "secret", "bob": "pw"}, allow={"ann": {"*": ["*"]}, "bob": {}}) as running:
        yield running


@pytest.fixture
def login(broker):
    return broker.settings_for("rivven")


@pytest.fixture
def topic(broker, request):
    from rivven_client.admin.topics import create_topic

    name = request.node.name.partition("[")[0]
    create_topic(broker.connection(), name, 2, {}, validate_only=False)
    return name


async def test_sdk_consumer_reads_what_the_sdk_producer_sent(login, topic):
    async with Producer(**login) as producer:
        sent = [
            producer.send(topic, f"{number}".encode(), key="k", headers={"n": b"1"}) for number in range(1000)
        ]
        places = await asyncio.gather(*sent)
    assert [place.offset for place in places] == list(range(1000))
    async with Consumer(topic, **login) as consumer:
        async for record in consumer:
            assert record.value == str(record.offset).encode()
            assert (record.key, record.headers) == (b"k", [("n", b"1")])
            if record.offset == 999:
                break


class Order(BaseModel):
    number: int


async def test_sdk_round_trips_json_text_and_model_values(login, topic):
    for values, value in ((JSON, {"a": [1, "ü"]}), (TEXT, "grün"), (Model(Order), Order(number=7))):
        async with Producer(values=values, **login) as producer:
            sent = await producer.send(topic, value)
            await producer.send(topic, None, partition=sent.partition)
        async with Consumer(topic, values=values, partitions=[sent.partition], **login) as consumer:
            await consumer.seek(topic, sent.partition, sent.offset)
            assert (await anext(consumer)).value == value
            assert (await anext(consumer)).value is None


async def test_sdk_consumer_raises_bad_value_with_the_raw_record_and_then_continues(login, topic):
    async with Producer(**login) as producer:
        await producer.send(topic, b"{", partition=0)
        await producer.send(topic, b"1", partition=0)
    async with Consumer(topic, values=JSON, **login) as consumer:
        with pytest.raises(BadValue) as raised:
            await anext(consumer)
        assert raised.value.record.value == b"{"
        assert (await anext(consumer)).value == 1


async def test_pipelined_client_delivers_thousands_of_records_in_order(login, topic):
    async with PipelinedClient(in_flight=100, **login) as client:
        for number in range(5000):
            await client.submit(topic, str(number), partition=0)
        await client.drain()
    with sync.PipelinedClient(in_flight=100, **login) as client:
        for number in range(5000, 10_000):
            client.submit(topic, str(number), partition=0)
    with sync.Consumer(topic, values=TEXT, **login) as consumer:
        assert [next(consumer).value for _ in range(10_000)] == [str(number) for number in range(10_000)]


async def test_sdk_group_resumes_after_the_last_processed_record(login, topic):
    async with Producer(**login) as producer:
        await asyncio.gather(*(producer.send(topic, str(number), partition=0) for number in range(100)))
    async with Consumer(topic, group=topic, values=TEXT, **login) as consumer:
        assert [(await anext(consumer)).value for _ in range(10)] == [str(number) for number in range(10)]
        await consumer.commit()
    with pytest.raises(ZeroDivisionError):
        async with Consumer(topic, group=topic, values=TEXT, **login) as consumer:
            assert (await anext(consumer)).value == "10"
            assert (await anext(consumer)).value == "11"
            raise ZeroDivisionError
    async with Consumer(topic, group=topic, values=TEXT, commit="manual", **login) as consumer:
        assert (await anext(consumer)).value == "11", "what was not processed comes again"
        await consumer.commit()
        assert (await anext(consumer)).value == "12"
    with sync.Consumer(topic, group=topic, values=TEXT, **login) as consumer:
        assert next(consumer).value == "12"
        batch = next(consumer.batches(20))
        assert [record.value for record in batch] == [str(number) for number in range(13, 33)]


async def test_sdk_consumer_can_pause_seek_and_report_its_lag(login, topic):
    before = datetime.now(UTC) - timedelta(seconds=1)
    async with Producer(**login) as producer:
        for number in range(20):
            await producer.send(topic, str(number), partition=number % 2)
    async with Consumer(topic, values=TEXT, **login) as consumer:
        await anext(consumer)
        assert sum((await consumer.lag()).values()) == 19
        await consumer.pause([(topic, 0)])
        rest = [await anext(consumer) for _ in range(9)]
        assert {record.partition for record in rest} == {1}
        await consumer.resume()
        await consumer.seek_time(before)
        assert len({(await anext(consumer)).value for _ in range(20)}) == 20
    late = datetime.now(UTC) + timedelta(days=1)
    async with Consumer(topic, start=late, **login) as consumer:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(consumer), 0.5)


async def test_sdk_rebalance_callbacks_may_call_the_consumer(login, topic):
    seen = []

    async def assigned(places):
        seen.append((sorted(places), await consumer.assignment()))

    async def revoked(places):
        await consumer.commit()
        seen.append(len(places))

    async with Producer(**login) as producer:
        await producer.send(topic, b"x", partition=0)
    consumer = Consumer(topic, group=topic, on_assigned=assigned, on_revoked=revoked, **login)
    async with consumer:
        await anext(consumer)
    assert seen[0][0] == [(topic, 0), (topic, 1)]
    assert seen[-1] == 2


async def test_sdk_errors_tell_the_user_what_to_do(login, topic, broker):
    async with Producer(**login) as producer:
        with pytest.raises(Refused, match="there is no such partition"):
            await producer.send(topic, b"x", partition=9)
        with pytest.raises(Refused, match="too large"):
            await producer.send(topic, bytes(2_000_000))
    with pytest.raises(NotAllowed) as raised:
        async with Producer(**login | {"auth": ("ann", "wrong")}) as producer:
            await producer.send(topic, b"x")
    assert "wrong" not in str(raised.value) + repr(raised.value)
    with pytest.raises(NotAllowed):
        async with Producer(**login | {"auth": ("bob", "pw")}) as producer:
            await producer.send(topic, b"x")
    with pytest.raises(Refused, match="no-such"):
        async with Consumer("no-such", **login):
            pass


async def test_sdk_encrypts_payloads_so_that_the_broker_cannot_read_them(login, topic, private_path):
    keyring = keyring_at(str(private_path / "keyring"))
    keyring.create()
    with Payloads(keyring) as payloads:
        async with Producer(payloads=payloads, **login) as producer:
            await asyncio.gather(*(producer.send(topic, f"secret {n}", partition=0) for n in range(50)))
        async with Producer(**login) as producer:
            await producer.send(topic, b"in plain", partition=0)
        async with Consumer(topic, payloads=payloads, values=TEXT, **login) as consumer:
            read = [await anext(consumer) for _ in range(50)]
            assert [record.value for record in read] == [f"secret {n}" for n in range(50)]
            assert read[0].headers == []
            with pytest.raises(BadValue, match="PayloadNotSealed"):
                await anext(consumer)
    with sync.Consumer(topic, **login) as consumer:
        assert b"secret" not in next(consumer).value


async def test_sdk_admin_manages_topics_and_groups(login, topic, broker):
    async with Admin(**login) as admin:
        await admin.create_topic("made", partitions=3, settings={"retention.ms": "1000"})
        assert (await admin.topic("made")).settings == {"retention.ms": "1000"}
        with pytest.raises(Refused, match="exists"):
            await admin.create_topic("made")
        assert "made" in [topic.name for topic in await admin.topics()]
        await admin.delete_topic("made")
        await admin.put_user("eve", "pw")
        assert "eve" in [user.user for user in await admin.users()]
    async with Admin(**login | {"admin_url": None}) as admin:
        with pytest.raises(ClientFailed, match=r"admin\.url is missing"):
            await admin.tokens()
    with sync.Producer(**login) as producer:
        producer.send(topic, b"x")
    with sync.Consumer(topic, group=topic, **login) as consumer:
        next(consumer)
        consumer.commit()
    with sync.Admin(**login) as admin:
        assert [offset.lag for offset in admin.group(topic).offsets if offset.committed] == [0]
        assert sum(admin.reset_group(topic, topic).values()) == 0
        admin.delete_group(topic)
        with pytest.raises(Refused):
            admin.group(topic)


@pytest.mark.timeout(100)  # A send that ignores the deadline would wait for two minutes.
def test_resilient_client_opens_its_circuit_when_the_cluster_does_not_answer(unused_port_text):
    with sync.ResilientClient(
        servers=unused_port_text,
        tls=False,
        deadline_s=2,
        unreachable_after_s=3600,
        failures_max=2,
        open_s=3600,
    ) as client:
        for _ in range(2):
            with pytest.raises(Unavailable, match="not sent"):
                client.send("t", b"x")
        assert client.stats() == Stats(failed=2, circuit="open")
        for call in (lambda: client.send("t", b"x"), client.admin.topics):
            with pytest.raises(CircuitOpen, match="tried again in"):
                call()


@pytest.fixture
def unused_port_text():
    with socket.socket() as held:  # bound, but nobody listens
        held.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{held.getsockname()[1]}"


@pytest.mark.nightly
async def test_sdk_picks_up_a_renewed_certificate(tmp_path):
    """The producer goes on in order, and the consumer keeps its place, long after the first one has ended."""
    authority = ClientAuthority(tmp_path / "authority")
    pki = tmp_path / "broker" / "pki"
    tls = {
        "cert_path": str(pki / "server.crt"),
        "key_path": str(pki / "server.key"),
        "ca_path": str(authority.ca),
        "client_auth": "required",
    }
    extra = {
        "listeners": [
            {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl"},
            {"name": "ssl", "bind": "127.0.0.1:0", "protocol": "ssl", "tls": tls},
        ],
        "auth": {"mtls_mapping": {"type": "common_name"}},
    }
    files = TLS(ca=pki / "ca.crt", cert=tmp_path / "own.crt", key=tmp_path / "own.key")

    def certify(seconds):
        made = authority.issue("Duke", seconds=seconds)
        shutil.copy(made.certificate, files.cert)
        shutil.copy(made.key, files.key)

    with ShippedBroker(tmp_path / "broker", extra=extra) as broker:
        own = broker.connection()
        administrator = {"auth": (own.account.user, own.account.password), "tls": TLS(ca=own.ca)}
        async with Admin(servers=own.bootstrap, **administrator) as admin:
            await admin.create_topic("t")
            for kind, name in (("topic", "t"), ("group", "g")):
                await admin.add_rules(Rule("User:Duke", "*", kind, name, "literal", "all", "allow"))
        certify(6)
        login = {"servers": broker.connection("ssl").bootstrap, "tls": files}
        async with (
            Producer(**login) as producer,
            Consumer("t", group="g", instance_id="one", values=TEXT, **login) as consumer,
        ):
            await producer.send("t", "0")
            ends, sent, read = time.monotonic() + 9, 1, 0
            while time.monotonic() < ends:
                if sent == 21:  # early, for a busy machine to get here while the first one holds
                    certify(3600)
                await asyncio.gather(*(producer.send("t", str(sent + more)) for more in range(10)))
                sent += 10
                while read < sent - 5:
                    assert int((await anext(consumer)).value) == read
                    read += 1
