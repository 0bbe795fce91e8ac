"""What requests and answers are charged with, by kind of request."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from rivven.api.request_context import RequestContext
from rivven.api.throttling import GROUP_APIS, Throttling, Usage, measure_loop_time
from rivven.clock import SystemClock
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.rights.quotas import (
    FETCH_BYTES,
    PRODUCE_BYTES,
    REQUEST_PERCENT,
    Quotas,
    RequestRates,
)
from rivven.types import QuotaEntity
from tests.unit.api import requests
from tests.unit.api.throttling import Heard


class World:
    def __init__(self, entity: QuotaEntity = (("user", "alice"),), **values: float) -> None:
        self.heard = Heard()
        table = {entity: values} if values else {}
        self.throttling = Throttling(
            Quotas(lambda: (1, table), RequestRates()),
            SystemClock(),
            self.heard,
        )

    def context(self, key: ApiKey) -> RequestContext:
        context = requests.context()
        context.api_key = key
        return context


def produce(size: int, *topics: str) -> Any:
    data = m.ProduceRequest.PartitionProduceData
    return m.ProduceRequest(
        topic_data=[
            m.ProduceRequest.TopicProduceData(
                name=topic, partition_data=[data(index=0, records=b"x" * size), data(index=1, records=None)]
            )
            for topic in topics
        ]
    )


def test_throttling_measures_nothing_while_no_quota_is_set() -> None:
    assert World().throttling.begin() is None


def test_produced_bytes_are_charged_before_the_handler_and_the_response_has_the_throttle() -> None:
    world = World(**{PRODUCE_BYTES: 100.0})
    request, context = produce(150, "a", "b"), world.context(ApiKey.PRODUCE)
    usage = world.throttling.begin()
    assert usage is not None
    assert world.throttling.charge_produced(context, usage, request) == pytest.approx(2000, abs=50)
    assert world.throttling.charge(context, usage, request, None) == usage.throttle_ms
    assert world.heard.quotas == [PRODUCE_BYTES]


def test_overlong_topic_names_are_charged_together_and_to_no_topic_quota() -> None:
    world = World((("topic", None),), **{PRODUCE_BYTES: 100.0})
    topic = "t" * 249
    request, context = produce(60, topic + "xy", topic + "xz"), world.context(ApiKey.PRODUCE)
    usage = world.throttling.begin()
    assert usage is not None
    assert world.throttling.charge_produced(context, usage, request) == pytest.approx(200, abs=50)
    request = produce(60, topic)
    usage = world.throttling.begin()
    assert usage is not None
    assert world.throttling.charge_produced(context, usage, request) == 0


def test_topic_quota_is_charged_only_with_the_bytes_produced_to_that_topic() -> None:
    world = World((("topic", "a"),), **{PRODUCE_BYTES: 100.0})
    request, context = produce(150, "a", "b"), world.context(ApiKey.PRODUCE)
    usage = world.throttling.begin()
    assert usage is not None
    assert world.throttling.charge_produced(context, usage, request) == pytest.approx(500, abs=50)
    assert world.heard.quotas == [f"topic_{PRODUCE_BYTES}"]


def test_fetch_quota_is_charged_with_the_bytes_of_the_response() -> None:
    world = World(**{FETCH_BYTES: 100.0})
    topic = m.FetchResponse.FetchableTopicResponse
    entry = m.FetchResponse.PartitionData
    answer = m.FetchResponse(
        responses=[
            topic(topic="a", partitions=[entry(records=b"x" * 100), entry(records=[b"y" * 30, b"z" * 20])]),
            topic(topic="b", partitions=[entry(records=None)]),
        ]
    )
    charged = world.throttling.charge(world.context(ApiKey.FETCH), Usage(), m.FetchRequest(), answer)
    assert charged == pytest.approx(500, abs=50)


def test_request_quota_is_charged_as_a_percentage_of_event_loop_time() -> None:
    world = World(**{REQUEST_PERCENT: 10.0})
    usage = Usage()
    usage.busy_s = 0.3  # three seconds' worth of a tenth
    charged = world.throttling.charge(
        world.context(ApiKey.METADATA), usage, m.MetadataRequest(), SimpleNamespace()
    )
    assert charged == pytest.approx(2000, abs=50)
    assert world.heard.quotas == [REQUEST_PERCENT]


@pytest.mark.parametrize("key", sorted(GROUP_APIS), ids=lambda key: key.name)
def test_quota_throttling_delays_group_heartbeats_and_joins_only_briefly(key: ApiKey) -> None:
    world = World(**{REQUEST_PERCENT: 10.0})
    usage = Usage()
    usage.busy_s = 5
    assert world.throttling.charge(world.context(key), usage, SimpleNamespace(), SimpleNamespace()) == 1000
    again = world.throttling.charge(
        world.context(ApiKey.METADATA), Usage(), m.MetadataRequest(), SimpleNamespace()
    )
    assert again == 10_000, "the debt is not forgiven"


async def test_busy_time_measurement_counts_work_and_not_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    usage, passed = Usage(), list[int]()
    monkeypatch.setattr("rivven.api.throttling.time", SimpleNamespace(perf_counter=lambda: sum(passed)))

    async def work() -> str:
        passed.append(1)
        asyncio.get_running_loop().call_soon(passed.append, 60)
        await asyncio.sleep(0)
        passed.append(2)
        return "done"

    assert await measure_loop_time(work(), usage) == "done"
    assert passed == [1, 60, 2]
    assert usage.busy_s == 3


async def test_busy_time_measurement_passes_on_errors_and_cancellation() -> None:
    async def fail() -> None:
        await asyncio.sleep(0)
        raise ValueError("no")

    with pytest.raises(ValueError, match="no"):
        await measure_loop_time(fail(), Usage())

    async def wait() -> None:
        await asyncio.Event().wait()

    async def busy() -> None:
        await measure_loop_time(wait(), Usage())

    task = asyncio.ensure_future(busy())
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def test_quota_buckets_of_a_connection_follow_changes_of_quotas_and_topics() -> None:
    stored = [(1, {(("user", "bob"),): {FETCH_BYTES: 1.0}})]
    throttling = Throttling(Quotas(lambda: stored[-1], RequestRates()), SystemClock(), Heard())
    context = World().context(ApiKey.FETCH)

    def throttled(topic: str) -> bool:
        data = m.FetchResponse.PartitionData(records=bytes(1000))
        entry = m.FetchResponse.FetchableTopicResponse(topic=topic, partitions=[data])
        return throttling.charge(context, Usage(), m.FetchRequest(), m.FetchResponse(responses=[entry])) > 0

    assert not throttled("a")
    stored.append((2, {(("topic", "a"),): {FETCH_BYTES: 1.0}}))
    throttling.refresh()
    assert [throttled(topic) for topic in "aaba"] == [True, True, False, True]
    stored.append((3, {}))
    throttling.refresh()
    assert not throttled("a")


def test_connection_that_alternates_between_apis_finds_its_quota_buckets_once_for_each_change() -> None:
    stored, reads = [(1, {(("user", "bob"),): {PRODUCE_BYTES: 1.0}})], list[None]()
    quotas = Quotas(lambda: reads.append(None) or stored[-1], RequestRates())
    throttling, context = Throttling(quotas, SystemClock(), Heard()), requests.context()

    def throttled(topic: str) -> bool:
        request, usage = produce(1000, topic), Usage()
        throttling.charge_produced(context, usage, request)
        assert throttling.charge(context, Usage(), m.EndTxnRequest(), m.EndTxnResponse()) == 0
        return throttling.charge(context, usage, request, None) > 0

    assert not throttled("a")
    reads.clear()
    assert not throttled("a") and not reads
    stored.append((2, {(("topic", "a"),): {PRODUCE_BYTES: 1.0}}))
    throttling.refresh()
    assert [throttled(topic) for topic in "aaba"] == [True, True, False, True]
    stored.append((3, {}))
    throttling.refresh()
    assert not throttled("a")
