"""Notices by its id that a topic was deleted and created again.

librdkafka goes on at its old offsets in the new topic, and its consumer tells no id. So an administration
client asks for the ids:

- in the background every `ASK_EVERY_S`, so that no record stays skipped;
- before a commit, a rebalance and a close, so that no old offset stays committed;
- before the first record after a silence. A re-creation interrupts the records, so this avoids most repeats.

A topic's first id is the one to which the consumer's offsets belong. Another id in the same cluster puts it
into `recreated`, and the consumer starts it over. A late answer is safe: it only repeats records. So a wait
is short, and after one in vain the consumer goes on without waiting until an answer has come.

An id that returns means that a deletion was undone, which restores the group's offsets too.
"""

from __future__ import annotations

import math
import struct
import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future, wait
from typing import Any
from uuid import UUID

from rivven_client.connection import POLL_S, Connection
from rivven_client.consumer.librdkafka_calls import ANSWER_S_MAX
from rivven_client.failures import ClientFailed
from rivven_client.gevent_support import poll

ASK_EVERY_S = 2.0
WAIT_S_MAX = 3.0

SILENCE_S = 0.1
"""After polls have found no record for this long, the next one waits for the ids."""

ABSENCE_S = 1.0
"""The same for a program that has not polled, and so cannot have seen a silence."""

REFUSED_REST_S = 30.0
"""The pause after a refused login. librdkafka would try twice a second, and each refusal is audited."""

_ONLY_FOR_THE_CONSUMER = frozenset(
    {"on_commit", "error_cb", "stats_cb", "throttle_cb", "statistics.interval.ms", "logger", "debug"}
)

_now = time.monotonic


def connection_for_ids(of_consumer: Connection, settings: Mapping[str, Any]) -> Connection:
    """Returns a connection whose failures are not the consumer's. `settings` may hold the login."""
    connection = Connection(of_consumer.profile, ANSWER_S_MAX, of_consumer.program)
    connection.admin_settings = {
        name: value for name, value in settings.items() if name not in _ONLY_FOR_THE_CONSUMER
    }
    return connection


