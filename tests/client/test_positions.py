"""A consumer never commits or skips a record that the program has not processed, and no client hangs."""

from __future__ import annotations

import asyncio
import shutil
import threading
from datetime import UTC, datetime

import pytest

from rivven.testing import Broker
from rivven_client import (
    JSON,
    TLS,
    BadValue,
    ClientFailed,
    Consumer,
    OutcomeUnknown,
    Payloads,
    PipelinedClient,
    Producer,
    Profile,
    Refused,
    Unavailable,
    connection,
    sync,
)
from rivven_client.admin.topics import create_topic
from rivven_client.consumer import core as reading
from rivven_keys.keyring_file import keyring_at
from rivven_keys.provider import ProviderUnavailable


@pytest.fixture(scope="module")
def broker():
    with Broker(tls=True) as running:
        yield running


@pytest.fixture
def login(broker):
    return broker.settings_for("rivven")


@pytest.fixture
def topic(broker, request):
    name = request.node.name.replace("[", "-").rstrip("]")
    create_topic(broker.connection(), name, 2, {}, validate_only=False)
    return name


@pytest.fixture
def payloads(private_path):
    keyring = keyring_at(str(private_path / "keyring"))
    keyring.create()
    with Payloads(keyring) as opened:
        yield opened


def write(login, topic, values=range(10), **options):
    with sync.PipelinedClient(**login, **options) as client:
        for value in values:
            client.submit(topic, str(value), partition=0)


def test_consumer_redelivers_an_entire_batch_whose_processing_failed(broker, login, topic):
    write(login, topic)
    with pytest.raises(ZeroDivisionError), sync.Consumer(topic, group=topic, **login) as consumer:
        next(consumer)
        next(consumer.batches(5))
        raise ZeroDivisionError
    assert broker.lag(topic) == 9


def test_consumer_batch_returns_the_records_before_an_undecodable_value(login, topic):
    write(login, topic, [0, 1, "{", 3])
    seen = []
    with sync.Consumer(topic, values=JSON, **login) as consumer:
        with pytest.raises(BadValue):
            for batch in consumer.batches():
                seen += [record.value for record in batch]
        assert [*seen, next(consumer).value] == [0, 1, 3]


@pytest.mark.medium
def test_pausing_a_consumer_neither_skips_nor_commits_prefetched_records(broker, login, topic):
    write(login, topic)
    with sync.Consumer(topic, group=topic, **login) as consumer:
        next(consumer)
        consumer.pause()
        consumer.commit()
        assert broker.lag(topic) == sum(consumer.lag().values()) == 9
        consumer.resume()
        assert next(consumer).offset == 1
        consumer.seek(topic, 0, 4)
    assert broker.lag(topic) == 6


@pytest.mark.medium
@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_consumer_assignment_hook_may_seek(login, topic, strategy):
    write(login, topic)
    login["settings"] = {"partition.assignment.strategy": strategy}
    consumer = sync.Consumer(topic, group=topic, on_assigned=lambda _: consumer.seek(topic, 0, 7), **login)
    with consumer:
        assert next(consumer).offset == 7


@pytest.mark.medium
def test_consumer_start_time_is_ignored_for_a_group_with_committed_offsets(login, topic):
    write(login, topic)
    with sync.Admin(**login) as admin:
        admin.reset_group(topic, topic)
    with sync.Consumer(topic, group=topic, start=datetime.now(UTC), **login) as consumer:
        assert next(consumer).offset == 0


@pytest.mark.medium
def test_consumer_rebalance_repeats_and_skips_no_record(broker, login, topic):
    write(login, topic, range(3))
    assignments = []

    def assigned(places):
        assignments.append(places)
        if len(assignments) == 2:
            write(login, topic)

    settings = {"heartbeat.interval.ms": 100}
    with sync.Consumer(topic, group=topic, on_assigned=assigned, settings=settings, **login) as consumer:
        assert [next(consumer).offset for _ in range(3)] == [0, 1, 2]
        consumer.commit()
        consumer.pause()
        broker.rebalance(topic)
        assert next(consumer).offset == 3


