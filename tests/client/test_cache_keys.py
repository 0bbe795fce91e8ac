"""A producer puts a cache's key where a get finds it, or refuses it and names the setting."""

from datetime import timedelta
from zlib import crc32

import pytest

import rivven_client
from rivven_client import Refused, sync
from rivven_client.admin.topics import describe_partitions
from rivven_client.producer import cache_partitions
from tests.cli.in_process import quick_broker
from tests.conformance.client import fresh
from tests.shipped.tenants import admin_of

pytestmark = pytest.mark.medium

KEYS = [f"user-{number}" for number in range(12)]
MURMUR2 = {"partitioner": "murmur2_random"}
SETTING = "partitioner.*murmur2_random"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with quick_broker(tmp_path_factory.mktemp("cache-keys")) as broker:
        with admin_of(broker) as admin:
            admin.create_topic("orders", partitions=3)
        yield broker


@pytest.fixture
def login(broker):
    return broker.connection().sdk()


@pytest.fixture
def cache(broker, login):
    with admin_of(broker) as admin:
        admin.create_cache(name := fresh("c"), timedelta(hours=1), partitions=3)
    with sync.Cache(name, **login, admin_url=broker.admin_url(), timeout_s=60) as cache:
        yield cache


# Each way sends an ordinary record first, so that the producer is on its fast path.


async def by_asyncio(topic, options):
    async with rivven_client.Producer(**options) as producer:
        await producer.send("orders", b"v")
        for key in KEYS:
            await producer.send(topic, b"v", key=key)


async def by_asyncio_pipeline(topic, options):
    async with rivven_client.PipelinedClient(**options) as client:
        await client.submit("orders", b"v")
        for key in KEYS:
            await client.submit(topic, b"v", key=key)
        await client.drain()


async def by_asyncio_resilient(topic, options):
    async with rivven_client.ResilientClient(**options) as client:
        await client.send("orders", b"v")
        for key in KEYS:
            await client.send(topic, b"v", key=key)


async def by_blocking(topic, options):
    with sync.Producer(**options) as producer:
        producer.send("orders", b"v")
        for key in KEYS:
            producer.send(topic, b"v", key=key, headers={"a": "b"})


async def by_blocking_pipeline(topic, options):
    with sync.PipelinedClient(**options) as client:
        client.submit("orders", b"v")
        for key in KEYS:
            client.submit(topic, b"v", key=key)
        client.drain()


async def by_transaction(topic, options):
    with sync.Producer(transactional_id=fresh("x"), **options) as producer, producer.transaction():
        producer.send("orders", b"v")
        for key in KEYS:
            producer.send(topic, b"v", key=key)


@pytest.mark.parametrize(
    "send",
    [
        by_asyncio,
        by_asyncio_pipeline,
        by_asyncio_resilient,
        by_blocking,
        by_blocking_pipeline,
        by_transaction,
    ],
)
async def test_cache_key_is_refused_until_the_producer_has_the_setting(broker, login, cache, send):
    topic = f"cache.{cache.name}"
    with pytest.raises(Refused, match=SETTING):
        await send(topic, login)
    with admin_of(broker) as admin:
        assert [each.latest for each in describe_partitions(admin.connection, topic)] == [0, 0, 0]
    await send(topic, {**login, "settings": MURMUR2})
    broker.until(lambda: [cache.get(key) for key in KEYS] == [b"v"] * len(KEYS))


def test_other_topics_keep_crc32_and_a_named_partition_opens_no_way_for_other_keys(login, cache):
    topic = f"cache.{cache.name}"
    with sync.Producer(**login, settings={"partitioner": "consistent_random"}) as producer:
        assert producer.send(topic, b"v", key="k", partition=2).partition == 2
        with pytest.raises(Refused, match=SETTING):
            producer.send(topic, None, key="k")
    with sync.Producer(**login) as producer:
        for key in KEYS:
            assert producer.send("orders", b"v", key=key).partition == crc32(key.encode()) % 3


@pytest.mark.parametrize("send", [by_asyncio, by_blocking_pipeline, by_transaction])
async def test_cache_of_one_partition_takes_any_key(broker, login, send):
    with admin_of(broker) as admin:
        admin.create_cache(name := fresh("c"), timedelta(hours=1), partitions=1)
    await send(f"cache.{name}", login)
    with sync.Cache(name, **login, admin_url=broker.admin_url(), timeout_s=60) as cache:
        broker.until(lambda: [cache.get(key) for key in KEYS] == [b"v"] * len(KEYS))


def test_keys_are_refused_once_the_cache_has_grown(broker, login, monkeypatch):
    monkeypatch.setattr(cache_partitions, "KNOWN_S", 0.2)

    def is_refused():
        try:
            producer.send(topic, b"v", key="k")
        except Refused:
            return True
        return False

    with admin_of(broker) as admin, sync.Producer(**login) as producer:
        admin.create_topic(topic := f"cache.{fresh('c')}", partitions=1)
        assert not is_refused()
        admin.add_partitions(topic, 2)
        broker.until(is_refused)
