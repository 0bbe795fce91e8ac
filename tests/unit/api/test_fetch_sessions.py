"""What a fetch may go on with, what it ends, and what all sessions together may hold."""

from __future__ import annotations

from itertools import count
from typing import Any
from uuid import UUID

import pytest

from rivven.api.fetch_sessions import (
    EPOCH_MAX,
    IDLE_SECONDS,
    PARTITIONS_OF_ONE_MAX,
    FetchSession,
    FetchSessions,
)
from rivven.errors import ErrorCode as E
from rivven.errors import RivvenError
from rivven.protocol import messages as m
from rivven.types import Principal

ALICE, BOB = Principal("User", "alice"), Principal("User", "bob")


def request(session: int = 0, epoch: int = 0, *partitions: int, topic_id: UUID | None = None) -> Any:
    asked = [m.FetchRequest.FetchPartition(partition=index) for index in partitions]
    topic = m.FetchRequest.FetchTopic(topic="t", partitions=asked)
    if topic_id is not None:
        topic.topic_id = topic_id
    return m.FetchRequest(session_id=session, session_epoch=epoch, topics=[topic] if asked else [])


def begun(sessions: FetchSessions, *partitions: int, owner: Principal = ALICE, now_s: float = 0) -> int:
    """The id of a new session, 0 when there is no room."""
    asked = request(0, 0, *partitions or (0,))
    session = sessions.open_or_continue(owner, False, asked)
    assert session is not None
    list(session.update(asked))
    return sessions.keep(session, now_s)


def refusal(sessions: FetchSessions, asked: Any, owner: Principal = ALICE, *, by_id: bool = False) -> E:
    with pytest.raises(RivvenError) as caught:
        sessions.open_or_continue(owner, by_id, asked)
    return caught.value.code


@pytest.fixture
def sessions() -> FetchSessions:
    return FetchSessions(count(100).__next__, sessions_max=2, partitions_max=10)


class TestWhatGoesOn:
    def test_fetch_session_continues_with_the_next_epoch(self, sessions: FetchSessions) -> None:
        session = begun(sessions)
        for epoch in (1, 2):
            going_on = sessions.open_or_continue(ALICE, False, request(session, epoch))
            assert going_on is not None
            assert sessions.keep(going_on, 0) == session

    def test_fetch_session_refuses_an_unexpected_epoch(self, sessions: FetchSessions) -> None:
        session = begun(sessions)
        assert refusal(sessions, request(session, 2)) == E.INVALID_FETCH_SESSION_EPOCH

    def test_fetch_session_epoch_wraps_around_to_one(self, sessions: FetchSessions) -> None:
        session = begun(sessions)
        going_on = sessions.open_or_continue(ALICE, False, request(session, 1))
        assert going_on is not None
        going_on.epoch = EPOCH_MAX
        sessions.open_or_continue(ALICE, False, request(session, EPOCH_MAX))
        assert going_on.epoch == 1

    @pytest.mark.parametrize("session", [0, 7])
    def test_unknown_fetch_session_id_is_not_found(self, sessions: FetchSessions, session: int) -> None:
        assert refusal(sessions, request(session, 1)) == E.FETCH_SESSION_ID_NOT_FOUND

    def test_fetch_session_of_another_principal_is_not_found(self, sessions: FetchSessions) -> None:
        session = begun(sessions)
        assert refusal(sessions, request(session, 1), BOB) == E.FETCH_SESSION_ID_NOT_FOUND
        sessions.open_or_continue(BOB, False, request(session, -1))
        assert len(sessions) == 1, "nor can others end it"

    def test_fetch_session_cannot_switch_from_topic_names_to_ids(self, sessions: FetchSessions) -> None:
        session = begun(sessions)
        assert refusal(sessions, request(session, 1), by_id=True) == E.FETCH_SESSION_TOPIC_ID_ERROR


class TestWhatEnds:
    @pytest.mark.parametrize(("epoch", "begins"), [(-1, False), (0, True)])
    def test_full_fetch_ends_the_session_that_it_names(
        self, sessions: FetchSessions, epoch: int, begins: bool
    ) -> None:
        session = begun(sessions)
        another = sessions.open_or_continue(ALICE, False, request(session, epoch, 0))
        assert (another is not None, len(sessions)) == (begins, 0)

    @pytest.mark.parametrize("session", [-1, 77])
    def test_full_fetch_may_name_an_unknown_session(self, sessions: FetchSessions, session: int) -> None:
        assert sessions.open_or_continue(ALICE, False, request(session, -1, 0)) is None

    def test_fetch_session_is_not_kept_for_an_overlong_topic_name(self, sessions: FetchSessions) -> None:
        first, further = request(0, 0, 0), request(begun(sessions), 1, 0)
        first.topics[0].topic = further.topics[0].topic = "t" * 250
        assert sessions.open_or_continue(ALICE, False, first) is None
        assert (refusal(sessions, further), len(sessions)) == (E.FETCH_SESSION_ID_NOT_FOUND, 0)

    def test_fetch_session_ends_when_it_has_no_partitions_left(self, sessions: FetchSessions) -> None:
        session = begun(sessions)
        forgetting = request(session, 1)
        forgetting.forgotten_topics_data = [m.FetchRequest.ForgottenTopic(topic="t", partitions=[0, 5])]
        going_on = sessions.open_or_continue(ALICE, False, forgetting)
        assert going_on is not None
        list(going_on.update(forgetting))
        assert (sessions.keep(going_on, 0), len(sessions)) == (0, 0)

    def test_fetch_session_ended_during_a_request_is_not_kept(self, sessions: FetchSessions) -> None:
        session = begun(sessions)
        going_on = sessions.open_or_continue(ALICE, False, request(session, 1))
        assert going_on is not None
        sessions.open_or_continue(ALICE, False, request(session, -1))
        assert sessions.keep(going_on, 0) == 0


