"""A transaction of the SDK is whole or absent, and the input of one that is absent comes again."""

from __future__ import annotations

import asyncio
import shutil
import time
from contextlib import suppress

import pytest
from confluent_kafka import TopicPartition

from rivven.testing import Broker
from rivven_client import (
    JSON,
    TLS,
    Consumer,
    NotAllowed,
    OutcomeUnknown,
    Producer,
    Refused,
    Unavailable,
    sync,
)
from rivven_client.admin.topics import create_topic
from rivven_client.consumer.start_offsets import StartFinder
from rivven_client.producer import transactions
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

HEARING = {"heartbeat.interval.ms": 100}


@pytest.fixture(scope="module")
def broker():
    with Broker(tls=True) as running:
        yield running


@pytest.fixture
def login(broker):
    return broker.settings_for("rivven")


@pytest.fixture
def name(broker, login, request):
    """Of an empty topic, a group and a transactional id. The topic NAME-in holds a, b and c."""
    name = request.node.name.replace("[", "-").rstrip("]")
    for topic in (name, f"{name}-in"):
        create_topic(broker.connection(), topic, 1, {}, validate_only=False)
    with sync.PipelinedClient(**login) as client:
        for value in "abc":
            client.submit(f"{name}-in", value)
    return name


@pytest.fixture
def output(broker, name):
    return lambda: b"".join(record.value for record in broker.records(name))


@pytest.fixture
async def producer(login, name):
    async with Producer(transactional_id=name, **login) as made:
        yield made


@pytest.fixture
async def consumer(login, name):
    async with Consumer(f"{name}-in", group=name, commit="manual", settings=HEARING, **login) as made:
        yield made


@pytest.fixture
def blocking(login, name):
    with (
        sync.Producer(transactional_id=name, **login) as producer,
        sync.Consumer(f"{name}-in", group=name, commit="manual", settings=HEARING, **login) as consumer,
    ):
        yield producer, consumer


async def copy_the_rest(producer, consumer, name):
    async for record in consumer:
        async with producer.transaction() as transaction:
            transaction.consumed(consumer)
            producer.send(name, record.value)
        if record.value == b"c":
            return


BAD_SENDS = {
    "size": {"value": bytes(2_000_000)},
    "partition": {"value": b"x", "partition": 9},
    "value": {"value": 7},
    "key": {"value": b"x", "key": 7},
    "headers": {"value": b"x", "headers": 7},
}


async def test_failed_unawaited_send_aborts_the_sdk_transaction(producer, name, output):
    for bad in BAD_SENDS.values():
        with pytest.raises(Refused):
            async with producer.transaction():
                producer.send(name, b"debit")
                producer.send(name, **bad)
    with pytest.raises(Refused):
        async with producer.transaction():
            producer.send(name, b"debit")
            producer.send(name, bytes(2_000_000)).cancel()
    async with producer.transaction():
        producer.send(name, b"whole")
    assert output() == b"whole"


def test_send_failure_swallowed_inside_an_sdk_transaction_still_aborts_it(login, name, output):
    with sync.Producer(transactional_id=name, values=JSON, **login) as producer:
        for value in (object(), "x" * 2_000_000):
            with pytest.raises(Refused), producer.transaction():
                producer.send(name, 1)
                with suppress(Refused):
                    producer.send(name, value)
        with producer.transaction():
            producer.send(name, 2)
    assert output() == b"2"


async def test_sdk_transaction_raises_the_error_of_a_send_that_the_broker_refused(
    broker, producer, name, output
):
    with broker.fails("Produce", "INVALID_RECORD", 1), pytest.raises(Refused):
        async with producer.transaction():
            producer.send(name, b"half")
    with broker.fails("AddPartitionsToTxn", "TOPIC_AUTHORIZATION_FAILED", 1), pytest.raises(NotAllowed):
        async with producer.transaction():
            producer.send(name, b"half")
    async with producer.transaction():
        producer.send(name, b"whole")
    assert output() == b"whole"


@pytest.mark.nightly_variants
@pytest.mark.parametrize("group", [True, False])
async def test_transaction_abort_rewinds_the_consumer(login, producer, name, output, group):
    failed = set()
    async with Consumer(f"{name}-in", group=name if group else None, **login) as consumer:
        async for record in consumer:
            with suppress(KeyError):
                async with producer.transaction() as transaction:
                    transaction.consumed(consumer)
                    await producer.send(name, record.value)
                    if record.offset not in failed:
                        failed.add(record.offset)
                        raise KeyError
                if record.value == b"c":
                    break
    assert output() == b"abc"


