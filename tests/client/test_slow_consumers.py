"""A consumer that takes its time stays in its group, and commits as it goes and at its end."""

from __future__ import annotations

import asyncio
import time

import pytest

from rivven.testing import Broker
from rivven_client import Consumer, NotAllowed, sync
from rivven_client.admin.groups import committed_offsets, describe_group
from rivven_client.admin.topics import add_partitions, create_topic
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

RECORDS = 40
STRICT = {"max.poll.interval.ms": 3000, "session.timeout.ms": 3000, "heartbeat.interval.ms": 100}


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def login(broker):
    return broker.settings_for("rivven")


@pytest.fixture
def name(broker, login, request):
    """Of a group, and of a topic with a backlog."""
    name = request.node.name.replace("[", "-").rstrip("]")
    create_topic(broker.connection(), name, 1, {}, validate_only=False)
    with sync.PipelinedClient(**login) as client:
        for number in range(RECORDS):
            client.submit(name, str(number))
    return name


def committed(broker, group):
    return sum(part.offset for part in committed_offsets(broker.connection(), group))


async def test_slow_consumer_works_through_a_backlog_that_outlasts_the_poll_interval(broker, login, name):
    """Both clients at once, since each only waits."""
    options, revoked = {"settings": STRICT, "commit_every_s": 0.2, **login}, []

    def blocking():
        with sync.Consumer(name, group=f"{name}-sync", on_revoked=revoked.append, **options) as consumer:
            for offset in range(RECORDS):
                assert next(consumer).offset == offset
                time.sleep(0.1)
            assert not revoked
            assert committed(broker, f"{name}-sync") > 0

    async def awaiting():
        async with Consumer(name, group=name, **options) as consumer:
            for offset in range(RECORDS):
                assert (await anext(consumer)).offset == offset
                await asyncio.sleep(0.1)
            assert committed(broker, name) > 0

    await asyncio.gather(asyncio.to_thread(blocking), awaiting())
    assert committed(broker, name) == committed(broker, f"{name}-sync") == RECORDS - 1


async def test_consumer_gets_records_on_an_event_loop_that_is_always_late(login, name):
    async def hog():
        while True:
            time.sleep(0.15)  # noqa: ASYNC251 - it stands for work that holds the loop
            await asyncio.sleep(0)

    async with Consumer(name, **login) as consumer:
        await anext(consumer)
        hogging = asyncio.ensure_future(hog())
        await asyncio.sleep(0)
        assert (await anext(consumer)).offset == 1
        hogging.cancel()


def test_consumer_batch_that_takes_too_long_is_reported_and_not_repeated(broker, login, name, caplog):
    with sync.Consumer(name, group=name, settings=STRICT, **login) as consumer:
        batches = consumer.batches(20)
        assert len(next(batches)) == 20
        until(lambda: not describe_group(broker.connection(), name).members)
        smaller = next(batches)
        assert smaller[0].offset == 20
        assert len(smaller) < 10
    assert "max.poll.interval.ms" in caplog.text
    assert committed(broker, name) == 20


@pytest.mark.nightly_variants
@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
async def test_consumer_closed_during_a_rebalance_commits_its_offsets(broker, login, name, strategy):
    settings = {"heartbeat.interval.ms": 100, "partition.assignment.strategy": strategy}
    options = {"group": name, "commit_every_s": 600, "settings": settings, **login}
    async with Consumer(name, **options) as new:
        await anext(new)
        await new.commit()
    old = Consumer(name, **options)
    for _ in range(10):
        await anext(old)
    async with Consumer(name, **options) as new:
        await asyncio.to_thread(until, lambda: len(describe_group(broker.connection(), name).members) == 2)
        await asyncio.sleep(0.5)  # Time for a heartbeat to bring the news, which makes the case harder.
        await old.close()
        assert (await anext(new)).offset == 10


@pytest.mark.nightly
def test_consumer_evicted_from_its_group_still_commits_on_close(broker, login, name):
    with sync.Consumer(name, group=name, settings=STRICT, commit_every_s=600, **login) as consumer:
        next(consumer), next(consumer)
        until(lambda: not describe_group(broker.connection(), name).members)
    assert committed(broker, name) == 1


def test_consumer_close_raises_when_the_final_commit_fails(broker, login, name):
    consumer = sync.Consumer(name, group=name, **login)
    next(consumer), next(consumer)
    with broker.fails("OffsetCommit", "GROUP_AUTHORIZATION_FAILED"), pytest.raises(NotAllowed):
        consumer.close()


def test_sdk_consumer_without_a_group_reads_an_added_partition_from_its_beginning(broker, login, name):
    settings = {"topic.metadata.refresh.interval.ms": 100}
    with sync.Consumer(name, start="latest", settings=settings, **login) as consumer:
        add_partitions(broker.connection(), name, 2)
        with sync.Producer(**login) as producer:
            producer.send(name, b"new", partition=1)
        assert next(consumer).value == b"new"
        assert consumer.lag() == {(name, 0): 0, (name, 1): 0}