@pytest.mark.medium
@pytest.mark.parametrize("group", [None, "renewing"])
@pytest.mark.slow_variants
async def test_consumer_position_and_pause_survive_a_certificate_change(
    login, topic, group, tmp_path, monkeypatch
):
    monkeypatch.setattr(reading, "CHECK_EVERY_S", 0)
    write(login, topic)
    authority = shutil.copy(login["tls"].ca, tmp_path / "ca.crt")
    async with Consumer(topic, group=group, commit="manual", **login | {"tls": TLS(authority)}) as consumer:
        await anext(consumer)
        await consumer.pause()
        whole = authority.read_text()
        for content in (whole[:100], whole):
            authority.write_text(content)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(consumer), 1)
        await consumer.resume()
        assert (await anext(consumer)).offset == 1


def test_consumer_holds_an_encrypted_record_while_the_key_service_is_down(
    login, topic, payloads, monkeypatch
):
    def down(*_):
        raise ProviderUnavailable("no answer")

    write(login, topic, payloads=payloads)
    monkeypatch.setattr(Payloads, "open", down)
    with sync.ResilientClient(payloads=payloads, **login) as client, client.consumer(topic) as consumer:
        with pytest.raises(Unavailable):
            next(consumer)
        monkeypatch.undo()
        assert [next(consumer).value for _ in range(2)] == [b"0", b"1"]


async def test_cancelled_consumer_wait_never_returns_an_undecrypted_record(
    login, topic, payloads, monkeypatch
):
    asked, allowed, really_open = threading.Event(), threading.Event(), Payloads.open

    def slowly(*arguments):
        asked.set()
        allowed.wait(30)
        return really_open(*arguments)

    monkeypatch.setattr(Payloads, "open", slowly)
    async with Consumer(topic, payloads=payloads, **login) as consumer:
        write(login, topic, payloads=payloads)
        waiting = asyncio.ensure_future(anext(consumer))
        await asyncio.to_thread(asked.wait, 30)
        waiting.cancel()
        asyncio.get_running_loop().call_soon(allowed.set)
        assert (await anext(consumer)).value == b"0"


async def test_closing_a_consumer_ends_the_loop_of_another_task(login, topic):
    async def read():
        return [batch async for batch in consumer.batches()]

    async with Consumer(topic, **login) as consumer:
        task = asyncio.create_task(read())
        await asyncio.sleep(0)
    assert await task == []


async def test_a_consumer_that_cannot_start_leaves_no_thread(login):
    before = set(threading.enumerate())
    with pytest.raises(Refused):
        async with Consumer("no-such", **login):
            pass
    for thread in set(threading.enumerate()) - before:
        thread.join(10)
        assert not thread.is_alive()


async def test_failure_hook_that_raises_does_not_hang_the_pipelined_client(login, topic):
    async with PipelinedClient(on_failure=lambda *_: 1 / 0, **login) as client:
        await client.submit(topic, b"x", partition=9)
        with pytest.raises(ZeroDivisionError):
            await client.drain()
    with pytest.raises(ClientFailed, match="closed"):
        await client.submit(topic, b"x")


async def test_cancelled_producer_close_resolves_every_pending_record(login, topic):
    producer = Producer(linger_ms=60_000, **login)
    sent = producer.send(topic, b"x")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(producer.close(), 0.05)
    assert isinstance(sent.exception(), OutcomeUnknown)


@pytest.mark.slow
def test_sdk_admin_works_again_after_an_outage_ends(broker, login, topic, monkeypatch):
    with sync.Admin(**login) as admin:
        admin.topic(topic)
        monkeypatch.setattr(connection, "UNREACHABLE_AFTER_S", 1)
        with broker.unreachable(), pytest.raises(Unavailable):
            admin.topic(topic)
        monkeypatch.setattr(connection, "UNREACHABLE_AFTER_S", 3)
        admin.topic(topic)
        with broker.slow(2, "DeleteTopics"):
            admin.delete_topic(topic)


def test_consumer_raises_an_error_event_instead_of_returning_it_as_a_record(login):
    with (
        pytest.raises(ClientFailed, match="missing"),
        sync.Consumer("missing", group="g", **login) as consumer,
    ):
        next(iter(consumer))


@pytest.mark.nightly
def test_sdk_waits_for_a_broker_that_always_takes_over_a_second_to_answer(broker, topic):
    asking = connection.Connection(Profile("slow", broker.settings_for("confluent")), 60)
    assert topic in asking.call(asking.admin().list_topics).topics
    with broker.slow(1.1, "Metadata"):
        assert topic in asking.call(asking.admin().list_topics).topics