class TopicWatch:
    """Follows the ids and sizes of the topics that `topics` returns. It runs on the consumer's thread."""

    def __init__(
        self,
        connection: Connection,
        topics: Callable[[], Collection[str]],
        warn: Callable[[str], None],
        every_s: float = ASK_EVERY_S,
    ) -> None:
        self.recreated: set[str] = set()
        """The topics with a new id. The consumer removes each when it has started over."""
        self.restored: set[str] = set()
        """The topics whose present id is one that they had before."""
        self.ids: dict[str, UUID] = {}
        """The last id of each topic. Automatic commits name it, since they do not wait for an answer."""
        self.sizes: dict[str, int] = {}
        """How many partitions each topic had in the last answer."""
        self._connection = connection
        self._topics = topics
        self._warn = warn
        self._every_s = every_s
        self._clusters: dict[str, str | None] = {}
        """The id of the cluster in which each topic had its id."""
        self._seen_ids: set[UUID] = set()
        self._answers: dict[str, Future[Any]] = {}
        self._asked_at = self._record_at = self._refused_at = -math.inf
        self._refusal: ClientFailed | None = None
        self._found_nothing = False
        self._waited_in_vain = False
        self._warned = False

    def after_poll(self, *, has_records: bool) -> None:
        """Call it after each poll, before its records are used."""
        now = _now()
        if has_records:
            is_suspect = now - self._record_at > (SILENCE_S if self._found_nothing else ABSENCE_S)
            if is_suspect:
                self.check()
                now = _now()
            self._record_at = now
        self._found_nothing = not has_records
        if self._answers:
            self._collect(0)
        elif now - self._asked_at > self._every_s:
            self._ask()

    def note_resume(self) -> None:
        """Makes the next record wait for the ids, however short the pause was."""
        self._record_at = -math.inf

    def check(self) -> None:
        """Asks for the ids and waits for them, unless the last wait was in vain."""
        if not self._waited_in_vain:
            self._waited_in_vain = not self._ask_and_wait()

    def check_reachable(self) -> None:
        """Like `check`, when the consumer has just reached a broker, so that an outage may have ended."""
        if not self._warned and not self._ask_and_wait():
            self._give_up("no answer")

    def close(self) -> None:
        """Disconnects. The ids are kept, and the next request connects again."""
        self._answers = {}
        self._connection.close()

    def _give_up(self, reason: str) -> None:
        if not self._warned:
            self._warn(
                f"cannot fetch topic ids ({reason}),"
                " so the consumer may be slow to notice that a topic was deleted and re-created"
            )
        self._waited_in_vain = self._warned = True

    def _ask_and_wait(self) -> bool:
        """Returns whether the ids are up to date."""
        if not self._topics():
            return True
        deadline = _now() + WAIT_S_MAX
        self._ask()  # An answer that is under way may be older than the re-creation.
        while self._answers and _now() < deadline:
            if self._collect(POLL_S):
                return True
            if not self._answers:  # The connection was cut.
                time.sleep(POLL_S)
                self._ask()
        return False

    def _ask(self) -> None:
        from confluent_kafka import TopicCollection

        self._asked_at, self._answers = _now(), {}
        topics = list(self._topics())
        if not topics or self._asked_at - self._refused_at < REFUSED_REST_S:
            self._connection.replace_admin(None)
            return
        try:
            # This client tells its successor the brokers, in case the first address is dead by then.
            admin, _ = self._connection.admin_for_groups()
        except ClientFailed as failure:  # As while certificate files are being written.
            self._give_up(failure.reason)
            return
        self._answers = dict(admin.describe_topics(TopicCollection(topics), request_timeout=ANSWER_S_MAX))

    def _collect(self, wait_s: float) -> bool:
        """Takes the answers if all have come. Returns whether they were a broker's."""
        poll(self._connection.admin(), 0)
        is_pending = bool(wait(self._answers.values(), wait_s).not_done)
        if not is_pending and all(map(_is_from_broker, self._answers.values())):
            answers, self._answers = self._answers, {}
            return self._compare(answers)
        refusal = self._connection.refusal()
        if refusal is not None and refusal is not self._refusal:
            self._refusal, self._refused_at = refusal, _now()
            self._give_up(refusal.reason)
            self._drop_client()
        elif _now() - self._asked_at >= ANSWER_S_MAX:
            self._drop_client()  # It may be waiting for a controller that is gone.
        elif not is_pending:
            self._answers = {}
        return False

    def _drop_client(self) -> None:
        self._answers = {}
        self._connection.replace_admin(None)

    def _compare(self, answers: Mapping[str, Future[Any]]) -> bool:
        """Notes the topics with a new id. Returns False if that has to wait for another answer."""
        # A missing topic keeps its id, with which it may be restored.
        found = {topic: answer.result() for topic, answer in answers.items() if answer.exception() is None}
        self.sizes |= {topic: len(described.partitions) for topic, described in found.items()}
        ids = {topic: _id_of(described) for topic, described in found.items()}
        changed = {topic: new for topic, new in ids.items() if new and new != self.ids.get(topic)}
        if changed:
            asked = self._connection.admin().describe_cluster(request_timeout=WAIT_S_MAX)
            if wait([asked], WAIT_S_MAX).not_done or asked.exception() is not None:
                return False
            cluster = asked.result().cluster_id
            # A bridge's mirror in another cluster has another id, but the same offsets.
            self.recreated |= {
                topic for topic in changed if topic in self.ids and self._clusters[topic] == cluster
            }
            self.restored.difference_update(changed)
            self.restored |= {topic for topic, new in changed.items() if new in self._seen_ids}
            self._seen_ids.update(changed.values())
            self._clusters |= dict.fromkeys(changed, cluster)
            self.ids |= changed
        self._waited_in_vain = self._warned = False
        return True


def _is_from_broker(answer: Future[Any]) -> bool:
    """Whether a broker has answered, if only with an error. librdkafka's own errors have negative codes."""
    from confluent_kafka import KafkaException

    error = answer.exception()
    return error is None or (isinstance(error, KafkaException) and error.args[0].code() > 0)


def _id_of(described: Any) -> UUID | None:
    """Returns None if the broker has no topic ids, for which librdkafka gives zeros."""
    found = described.topic_id
    if found is None:
        return None
    halves = struct.pack(">qq", found.get_most_significant_bits(), found.get_least_significant_bits())
    return UUID(bytes=halves) if any(halves) else None
