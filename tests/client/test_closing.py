"""A close never commits the record in hand, and tells a program that may have expected it to."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import islice

import pytest

from rivven.testing import Broker
from rivven_client import Consumer, ResilientClient, sync
from tests.client.orders import Orders
from tests.shipped.waiting import until

REMEDY = "call commit()"


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def orders(broker):
    return Orders(broker)


def store(record):
    if record.offset == 2:
        raise ConnectionError("the database is down")


def passed_on(records):
    yield from records


def calls_next(consumer):
    while True:
        store(next(consumer))


def loops(consumer):
    for record in consumer:
        store(record)


def loops_over_batches(consumer):
    for (record,) in consumer.batches(1):
        store(record)


def keeps_an_expression(consumer):
    records = (record for record in consumer if record.value)
    loops(records)


def keeps_two_generators(consumer):
    records = passed_on(passed_on(consumer))
    loops(records)


def keeps_an_enumeration(consumer):
    records = enumerate(consumer)
    for _, record in records:
        store(record)


OTHER_READERS = [loops, loops_over_batches, keeps_an_expression, keeps_two_generators, keeps_an_enumeration]


@pytest.mark.parametrize(
    "read", [calls_next, *(pytest.param(each, marks=pytest.mark.medium) for each in OTHER_READERS)]
)
def test_record_whose_failure_was_caught_comes_again(orders, read):
    with orders.consumer() as consumer, suppress(ConnectionError):
        read(consumer)
    assert orders.committed() == 2


@pytest.mark.medium
async def test_awaited_record_whose_failure_was_caught_comes_again(orders):
    async with orders.consumer(Consumer) as consumer:
        with suppress(ConnectionError):
            while True:
                store(await asyncio.wait_for(anext(consumer), 60))
    assert orders.committed() == 2


@pytest.mark.medium
async def test_consumer_of_a_resilient_client_has_the_same_rule(orders, caplog):
    async with (
        ResilientClient(**orders.login) as client,
        client.consumer(orders.name, group=orders.name) as consumer,
    ):
        await anext(consumer)
        await anext(consumer)
    assert (orders.committed(), caplog.text.count(REMEDY)) == (1, 1)


def closes_in_a_signal_handler(consumer):
    former = signal.signal(signal.SIGUSR1, lambda *_: consumer.close())
    signal.raise_signal(signal.SIGUSR1)
    signal.signal(signal.SIGUSR1, former)


def closes_on_another_thread(consumer):
    with ThreadPoolExecutor() as threads:
        threads.submit(consumer.close).result()


@pytest.mark.medium
@pytest.mark.parametrize("close", [closes_in_a_signal_handler, closes_on_another_thread])
def test_close_from_elsewhere_leaves_the_record_in_hand_and_ends_the_loop(orders, close):
    with orders.consumer(on_revoked=lambda _: consumer.commit()) as consumer:
        for record in consumer:
            if record.offset == 1:
                close(consumer)
    assert orders.committed() == 1


@pytest.mark.slow
def test_close_at_exit_leaves_the_record_in_hand_and_says_so_without_logging_set_up(orders):
    program = f"""
import atexit
from rivven_client.sync import Consumer
consumer = Consumer({orders.name!r}, group={orders.name!r}, **{orders.login!r})
atexit.register(consumer.close)
next(consumer), next(consumer)
"""
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    assert (orders.committed(), done.stderr.count(REMEDY)) == (1, 1)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("options", "committed", "warnings"),
    [
        ({}, 2, 1),
        ({"commit": "processed"}, 2, 1),
        ({"commit": "on_next"}, 2, 0),
        ({"commit": "manual"}, 1, 0),
    ],
    ids=["default", "processed", "on_next", "manual"],
)
def test_close_warns_once_unless_the_program_has_chosen_its_rule(
    orders, caplog, options, committed, warnings
):
    with orders.consumer(**options) as consumer:
        next(consumer)
        consumer.commit()
        list(islice(consumer, 2))
        consumer.close()
    assert (orders.committed(), caplog.text.count(REMEDY)) == (committed, warnings)


@pytest.mark.medium
@pytest.mark.parametrize("batches", [False, True])
def test_commit_before_the_break_avoids_the_repeat_and_the_warning(orders, caplog, batches):
    with orders.consumer() as consumer:
        for _ in consumer.batches(1) if batches else consumer:
            consumer.commit()
            break
    assert (orders.committed(), caplog.text.count(REMEDY)) == (1, 0)


@pytest.mark.medium
async def test_close_while_the_reader_waits_commits_everything_and_does_not_warn(orders, caplog):
    async with orders.consumer(Consumer) as consumer:
        for _ in range(10):
            await anext(consumer)
        reader = asyncio.ensure_future(anext(consumer, None))
        await asyncio.sleep(0)
    assert await reader is None
    assert (orders.committed(), caplog.text.count(REMEDY)) == (10, 0)


@pytest.mark.medium
@pytest.mark.parametrize("block", [lambda consumer: consumer, closing], ids=["with", "finally"])
def test_close_during_an_exception_does_not_warn(orders, caplog, block):
    with pytest.raises(ConnectionError), block(orders.consumer()) as consumer:
        loops(consumer)
    assert (orders.committed(), caplog.text.count(REMEDY)) == (2, 0)


@pytest.mark.medium
async def test_awaited_close_during_an_exception_does_not_warn(orders, caplog):
    consumer = orders.consumer(Consumer)
    with pytest.raises(ConnectionError):
        try:
            async for record in consumer:
                store(record)
        finally:
            await consumer.close()
    assert (orders.committed(), caplog.text.count(REMEDY)) == (2, 0)


@pytest.mark.medium
def test_consumer_without_a_group_commits_nothing_and_does_not_warn(orders, caplog):
    for _ in range(2):
        with sync.Consumer(orders.name, **orders.login) as consumer:
            assert [record.offset for record in islice(consumer, 2)] == [0, 1]
    assert REMEDY not in caplog.text


@pytest.mark.medium
def test_transaction_commits_the_record_in_hand_and_the_close_does_not_warn(orders, caplog):
    with (
        sync.Producer(transactional_id=orders.name, **orders.login) as producer,
        orders.consumer() as consumer,
    ):
        next(consumer)
        with producer.transaction() as transaction:
            transaction.consumed(consumer)
        next(consumer)  # `commit()` would be the wrong advice for this one.
    until(lambda: orders.committed() == 1, why=orders.committed)
    assert REMEDY not in caplog.text


@pytest.mark.slow
def test_rebalance_commits_what_is_processed_and_does_not_warn(orders, caplog):
    revoked = []
    options = {"commit_every_s": 600, "settings": {"heartbeat.interval.ms": 100}}
    with (
        orders.consumer(on_revoked=revoked.append, **options) as first,
        closing(orders.consumer(**options)) as second,
    ):
        list(islice(first, 10))
        until(lambda: first._reading.fetch(0.05) or second._reading.fetch(0.05) or revoked)
        until(lambda: orders.committed() == 10, why=orders.committed)
        until(lambda: first._reading.fetch(0.05) or second._reading.fetch(0.05) or second.assignment())
    assert (orders.committed(), caplog.text.count(REMEDY)) == (10, 0)