class TestRoom:
    def test_no_fetch_session_is_created_beyond_the_session_limit(self, sessions: FetchSessions) -> None:
        assert begun(sessions) and begun(sessions)
        assert begun(sessions, now_s=IDLE_SECONDS - 1) == 0

    def test_idle_fetch_session_is_evicted_for_a_new_one(self, sessions: FetchSessions) -> None:
        first, second = begun(sessions), begun(sessions)
        going_on = sessions.open_or_continue(ALICE, False, request(first, 1))
        assert going_on is not None
        sessions.keep(going_on, 1)
        assert begun(sessions, now_s=IDLE_SECONDS) > 0
        assert refusal(sessions, request(second, 1)) == E.FETCH_SESSION_ID_NOT_FOUND
        assert sessions.open_or_continue(ALICE, False, request(first, 2)) is not None

    def test_partition_limit_applies_across_all_fetch_sessions(self, sessions: FetchSessions) -> None:
        assert begun(sessions, *range(11)) == 0
        session = begun(sessions, *range(6))
        assert begun(sessions, *range(5)) == 0
        growing = request(session, 1, *range(11))
        going_on = sessions.open_or_continue(ALICE, False, growing)
        assert going_on is not None
        list(going_on.update(growing))
        assert sessions.keep(going_on, 0) == 0, "the client says everything anew from now on"
        assert begun(sessions, *range(9)) > 0

    def test_one_principal_cannot_use_all_partitions_of_the_fetch_session_cache(self) -> None:
        sessions = FetchSessions(count(1).__next__, partitions_max=100)
        assert [bool(begun(sessions, *range(10))) for _ in range(10)] == [True] * 9 + [False]
        assert begun(sessions, *range(9), owner=Principal("User", "other")) > 0

    def test_fetch_of_too_many_partitions_gets_no_session(self) -> None:
        sessions = FetchSessions(count(1).__next__)
        assert (
            sessions.open_or_continue(ALICE, False, request(0, 0, *range(PARTITIONS_OF_ONE_MAX + 1))) is None
        )
        session = begun(sessions, *range(PARTITIONS_OF_ONE_MAX))
        more = request(session, 1, PARTITIONS_OF_ONE_MAX)
        going_on = sessions.open_or_continue(ALICE, False, more)
        assert going_on is not None
        list(going_on.update(more))
        assert (sessions.keep(going_on, 0), len(sessions)) == (0, 0)
        session = begun(sessions, 0)
        all_at_once = request(session, 1, *range(PARTITIONS_OF_ONE_MAX + 1))
        assert refusal(sessions, all_at_once) == E.FETCH_SESSION_ID_NOT_FOUND
        assert len(sessions) == 0


class TestNews:
    def entry(self, index: int, **values: Any) -> Any:
        return m.FetchResponse.PartitionData(
            **(
                {"partition_index": index, "high_watermark": 5, "log_start_offset": 0, "records": b""}
                | values
            )
        )

    def told(self, session: FetchSession, *entries: Any) -> list[int]:
        wanted = session.topics["t"].partitions
        for entry in entries:
            wanted[entry.partition_index].entry = entry
        with pytest.raises(StopIteration) as ended:
            next(session.changed_partitions(session.due_in_order()))
        return [want.asked.partition for run in ended.value.value for want in run]

    def session(self, *partitions: int) -> FetchSession:
        session = FetchSession(ALICE, by_id=False)
        list(session.update(request(0, 0, *partitions)))
        return session

    def test_fetch_session_reports_all_partitions_first_and_none_while_unchanged(self) -> None:
        session = self.session(0, 1)
        assert self.told(session, self.entry(0), self.entry(1)) == [0, 1]
        assert self.told(session, self.entry(0), self.entry(1)) == []

    @pytest.mark.parametrize(
        "changed",
        [
            {"high_watermark": 6},
            {"log_start_offset": 1},
            {"records": b"x"},
            {"error_code": 1},
            {"diverging_epoch": m.FetchResponse.EpochEndOffset()},
        ],
    )
    def test_fetch_session_reports_a_partition_that_changed(self, changed: dict[str, Any]) -> None:
        session = self.session(0, 1)
        self.told(session, self.entry(0), self.entry(1))
        assert self.told(session, self.entry(0), self.entry(1, **changed)) == [1]

    def test_fetch_session_reports_a_partition_whose_error_has_cleared(self) -> None:
        session = self.session(0)
        self.told(session, self.entry(0))
        self.told(session, self.entry(0, error_code=1))
        assert self.told(session, self.entry(0)) == [0]

    def test_fetch_session_reads_partitions_that_just_had_records_last(self) -> None:
        session = self.session(0, 1, 2)
        self.told(session, self.entry(0, records=b"x"), self.entry(1), self.entry(2))
        assert [want.asked.partition for want in session.due_in_order()] == [1, 2, 0]
