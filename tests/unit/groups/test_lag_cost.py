"""The lag of many groups on one wide topic costs commits plus partitions, and not their product."""

import asyncio
import json
import sys
from types import SimpleNamespace as Fake
from uuid import uuid4

from rivven.api.offsets import EARLIEST
from rivven.background.consumer_lag import ConsumerLag
from rivven.groups.events import CommittedOffset
from rivven.http.console.groups import GroupRoutes, GroupsQuery
from rivven.http.views.consumers import Consumers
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


def answer_with(result):
    async def answer(*_arguments):
        return result

    return answer


def list_groups(monkeypatch, topics, **query):
    """Returns the console's rows, the number of lags computed, and the partitions whose bounds it fetched."""
    asked = []

    async def list_offsets(_call, partitions, timestamp):
        asked.extend(partitions)
        return dict.fromkeys(partitions, START if timestamp == EARLIEST else END)

    image = Fake(topics=dict.fromkeys(topics, Fake(partitions=PARTITIONS)))
    kafka = Fake(offsets=list_offsets, metadata=Fake(image=image))
    facts = {"group_type": "classic", "group_state": "Empty", "protocol_type": "consumer"}
    groups = {name: Fake(group_id=name, **facts) for name in GROUPS}
    positions = {name: {(topic, 0): COMMITTED for topic in topics} for name in GROUPS}
    monkeypatch.setattr(Consumers, "list_on_all_nodes", answer_with((groups, False)))
    monkeypatch.setattr(Consumers, "positions", answer_with(positions))
    monkeypatch.setattr(Consumers, "active_members", answer_with({}))
    call = Fake(query=GroupsQuery(**query), stored_topic=str)
    answer, count = run_and_count_lags(GroupRoutes(kafka, None, None).listing(call))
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
    topic = Fake(topic_id=uuid4(), partitions=PARTITIONS)
    machine = Fake(
        consumer_groups={},
        stored=dict.fromkeys(GROUPS, Fake(protocol_type="consumer", members=[])),
        group_ids=lambda: GROUPS,
        offsets_of=lambda _group: {"a": {0: CommittedOffset(COMMITTED, 0, "", 0)}},
    )
    image = Fake(
        topics={"a": topic},
        topics_by_id={topic.topic_id: topic},
        realms=Fake(tenants={}),
        translation_for=lambda _group: Fake(knows=bool, local_topic=str),
    )
    shown = []
    services = Fake(
        membership=None,
        groups=Fake(committed=lambda: [machine], share_groups=list),
        metadata=Fake(image=image),
        metrics=Fake(lag=Fake(show=lambda *arguments: shown.extend(arguments), show_jobs=lambda *_: None)),
    )
    bounds = {topic.topic_id: dict.fromkeys(range(PARTITIONS), (START, END))}
    monkeypatch.setattr(ConsumerLag, "offset_bounds", answer_with(bounds))

    _, count = run_and_count_lags(ConsumerLag(services)._measure())
    series, omitted, unknown = shown
    assert (dict(series), omitted, unknown) == ({(name, "a"): LAG for name in GROUPS}, 0, 0)
    assert count == len(GROUPS) + PARTITIONS
