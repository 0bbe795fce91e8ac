"""Fetch sessions (KIP-227) remember which partitions a client reads, so that it sends only changes.

This module is pure: ids come from outside, and long work yields where it can pause. A session belongs to its
creator and may continue on another connection. A session that no longer fits is dropped. The client then gets
session id 0 and sends a full request.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from typing import Final
from uuid import UUID

from rivven.cluster.metadata.topic_names import NAME_CHARACTERS_MAX
from rivven.core.shares import Ledger, room
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol import messages as m
from rivven.protocol.namespaces import local
from rivven.types import Principal

NO_SESSION: Final = 0
INITIAL_EPOCH: Final = 0
"""The epoch of a full request that asks for a session."""
FINAL_EPOCH: Final = -1
"""The epoch of a full request that wants no session."""
EPOCH_MAX: Final = 2**31 - 1

SESSIONS_MAX: Final = 1_000
"""Kafka's default of max.incremental.fetch.session.cache.slots."""
PARTITIONS_MAX: Final = 200_000
"""The most partitions in all fetch sessions together, which take about 70 MB."""
PARTITIONS_OF_ONE_MAX: Final = 10_000
"""The most partitions in one session (3 ms to free). A client that reads more must send full requests."""
IDLE_SECONDS: Final = 120.0
"""A session used within this time is not evicted, as in Kafka."""

TOPIC_IDS_SINCE: Final = 13
"""The first Fetch version that names topics by id."""

TopicKey = str | UUID
"""How a request names its topics: by name before version 13, by id since."""

Asked = m.FetchRequest.FetchPartition
_NamesTopic = (
    m.FetchRequest.FetchTopic | m.FetchRequest.ForgottenTopic | m.FetchResponse.FetchableTopicResponse
)


def topic_key(topic: _NamesTopic, by_id: bool) -> TopicKey:
    """The name or id that identifies the topic of an entry."""
    return topic.topic_id if by_id else topic.topic


def asked_for(request: m.FetchRequest, by_id: bool) -> Iterator[tuple[TopicKey, Asked]]:
    """The partitions a request lists, each with its topic."""
    for topic in request.topics:
        for asked in topic.partitions:
            yield topic_key(topic, by_id), asked


class _Followed:
    """A partition of a session: what is asked of it, and what the client was last told."""

    __slots__ = ("asked", "high_watermark", "log_start_offset")

    def __init__(self, asked: Asked) -> None:
        self.asked = asked
        self.high_watermark: int | None = None
        self.log_start_offset: int | None = None

    def is_news(self, entry: m.FetchResponse.PartitionData) -> bool:
        """Whether this entry must be sent to the client. If so, it is remembered as sent."""
        if entry.error_code or entry.preferred_read_replica >= 0:
            self.high_watermark = None  # The entry after an error or a redirection is always sent.
            return True
        ends = (entry.high_watermark, entry.log_start_offset)
        news = ends != (self.high_watermark, self.log_start_offset)
        self.high_watermark, self.log_start_offset = ends
        return news or bool(entry.records) or entry.diverging_epoch is not None


class FetchSession:
    """One client's partitions, ordered by when they last returned records, oldest first."""

    __slots__ = ("busy", "by_id", "counted", "epoch", "id", "owner", "partitions", "used_s")

    def __init__(self, owner: Principal, by_id: bool) -> None:
        self.id = NO_SESSION
        """The session id, which is assigned with the first response."""
        self.owner = owner
        self.by_id = by_id
        self.epoch = 1
        """The epoch that the next request must have."""
        self.busy = False
        """Whether a request is in progress. Only that request may change the session."""
        self.partitions: dict[tuple[TopicKey, int], _Followed] = {}
        self.counted = 0
        """This session's share of the total number of partitions."""
        self.used_s = 0.0

    def update(self, request: m.FetchRequest) -> Generator[None, None, None]:
        """Apply the additions, changes and removals of a request."""
        for key, asked in asked_for(request, self.by_id):
            followed = self.partitions.get((key, asked.partition))
            if followed is None:
                self.partitions[key, asked.partition] = _Followed(asked)
            else:
                followed.asked = asked
            yield
        for topic in request.forgotten_topics_data:
            for index in topic.partitions:
                self.partitions.pop((topic_key(topic, self.by_id), index), None)
                yield

    def asked(self) -> Iterator[tuple[TopicKey, Asked]]:
        """Returns every partition in the session with its topic, as `asked_for` does for a request."""
        return ((key, followed.asked) for (key, _), followed in self.partitions.items())

    def leave_news(self, response: m.FetchResponse) -> Generator[None, None, None]:
        """Remove unchanged entries from an answer. Partitions that returned records move to the end, so that
        the same ones do not fill every answer."""
        topics = []
        for topic in response.responses:
            news, key = [], topic_key(topic, self.by_id)
            for entry in topic.partitions:
                place = (key, entry.partition_index)
                if self.partitions[place].is_news(entry):
                    news.append(entry)
                    if entry.records:
                        self.partitions[place] = self.partitions.pop(place)
                yield
            if news:
                topic.partitions = news
                topics.append(topic)
        response.responses = topics