@pytest.mark.parametrize(("start", "first"), [("earliest", 0), ("latest", 3)])
def test_sdk_transaction_gives_librdkafka_an_explicit_start_offset_for_a_new_consumer_group(
    login, name, start, first, monkeypatch
):
    """A look-up of its own could be answered after a set-back, and would move the consumer again."""
    found, new_starts = [], StartFinder.find
    monkeypatch.setattr(StartFinder, "find", lambda *a: found.append(new_starts(*a)) or found[-1])
    with sync.Consumer(f"{name}-in", group=name, commit="manual", start=start, **login) as consumer:
        until(lambda: consumer._reading.fetch(0.05) or found)
        with sync.Producer(**login) as producer:
            producer.send(f"{name}-in", b"d")
        assert found == [{(f"{name}-in", 0): first}] and next(consumer).offset == first


def test_sdk_transaction_abort_repeats_no_committed_record_if_librdkafka_loses_the_seek(blocking, name):
    producer, consumer = blocking
    for fails in (False, True):
        with suppress(KeyError), producer.transaction() as transaction:
            transaction.consumed(consumer)
            next(consumer)
            if fails:
                raise KeyError
    consumer.lag()  # The consumer goes back here.
    consumer._reading.client.seek(TopicPartition(f"{name}-in", 0, 0))
    assert next(consumer).value == b"b"
    consumer.seek(f"{name}-in", 0, 99)  # There is no such record, so `start` counts.
    assert next(consumer).value == b"a"


def test_sdk_transaction_that_fails_before_registering_its_consumer_loses_no_input_record(
    blocking, name, output
):
    (producer, consumer), failures = blocking, [b"a", b"c"]
    for record in consumer:
        with suppress(KeyError, Unavailable):
            with producer.transaction() as transaction:
                producer.send(name, record.value)
                if record.value in failures:
                    failures.remove(record.value)
                    raise KeyError
                transaction.consumed(consumer)
            if record.value == b"c":
                break
    assert output() == b"abc"


@pytest.mark.nightly_variants
@pytest.mark.parametrize("inside", [True, False])
async def test_sdk_transaction_aborts_when_its_consumer_lost_partitions(
    broker, producer, consumer, name, output, inside
):
    async def read_through_a_rebalance():
        records = [await anext(consumer) for _ in range(3)]
        broker.rebalance(name)
        return [*records, await anext(consumer)]

    records = [] if inside else await read_through_a_rebalance()
    with pytest.raises(Unavailable, match="lost partitions"):
        async with producer.transaction() as transaction:
            for record in records or await read_through_a_rebalance():
                producer.send(name, record.value)
            transaction.consumed(consumer)
    await copy_the_rest(producer, consumer, name)
    assert output() == b"abc"


def test_unanswered_transaction_commit_is_reported_unknown_and_later_settled(
    broker, blocking, name, output, monkeypatch
):
    producer, consumer = blocking
    record = next(consumer)
    with broker.slow(3, "EndTxn"), pytest.raises(OutcomeUnknown), producer.transaction() as transaction:
        transaction.consumed(consumer)
        producer.send(name, record.value)
        monkeypatch.setattr(transactions, "TRANSACTION_S_MAX", 0.5)
    monkeypatch.undo()
    with producer.transaction() as transaction:
        transaction.consumed(consumer)
        producer.send(name, next(consumer).value)
    assert output() == b"ab"


async def test_transaction_commit_of_unknown_outcome_that_did_not_happen_redelivers_its_input(
    broker, login, producer, consumer, name, output, monkeypatch
):
    record = await anext(consumer)
    with broker.fails("EndTxn", "CONCURRENT_TRANSACTIONS"):
        with pytest.raises(OutcomeUnknown):
            async with producer.transaction() as transaction:
                transaction.consumed(consumer)
                await producer.send(name, record.value)
                monkeypatch.setattr(transactions, "TRANSACTION_S_MAX", 0.5)
        monkeypatch.undo()
        async with Producer(transactional_id=name, **login) as successor:
            async with successor.transaction():  # Its start aborts what is open.
                pass
            assert (await anext(consumer)).value == b"a"
    assert output() == b""


