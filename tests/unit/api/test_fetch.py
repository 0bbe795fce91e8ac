"""Fetch parks, wakes, reads and accounts for every byte it holds."""

import asyncio
import sys
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any
from uuid import UUID, uuid4

import pytest

from rivven.api.fetch import check_leader_epoch, fetch_failed
from rivven.api.fetch_sessions import IDLE_SECONDS
from rivven.core.time_slices import Scheduler
from rivven.errors import ErrorCode as E
from rivven.errors import RivvenError
from rivven.protocol import messages as m
from rivven.rights.authorizer import Action, Decision, Subject
from rivven.testing.files import Fault
from rivven.types import Operation, Principal, ResourceType
from tests.unit.api.fetching import DenyLater, Fetched
from tests.unit.api.requests import context, fetch
from tests.unit.cluster.data_plane import View, append
from tests.unit.waiting import until


async def parked(partition) -> None:
    """Let a fetch reach its wait. On a busy machine it uses up some time slices on the way."""
    for _ in range(100):
        await asyncio.sleep(0)
    assert partition._fetch_waiters


async def test_fetch_is_answered_at_once_when_its_principal_has_too_many_parked_partitions(
    monkeypatch,
) -> None:
    monkeypatch.setattr("rivven.api.fetch.WAITING_PARTITIONS_MAX", 10)
    fetched = Fetched()
    partition, request = await fetched.plane.partition(), fetch("t", 0, max_wait_ms=60_000, min_bytes=1)
    own = [fetched.begin(request) for _ in range(10)]
    await parked(partition)
    other = context(12)
    other.access.subject = Subject(Principal("User", "other"), "::1", "l")
    others = asyncio.ensure_future(fetched.handler.fetch(other, request))
    await parked(partition)
    # A fetch whose time slice ends on a busy machine parks last, so any of the ten may be the one.
    await until(lambda: any(task.done() for task in own))
    assert (sum(task.done() for task in own), others.done()) == (1, False)
    for task in (*own, others):
        task.cancel()
    await asyncio.gather(*own, others, return_exceptions=True)
    again = fetched.begin(request)
    await parked(partition)
    again.cancel()


@pytest.fixture
def fetched() -> Fetched:
    return Fetched()


def size_of(entry: Any) -> int:
    return sum(map(len, entry.records))


