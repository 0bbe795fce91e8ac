"""The SDK against this broker and Apache Kafka: the same works with both, transactions first of all."""

from __future__ import annotations

import asyncio

import pytest

from rivven.testing import Broker
from rivven_client import TEXT, Admin, Consumer, Producer, Unavailable, sync
from tests.shipped.apache_kafka import ApacheKafka


@pytest.fixture(scope="module", params=["rivven", pytest.param("kafka", marks=pytest.mark.nightly)])
def login(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory):
    if request.param == "rivven":
        with Broker() as broker:
            yield broker.settings_for("rivven")
        return
    java = request.getfixturevalue("java")
    with ApacheKafka(tmp_path_factory.mktemp("kafka"), java.tool_command) as kafka:
        yield {"servers": kafka.bootstrap, "tls": False}


@pytest.fixture(scope="module", autouse=True)
def _topics(login):
    with sync.Admin(**login) as admin:
        for name in ("from", "to"):
            admin.create_topic(name, partitions=1)


@pytest.mark.medium
async def test_uncommitted_sdk_records_are_never_seen_on_rivven_or_kafka(login):
    async with Producer(transactional_id="one", **login) as producer:
        async with producer.transaction():
            await producer.send("to", "committed")
        with pytest.raises(ZeroDivisionError):
            async with producer.transaction():
                await producer.send("to", "aborted")
                producer.send("to", "aborted without waiting for it")
                raise ZeroDivisionError
        async with producer.transaction():
            await producer.send("to", "committed too")
    async with Consumer("to", values=TEXT, **login) as consumer:
        assert [(await anext(consumer)).value for _ in range(2)] == ["committed", "committed too"]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(consumer), 1)


@pytest.mark.medium
async def test_sdk_transaction_commits_consumed_offsets_and_produced_records_together(login):
    """A copier that is interrupted between its records and its places copies each record once."""
    async with Producer(**login) as producer:
        await asyncio.gather(*(producer.send("from", str(number)) for number in range(100)))
    async with Admin(**login) as admin:
        await admin.create_topic("copied", partitions=1)
    copied = 0
    while copied < 100:
        async with (
            Producer(transactional_id="copier", **login) as producer,
            Consumer("from", group="copiers", commit="manual", values=TEXT, **login) as consumer,
        ):
            for interrupted in (False, True):
                if copied == 100:
                    break
                try:
                    async with producer.transaction() as transaction:
                        batch = await anext(consumer.batches(20))
                        for record in batch:
                            producer.send("copied", record.value)
                        transaction.consumed(consumer)
                        if interrupted:
                            raise Unavailable("cut off")
                    copied += len(batch)
                except Unavailable:
                    break
    async with Consumer("copied", values=TEXT, **login) as consumer:
        assert [(await anext(consumer)).value for _ in range(100)] == [str(number) for number in range(100)]


@pytest.mark.medium
def test_synchronous_sdk_works_on_rivven_and_kafka_without_an_event_loop(login):
    with sync.ResilientClient(**login) as client:
        client.admin.create_topic("plain", partitions=2)
        places = [client.send("plain", str(number), key="one") for number in range(10)]
        assert [place.offset for place in places] == list(range(10))
        with client.consumer("plain", values=TEXT, group="g") as consumer:
            assert [next(consumer).value for _ in range(10)] == [str(number) for number in range(10)]
            consumer.commit()
        assert [offset.lag for offset in client.admin.group("g").offsets] == [0, 0]
    with sync.Producer(transactional_id="two", **login) as producer:
        with producer.transaction():
            producer.send("plain", "a")
        with pytest.raises(KeyError), producer.transaction():
            producer.send("plain", "b")
            raise KeyError
