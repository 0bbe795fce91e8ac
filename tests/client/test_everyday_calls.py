"""The everyday calls of the SDK, each with its effect, in tests that `make quick` can afford.

The tests share one plaintext broker, and each uses topics and groups of its own.
"""

import asyncio
from datetime import UTC, datetime, timedelta

import pydantic
import pytest

from rivven_client import (
    JSON,
    TEXT,
    Admin,
    Avro,
    BadValue,
    Cache,
    Consumer,
    JsonSchema,
    PipelinedClient,
    Producer,
    Protobuf,
    Refused,
    ResilientClient,
    Worker,
    sync,
)
from tests.conformance.client import fresh
from tests.features.data_rules import samples

pytestmark = [pytest.mark.medium, pytest.mark.rivven(queues=["mails"])]

FUTURE = datetime(2136, 1, 31, tzinfo=UTC)


class Order(pydantic.BaseModel):
    id: int
    item: str


@pytest.fixture(scope="module")
def login(rivven_broker_module):
    return rivven_broker_module.settings_for("rivven")


@pytest.fixture(scope="module")
def admin(login):
    with sync.Admin(**login) as client:
        yield client


@pytest.fixture
def new_topic(admin, login):
    """Creates a topic with these values, and returns its name."""

    def created(*values):
        name = fresh("topic")
        admin.create_topic(name, partitions=1)
        if values:
            with sync.PipelinedClient(in_flight=1, **login) as producer:
                for value in values:
                    producer.submit(name, value)
        return name

    return created


@pytest.fixture
def stored(rivven_broker_module):
    """The values of a topic's committed records."""
    return lambda topic: [record.value for record in rivven_broker_module.records(topic)]


def test_failed_transaction_writes_nothing_and_its_input_comes_again(login, admin, new_topic, stored):
    questions, answers = new_topic("tea?"), new_topic()
    with (
        sync.Consumer(questions, group="repliers", commit="manual", **login) as consumer,
        sync.Producer(transactional_id="replier", **login) as producer,
    ):

        def reply(answer):
            record = next(consumer)
            with producer.transaction() as transaction:
                transaction.consumed(consumer)
                producer.send(answers, answer)
                if answer == "no":
                    raise LookupError
            return record.offset

        with pytest.raises(LookupError):
            reply("no")
        assert reply("yes") == 0
    assert stored(answers) == [b"yes"]
    assert [offset.committed for offset in admin.group("repliers").offsets] == [1]


async def test_async_transaction_stores_its_records_only_if_the_block_succeeds(login, new_topic, stored):
    topic = new_topic()
    async with Producer(transactional_id="writer", **login) as producer:

        async def write(value):
            async with producer.transaction():
                await producer.send(topic, value)
                if value == "lost":
                    raise LookupError

        with pytest.raises(LookupError):
            await write("lost")
        await write("kept")
        with pytest.raises(Refused):
            await producer.send(topic, "outside of a transaction")
    assert stored(topic) == [b"kept"]


async def test_async_pipeline_keeps_the_order_of_more_records_than_may_be_in_flight(login, new_topic, stored):
    topic = new_topic()
    async with PipelinedClient(values=JSON, in_flight=2, **login) as producer:
        for number in range(5):
            await producer.submit(topic, number)
        await producer.drain()
    assert stored(topic) == [b"0", b"1", b"2", b"3", b"4"]


async def test_async_consumer_goes_on_after_a_bad_value_and_commits_at_its_close(login, admin, new_topic):
    topic, assigned = new_topic("1", "{", "3", "4"), []
    async with Consumer(topic, group="counters", values=JSON, on_assigned=assigned.extend, **login) as reader:
        assert (await anext(reader)).value == 1
        with pytest.raises(BadValue):
            await anext(reader)
        assert (await anext(reader)).value == 3
        assert await reader.lag() == {(topic, 0): 1}
    assert assigned == [(topic, 0)]
    assert [offset.committed for offset in admin.group("counters").offsets] == [2]


@pytest.mark.parametrize(
    ("make_format", "value", "misfit"),
    [
        pytest.param(lambda: Avro(samples.ORDER), samples.TEA, {"id": "seven"}, id="avro"),
        pytest.param(lambda: JsonSchema(samples.ORDER_JSON), samples.TEA, {"id": "seven"}, id="json"),
        pytest.param(lambda: JsonSchema(Order), Order(**samples.TEA), samples.TEA, id="pydantic"),
        pytest.param(
            lambda: Protobuf(samples.generated("Order")),
            samples.generated("Order")(**samples.TEA),
            samples.TEA,
            id="protobuf",
        ),
    ],
)
def test_schema_format_returns_what_was_sent_and_refuses_a_value_that_does_not_fit(
    login, admin, new_topic, make_format, value, misfit
):
    topic = new_topic()
    with sync.Producer(values=make_format(), **login) as producer:
        with pytest.raises(Refused):
            producer.send(topic, misfit)
        producer.send(topic, value)
    with sync.Consumer(topic, values=make_format(), partitions=[0], **login) as consumer:
        assert next(consumer).value == value


async def test_async_worker_retries_a_failed_job_and_stops_when_the_queue_is_empty(login):
    attempts = []

    async def handle(job):
        attempts.append((job.value, job.deliveries))
        await asyncio.sleep(0)
        if job.deliveries == 1:
            raise ConnectionError

    async with Producer(**login) as producer:
        await producer.send("mails", "hello")
    worker = Worker("mails", group="mails", handler=handle, values=TEXT, retry_after_s=0.01, **login)
    await worker.run(until_empty=True)
    assert attempts == [("hello", 1), ("hello", 2)]


async def test_cache_returns_a_value_until_it_is_deleted(login, admin):
    admin.create_cache("themes", ttl=timedelta(hours=1))
    async with Cache("themes", values=JSON, **login) as cache:
        await cache.put("ann", {"dark": True}, ttl=timedelta(minutes=5))
        assert await cache.get("ann") == {"dark": True}
        await cache.delete("ann")
        assert await cache.get("ann") is None


async def test_resilient_client_sends_reads_and_administers_over_one_login(login, new_topic):
    topic = new_topic()
    async with ResilientClient(values=TEXT, **login) as client:
        await client.send(topic, "tea")
        async with client.consumer(topic, values=TEXT, partitions=[0]) as consumer:
            assert (await anext(consumer)).value == "tea"
        assert (await client.admin.topic(topic)).partitions[0].latest == 1


async def test_async_admin_changes_and_deletes_a_topic_and_a_group(login, new_topic):
    topic = new_topic("a", "b")
    async with Admin(**login) as admin:
        await admin.alter_topic(topic, {"retention.ms": "3600000"})
        assert (await admin.topic(topic)).settings == {"retention.ms": "3600000"}
        assert await admin.reset_group("latecomers", topic, FUTURE) == {0: 2}
        assert "latecomers" in [each.group for each in await admin.groups(all_kinds=True)]

        await admin.delete_group("latecomers")
        await admin.delete_topic(topic)
        assert "latecomers" not in [each.group for each in await admin.groups()]
        assert topic not in [each.name for each in await admin.topics()]
