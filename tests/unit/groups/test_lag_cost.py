"""The lag of many groups on one wide topic costs commits plus partitions, and not their product."""

import asyncio
import json
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock
from uuid import uuid4

from rivven.api.offsets import EARLIEST
from rivven.app.consumer_lag import ConsumerLag
from rivven.groups.events import CommittedOffset
from rivven.http.console.consumers import Consumers
from rivven.http.console.groups import GroupRoutes, GroupsQuery
from rivven_shared.lag import lag_of

GROUPS = [f"g{number}" for number in range(40)]
PARTITIONS = 100
START, COMMITTED, END = 2, 9, 10
LAG = (PARTITIONS - 1) * (END - START) + END - COMMITTED


def run_and_count_lags(work):
    """Returns a coroutine's result, and how often it has computed the lag of a partition."""
    count = 0

    def on_event(frame, event, _argument):
        nonlocal count
        count += event == "call" and frame.f_code is lag_of.__code__

    earlier = sys.getprofile()
    sys.setprofile(on_event)
    try:
        result = asyncio.run(work)
    finally:
        sys.setprofile(earlier)
    return result, count


def list_groups(monkeypatch, topics, **query):
    """Returns the console's rows, the number of lags computed, and the partitions whose bounds it fetched."""
    asked = []

    async def list_offsets(_call, partitions, timestamp):
        asked.extend(partitions)
        return dict.fromkeys(partitions, START if timestamp == EARLIEST else END)

    kafka = Mock(offsets=list_offsets)
    kafka.metadata.image.topics = dict.fromkeys(topics, SimpleNamespace(partitions=PARTITIONS))
    facts = {"group_type": "classic", "group_state": "Empty", "protocol_type": "consumer"}
    groups = {name: SimpleNamespace(group_id=name, **facts) for name in GROUPS}
    positions = {name: {(topic, 0): COMMITTED for topic in topics} for name in GROUPS}
    monkeypatch.setattr(Consumers, "list_on_all_nodes", AsyncMock(return_value=(groups, False)))
    monkeypatch.setattr(Consumers, "positions", AsyncMock(return_value=positions))
    monkeypatch.setattr(Consumers, "active_members", AsyncMock(return_value={}))
    call = SimpleNamespace(query=GroupsQuery(**query), stored_topic=str)
    answer, count = run_and_count_lags(GroupRoutes(kafka, Mock(), Mock()).listing(call))
    return json.loads(answer.body)["items"], count, asked


def test_console_lists_groups_without_a_lag_for_each_of_their_partitions(monkeypatch):
    rows, count, asked = list_groups(monkeypatch, ["a", "b"], sort="lag")
    assert [(row["topics"], row["lag"]) for row in rows] == [(["a", "b"], 2 * LAG)] * len(GROUPS)
    assert count == 2 * (len(GROUPS) + PARTITIONS)
    assert len(asked) == 2 * len(set(asked)) == 4 * PARTITIONS, "each start and each end is fetched once"


def test_console_spends_nothing_on_topics_that_its_filter_excludes(monkeypatch):
    rows, count, asked = list_groups(monkeypatch, ["a", "b"], topic="b")
    assert [(row["topics"], row["lag"]) for row in rows] == [(["b"], LAG)] * len(GROUPS)
    assert count == len(GROUPS) + PARTITIONS
    assert {topic for topic, _ in asked} == {"b"}


def test_scrape_computes_no_lag_for_each_partition_of_each_group(monkeypatch):
    topic = SimpleNamespace(topic_id=uuid4(), partitions=PARTITIONS)
    machine = Mock(
        consumer_groups={}, stored=dict.fromkeys(GROUPS, Mock(protocol_type="consumer", members=[]))
    )
    machine.group_ids.return_value = GROUPS
    machine.offsets_of.return_value = {"a": {0: CommittedOffset(COMMITTED, 0, "", 0)}}
    services = Mock(membership=None)
    services.groups.committed.return_value = [machine]
    services.groups.share_groups.return_value = []
    image = services.metadata.image
    image.topics, image.topics_by_id, image.realms.tenants = {"a": topic}, {topic.topic_id: topic}, {}
    image.translation_for.return_value.local_topic = str
    bounds = {topic.topic_id: dict.fromkeys(range(PARTITIONS), (START, END))}
    monkeypatch.setattr(ConsumerLag, "_offset_bounds", AsyncMock(return_value=bounds))

    _, count = run_and_count_lags(ConsumerLag(services)._measure())
    series, omitted, unknown = services.metrics.lag.show.call_args.args
    assert (dict(series), omitted, unknown) == ({(name, "a"): LAG for name in GROUPS}, 0, 0)
    assert count == len(GROUPS) + PARTITIONS