def _fits_a_session(request: m.FetchRequest) -> bool:
    """Whether a request is within a session's limits on partitions and on the length of topic names."""
    room = PARTITIONS_OF_ONE_MAX
    for topic in request.topics:
        room -= max(1, len(topic.partitions))
        if room < 0 or len(local(topic.topic)) > NAME_CHARACTERS_MAX:
            return False
    return True


class FetchSessions:
    """All sessions of the broker. `new_id` returns unpredictable positive numbers."""

    def __init__(
        self,
        new_id: Callable[[], int],
        sessions_max: int = SESSIONS_MAX,
        partitions_max: int = PARTITIONS_MAX,
    ) -> None:
        self._new_id = new_id
        self._sessions_max = sessions_max
        self._partitions_max = partitions_max
        self._sessions: dict[int, FetchSession] = {}
        """The least recently used session comes first."""
        self._counts, self._partitions = Ledger(), Ledger()

    def __len__(self) -> int:
        return len(self._sessions)

    def opened(self, owner: Principal, by_id: bool, request: m.FetchRequest) -> FetchSession | None:
        """The session that a request continues or starts, or None if it wants none.

        The epoch takes precedence: a full request is answered whatever id it names, and closes that session.
        Raises RivvenError if the session cannot be continued.
        """
        session = self._sessions.get(request.session_id)
        if session is not None and session.owner != owner:
            session = None
        if request.session_epoch in (INITIAL_EPOCH, FINAL_EPOCH):
            if session is not None:
                self._forget(session)
            wanted = request.session_epoch == INITIAL_EPOCH and _fits_a_session(request)
            return FetchSession(owner, by_id) if wanted else None
        if session is not None and not _fits_a_session(request):
            self._forget(session)
            session = None
        if session is None:
            raise RivvenError("there is no such fetch session", ErrorCode.FETCH_SESSION_ID_NOT_FOUND)
        if session.busy or session.epoch != request.session_epoch:
            raise RivvenError("another request is next", ErrorCode.INVALID_FETCH_SESSION_EPOCH)
        if session.by_id != by_id:
            raise RivvenError("topics were named otherwise", ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR)
        session.epoch = session.epoch % EPOCH_MAX + 1
        return session

    def expects(self, session_id: int, epoch: int) -> bool:
        """Whether the session still exists, and a request with this epoch is its next."""
        session = self._sessions.get(session_id)
        return session is not None and session.epoch == epoch and not session.busy

    def repeat(self, session_id: int, now_s: float) -> int:
        """Count an expected request that changed nothing, and return the epoch of the next."""
        session = self._sessions[session_id] = self._sessions.pop(session_id)
        session.epoch, session.used_s = session.epoch % EPOCH_MAX + 1, now_s
        return session.epoch

    def keep(self, session: FetchSession, now_s: float) -> int:
        """Store the session. Returns its id for the client's next request, or 0 if it was not stored."""
        if session.id != NO_SESSION:
            if self._sessions.get(session.id) is not session:
                return NO_SESSION  # somebody ended it meanwhile
            self._forget(session)
        count = len(session.partitions)
        if not 0 < count <= PARTITIONS_OF_ONE_MAX or not self._has_room(session.owner, count, now_s):
            return NO_SESSION
        while session.id == NO_SESSION or session.id in self._sessions:
            session.id = self._new_id()
        self._sessions[session.id] = session
        session.counted, session.used_s = count, now_s
        self._counts.add(session.owner)
        self._partitions.add(session.owner, count)
        return session.id

    def _forget(self, session: FetchSession) -> None:
        del self._sessions[session.id]
        self._counts.add(session.owner, -1)
        self._partitions.add(session.owner, -session.counted)

    def _has_room(self, owner: Principal, count: int, now_s: float) -> bool:
        """Whether a session of this many partitions fits its owner's share, after idle ones are evicted."""
        if count > room(0, 0, self._partitions_max):
            return False
        while not (
            self._counts.fits(owner, 1, self._sessions_max)
            and self._partitions.fits(owner, count, self._partitions_max)
        ):
            oldest = next(iter(self._sessions.values()))
            if oldest.busy or now_s - oldest.used_s < IDLE_SECONDS:
                return False
            self._forget(oldest)
        return True