@pytest.mark.nightly
async def test_cancelling_a_transaction_at_any_point_leaves_the_producer_usable(
    producer, consumer, name, output
):
    """Each try gets one more turn of the event loop, or half as much time again, before it is cancelled."""
    waits = [0.0] * 3 + [0.0002 * 1.5**step for step in range(30)]
    while output() != b"abc":
        record = await anext(consumer)

        async def copy(record=record):
            async with producer.transaction() as transaction:
                transaction.consumed(consumer)
                await producer.send(name, record.value)

        if record.value == b"a":  # The producer learns here which consumer it works for.
            await copy()
            continue
        task = asyncio.ensure_future(copy())
        await asyncio.sleep(waits.pop(0))
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled() or task.result() is None
        async with producer.transaction() as transaction:  # It waits until the last one is settled.
            transaction.consumed(consumer)


async def test_sdk_transaction_that_timed_out_before_it_began_can_be_retried(
    producer, consumer, name, output
):
    for _ in range(3):
        record = await anext(consumer)
        for limit_s in (None,) if record.value == b"a" else (0, None):
            with suppress(TimeoutError):
                async with asyncio.timeout(limit_s), producer.transaction() as transaction:
                    transaction.consumed(consumer)
                    producer.send(name, record.value)
    assert output() == b"abc"


def test_sdk_warns_when_a_record_is_processed_again_after_an_aborted_transaction(blocking, name, caplog):
    producer, consumer = blocking
    record = next(consumer)
    for fails in (True, False):
        with suppress(KeyError), producer.transaction() as transaction:
            transaction.consumed(consumer)
            producer.send(name, record.value)
            if fails:
                raise KeyError
    assert "processed twice" in caplog.text
    assert next(consumer).value == b"a"


async def test_producer_works_after_its_first_transaction_is_cancelled_at_the_start(producer, name, output):
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0), producer.transaction():
            producer.send(name, b"too late")
    async with producer.transaction():
        producer.send(name, b"next")
    assert output() == b"next"


def test_loading_transaction_coordinator_is_not_treated_as_a_refusal(
    broker, blocking, name, output, monkeypatch
):
    producer, _ = blocking
    monkeypatch.setattr(transactions, "TRANSACTION_S_MAX", 0.5)
    with (
        broker.fails("InitProducerId", "COORDINATOR_LOAD_IN_PROGRESS"),
        pytest.raises(Unavailable),
        producer.transaction(),
    ):
        pass
    monkeypatch.undo()
    with producer.transaction():
        producer.send(name, b"later")
    assert output() == b"later"


def test_fenced_sdk_producer_stays_fenced_after_its_certificate_file_changes(login, name, output, tmp_path):
    def send(producer, value):
        with producer.transaction():
            producer.send(name, value)

    authority = shutil.copy(login["tls"].ca, tmp_path / "ca.crt")
    with (
        sync.Producer(transactional_id=name, **login | {"tls": TLS(authority)}) as old,
        sync.Producer(transactional_id=name, **login) as new,
    ):
        send(old, "a")
        authority.write_text(authority.read_text() + "\n")  # A new certificate needs a new client.
        send(old, "b")
        for value in "cde":
            send(new, value)
            authority.write_text(authority.read_text() + "\n")
            with pytest.raises(Refused, match="another producer use its transactional_id"):
                send(old, "!")
    assert output() == b"abcde"


def test_stalled_transactional_producer_does_not_fence_its_successor(
    login, blocking, name, output, monkeypatch
):
    (old, consumer), wait = blocking, transactions.wait

    def send(value):
        with new.transaction():
            new.send(name, value)

    def stand_still(*_):
        """As after SIGSTOP, the wait for the offsets ends before librdkafka has read their answer."""
        monkeypatch.setattr(transactions, "wait", wait)
        send("a")
        time.sleep(transactions.OFFSETS_SLICE_S + transactions.SLICE_S)
        return wait([])

    monkeypatch.setattr(transactions, "OFFSETS_SLICE_S", 1)
    monkeypatch.setattr(transactions, "wait", stand_still)
    next(consumer)
    with sync.Producer(transactional_id=name, **login) as new:
        with pytest.raises(Refused, match="another producer"), old.transaction() as transaction:
            transaction.consumed(consumer)
            old.send(name, "!")
        send("b")
    assert output() == b"ab"


async def test_misuse_of_the_transaction_api_is_refused_and_harms_no_transaction(
    login, producer, name, output
):
    with pytest.raises(Refused, match="only inside"):
        await producer.send(name, b"outside")
    async with producer.transaction() as transaction:
        producer.send(name, b"inside")
        with pytest.raises(Refused, match="one transaction at a time"):
            async with producer.transaction():
                pass
        with pytest.raises(Refused, match="takes a consumer"):
            transaction.consumed(name)
    assert output() == b"inside"
    with (
        sync.Producer(**login) as plain,
        pytest.raises(Refused, match="transactional_id"),
        plain.transaction(),
    ):
        pass