async def test_fetch_does_not_return_records_that_are_not_yet_durable(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    append(partition, b"a")
    entry = (await fetched.handler.fetch(fetched.context_of(), fetch("t", 0))).responses[0].partitions[0]
    assert (entry.high_watermark, size_of(entry)) == (0, 0)
    await fetched.plane.settle()
    entry = await fetched.fetch(fetch("t", 0))
    assert entry.high_watermark == 1
    assert size_of(entry) > 60


async def test_parked_fetch_is_answered_when_records_are_committed(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    task = fetched.begin(fetch("t", 0, max_wait_ms=60_000))
    await parked(partition)
    append(partition, b"a")
    await asyncio.sleep(0)
    assert not task.done()
    entry = (await fetched.plane.run(task)).responses[0].partitions[0]
    assert size_of(entry) > 60


async def test_a_parked_fetch_is_authorised_again_before_it_answers(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    rights = DenyLater()
    asked = context(12, rights)
    task = asyncio.ensure_future(fetched.handler.fetch(asked, fetch("t", 0, max_wait_ms=60_000)))
    await parked(partition)
    rights.denied = True
    await asyncio.sleep(0)
    assert not task.done(), "a revoked grant wakes nobody"
    append(partition, b"secret")
    entry = (await fetched.plane.run(task)).responses[0].partitions[0]
    assert (entry.error_code, entry.high_watermark, bytes(entry.records)) == (
        E.TOPIC_AUTHORIZATION_FAILED,
        -1,
        b"",
    )
    assert asked.lease is None, "nothing was read for it"


async def test_fetch_that_never_waited_is_authorised_only_once(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    append(partition, b"a")
    await fetched.plane.settle()
    rights = DenyLater()
    answer = await fetched.plane.run(
        fetched.handler.fetch(context(12, rights), fetch("t", 0, max_wait_ms=60_000))
    )
    assert size_of(answer.responses[0].partitions[0]) > 60
    assert rights.asked == 1


async def test_fetch_response_is_fully_charged_to_the_memory_budget_even_if_it_exceeds_its_grant(
    fetched: Fetched,
) -> None:
    partition = await fetched.plane.partition()
    append(partition, b"v" * 5000)
    append(partition, b"v" * 5000)
    await fetched.plane.settle()
    entry = await fetched.fetch(fetch("t", 0, max_bytes=10))
    lease = fetched.context.lease
    assert 5000 < size_of(entry) < 10_000
    assert lease.granted == fetched.budget.used_bytes == size_of(entry)
    assert fetched.counted == [size_of(entry)]
    lease.release()
    assert fetched.budget.used_bytes == 0


async def test_log_failure_answers_parked_fetches(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    task = fetched.begin(fetch("t", 0, max_wait_ms=60_000))
    await parked(partition)
    fetched.plane.files.faults.append(Fault("sync", path=".log"))
    append(partition, b"a")
    entry = (await fetched.plane.run(task)).responses[0].partitions[0]
    assert entry.error_code == E.KAFKA_STORAGE_ERROR


async def test_topic_deletion_answers_parked_fetches(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    task = fetched.begin(fetch("t", 0, max_wait_ms=60_000))
    await parked(partition)
    partition.retire()
    entry = (await fetched.plane.run(task)).responses[0].partitions[0]
    assert entry.error_code == E.UNKNOWN_TOPIC_OR_PARTITION


async def test_cancelled_fetch_is_removed_from_the_waiters_of_its_partitions(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    task = fetched.begin(fetch("t", 0, max_wait_ms=60_000))
    await parked(partition)
    assert partition._fetch_waiters
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not partition._fetch_waiters


async def test_parked_fetch_is_answered_when_its_wait_time_passes(fetched: Fetched) -> None:
    await fetched.plane.partition()
    answer = await asyncio.wait_for(fetched.begin(fetch("t", 0, max_wait_ms=10)), 5)
    assert size_of(answer.responses[0].partitions[0]) == 0


async def test_fetch_of_a_diverged_client_returns_the_point_of_divergence(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    append(partition, b"a")
    await fetched.plane.settle()
    entry = await fetched.fetch(fetch("t", 1, last_fetched_epoch=0))
    assert (entry.error_code, entry.diverging_epoch) == (0, None)
    entry = await fetched.fetch(fetch("t", 5, last_fetched_epoch=0, max_wait_ms=60_000))
    assert (entry.error_code, size_of(entry)) == (0, 0)
    assert (entry.diverging_epoch.epoch, entry.diverging_epoch.end_offset) == (0, 1)


@pytest.mark.parametrize(
    ("epoch", "code"), [(-1, None), (3, None), (2, E.FENCED_LEADER_EPOCH), (4, E.UNKNOWN_LEADER_EPOCH)]
)
def test_leader_epoch_check_refuses_older_and_newer_epochs(epoch: int, code: E | None) -> None:
    partition: Any = SimpleNamespace(leader_epoch=3)
    if code is None:
        check_leader_epoch(partition, epoch)
        return
    with pytest.raises(RivvenError) as caught:
        check_leader_epoch(partition, epoch)
    assert caught.value.code is code


# -- topics by id --------------------------------------------------------------------------------------------


class Rights:
    """An engine that allows some operations."""

    def __init__(self, *allowed: Operation) -> None:
        self.allowed = allowed

    def authorize(self, _subject: Subject, actions: Sequence[Action]) -> list[Decision]:
        return [
            Decision.allow("") if action.operation in self.allowed else Decision.deny("")
            for action in actions
        ]

    def authorize_any(self, _subject: Subject, _operation: Operation, _kind: ResourceType) -> Decision:
        return Decision.deny("not asked here")


def by_id(topic_id: UUID, **arguments: Any) -> Any:
    request = fetch("", 0, **arguments)
    request.topics[0].topic_id = topic_id
    return request


async def entry_by_id(fetched: Fetched, topic_id: UUID, *allowed: Operation) -> Any:
    answer = await fetched.plane.run(
        fetched.handler.fetch(context(13, Rights(*allowed), fetched.plane.image), by_id(topic_id))
    )
    assert answer.responses[0].topic_id == topic_id
    return answer.responses[0].partitions[0]


async def test_fetch_finds_a_topic_by_its_id(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    append(partition, b"a")
    await fetched.plane.settle()
    assert size_of(await entry_by_id(fetched, partition.topic_id, Operation.READ)) > 60


async def test_fetch_by_id_denies_a_topic_that_the_user_may_not_describe(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    append(partition, b"a")
    await fetched.plane.settle()
    hidden, unknown = [await entry_by_id(fetched, item) for item in (partition.topic_id, uuid4())]
    assert (hidden.error_code, unknown.error_code) == (E.TOPIC_AUTHORIZATION_FAILED, E.UNKNOWN_TOPIC_ID)
    assert not hidden.records
    assert len(fetched.refused) == 1, "the metrics tell one from the other"
    seen = await entry_by_id(fetched, partition.topic_id, Operation.DESCRIBE)
    assert (seen.error_code, seen.records) == (E.TOPIC_AUTHORIZATION_FAILED, b"")


async def test_fetch_by_id_never_reads_another_topic_of_the_same_name(fetched: Fetched) -> None:
    await fetched.plane.partition()
    again = fetched.plane.image.topics["t"] = View("t")  # committed, not hosted yet
    entry = await entry_by_id(fetched, again.topic_id, Operation.READ)
    assert entry.error_code == E.UNKNOWN_TOPIC_OR_PARTITION


# -- sessions ------------------------------------------------------------------------------------------------


async def said(fetched: Fetched, request: Any, version: int = 12) -> Any:
    return await fetched.plane.run(fetched.handler.fetch(context(version), request))


async def test_fetch_session_returns_only_what_is_new(fetched: Fetched) -> None:
    for name in ("t", "u"):
        await fetched.plane.topic(name, 2)
    request = fetch("t", 0, session_epoch=0)
    request.topics += fetch("u", 0).topics
    answer = await said(fetched, request)
    assert [topic.topic for topic in answer.responses] == ["t", "u"]
    session = answer.session_id
    assert session > 0
    nothing = m.FetchRequest(session_id=session, session_epoch=1)
    assert (await said(fetched, nothing)).responses == []
    partition = fetched.plane.replicas.partition("u", 0)
    assert partition is not None
    append(partition, b"a")
    await fetched.plane.settle()
    answer = await said(fetched, m.FetchRequest(session_id=session, session_epoch=2))
    assert [(topic.topic, len(topic.partitions)) for topic in answer.responses] == [("u", 1)]
    forgetting = m.FetchRequest(session_id=session, session_epoch=3)
    forgetting.forgotten_topics_data = [m.FetchRequest.ForgottenTopic(topic="u", partitions=[0])]
    answer = await said(fetched, forgetting)
    assert (answer.session_id, answer.responses) == (session, [])


async def test_parked_fetch_has_exclusive_use_of_its_session(fetched: Fetched) -> None:
    partition = await fetched.plane.partition()
    session = (await said(fetched, fetch("t", 0, session_epoch=0))).session_id
    going_on = {"session_id": session, "min_bytes": 1, "max_wait_ms": 60_000}
    task = fetched.begin(m.FetchRequest(session_epoch=1, **going_on))
    await parked(partition)
    refused = await said(fetched, m.FetchRequest(session_epoch=2, **going_on))
    assert refused.error_code == E.INVALID_FETCH_SESSION_EPOCH
    append(partition, b"a")
    answer = await fetched.plane.run(task)
    assert (answer.session_id, size_of(answer.responses[0].partitions[0]) > 60) == (session, True)


def wide(count: int, **fields: Any) -> Any:
    request = fetch("t", 0, **fields)
    request.topics[0].partitions = [
        m.FetchRequest.FetchPartition(partition=index, partition_max_bytes=1 << 20) for index in range(count)
    ]
    return request


@pytest.mark.parametrize("in_session", [True, False])
async def test_incremental_fetch_does_no_work_for_unchanged_partitions(in_session: bool) -> None:
    calls = []
    for size in (10, 60):
        fetched, asking = Fetched(), context(12)
        await fetched.plane.topic("t", size)
        Scheduler(60).begin()
        first = await fetched.handler.fetch(asking, wide(size, session_epoch=0 if in_session else -1))
        later = [fetch("t", 0, session_id=first.session_id, session_epoch=epoch) for epoch in (1, 2)]
        await fetched.handler.fetch(asking, later[0] if in_session else wide(size))
        append(fetched.plane.replicas.leader("t", 7), b"a")
        await fetched.plane.settle()
        request, events = later[1] if in_session else wide(size), []
        sys.setprofile(lambda at, event, _, seen=events: seen.append((event, at.f_code.co_filename)))
        try:
            [topic] = (await fetched.handler.fetch(asking, request)).responses
        finally:
            sys.setprofile(None)
        assert [entry.partition_index for entry in topic.partitions if entry.records] == [7]
        assert len(topic.partitions) == (1 if in_session else size)
        calls.append(sum(event == "call" and "/api/fetch" in file for event, file in events))
    assert calls[0] == calls[1]


async def test_idle_fetch_session_stops_watching_its_partition_but_misses_no_records(
    fetched: Fetched,
) -> None:
    partition = await fetched.plane.partition()
    session = (await said(fetched, fetch("t", 0, session_epoch=0))).session_id
    assert not (await said(fetched, m.FetchRequest(session_id=session, session_epoch=1))).responses
    for _ in range(2):
        assert partition._fetch_waiters
        append(partition, b"a")
        await fetched.plane.settle()
    assert not partition._fetch_waiters
    answer = await said(fetched, m.FetchRequest(session_id=session, session_epoch=2, max_bytes=1000))
    assert answer.responses[0].partitions[0].high_watermark == 2


async def test_refused_or_evicted_fetch_sessions_stop_watching_their_partitions(fetched: Fetched) -> None:
    fetched.sessions._sessions_max = 1
    partition = await fetched.plane.partition()
    assert [(await said(fetched, fetch("t", 0, session_epoch=0))).session_id for _ in range(2)] == [1, 0]
    [first] = partition._fetch_waiters
    first.session.used_s -= IDLE_SECONDS
    assert (await said(fetched, fetch("t", 0, session_epoch=0))).session_id == 2
    assert [want.session.id for want in partition._fetch_waiters] == [2]


async def test_cancelled_fetch_cannot_grow_a_session_beyond_its_counted_size(fetched: Fetched) -> None:
    await fetched.plane.topic("t", 2)
    session = (await said(fetched, fetch("t", 0, session_epoch=0))).session_id
    task = fetched.begin(wide(2, session_id=session, session_epoch=1, max_wait_ms=60_000))
    await parked(fetched.plane.replicas.leader("t", 1))
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert not len(fetched.sessions) and not any(each._fetch_waiters for each in fetched.plane.replicas)


@pytest.mark.parametrize("version", [4, 7, 13])
def test_fetch_response_of_every_version_can_carry_an_unexpected_error(version: int) -> None:
    answer = fetch_failed(fetch("t", 0), version, E.UNKNOWN_SERVER_ERROR)
    said = answer.error_code if version >= 7 else answer.responses[0].partitions[0].error_code
    assert said == E.UNKNOWN_SERVER_ERROR


@pytest.mark.parametrize("cached", [True, False])
async def test_bytes_for_min_bytes_are_counted_between_the_batches_of_both_offsets(
    fetched: Fetched, monkeypatch, cached: bool
) -> None:
    partition = await fetched.plane.partition()
    for _ in range(10):
        append(partition, b"v" * 200)
    await fetched.plane.settle()
    if not cached:
        monkeypatch.setattr("rivven.log.reader.LogReader._read_cached", lambda *_, spans: None)
    assert await fetched.plane.run(partition.count_bytes(3, 8, 1 << 20)) == partition.log.size_bytes // 2
