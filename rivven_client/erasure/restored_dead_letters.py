"""Finds the dead letters that a restore has brought back, and that no certificate lists.

A letter that was deleted between the backup and the search is in no certificate. Its headers still name its
*original*, a record that a certificate lists. That alone is no proof, because topic names and offsets are
given out anew. So a letter is ordered only if its original is proved to be the erased record, and

- it has the original's key and value, or
- it has no copy, but an exception's text, and is dated between the original and the certificate.

Any other letter about a listed offset is reported, unless it holds no data or copies a mismatched record.
A letter topic joins an order only with such a letter, so the others need not allow erasure.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from enum import Enum, auto
from typing import Any, NamedTuple

from rivven_client.admin.topics import list_topics
from rivven_client.connection import Connection
from rivven_client.erasure.known_copies import KnownCopies
from rivven_client.erasure.offset_verdicts import OffsetVerdict
from rivven_client.erasure.reapply_plan import Reapplication, RepeatedErasure, UnprovedOffsets
from rivven_client.erasure.search import checksum_of, masks_of, origin_of
from rivven_client.erasure.search_results import PartitionMatches, TopicMatches
from rivven_client.erasure.unmasked_reads import ends_of, starts_of, stored_records, topic_id_of
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.jobs.dead_letters import CAUSE_HEADER, HEADER_PREFIX
from rivven_client.records import raw_headers
from rivven_client.tables.range_reader import OnProgress


class RecordAddress(NamedTuple):
    """A record as a letter's headers name it."""

    topic: str
    partition: int
    offset: int


class RecordTrace(NamedTuple):
    """What recognises the letters of a stored record. The checksum stays in this process."""

    timestamp: int
    checksum: int


class OriginalState(Enum):
    PROVED = auto()
    """The erased record is at its offset."""
    MISMATCHED = auto()
    """Another record is there."""
    UNKNOWN = auto()


class CertifiedOriginal(NamedTuple):
    """An offset that a certificate lists. `trace` is None if no record is there."""

    plan: RepeatedErasure
    certified_ms: int
    state: OriginalState
    trace: RecordTrace | None


class _Letter(NamedTuple):
    topic: TopicMatches
    partition: int
    offset: int
    trace: RecordTrace
    origin: RecordAddress
    has_copy: bool


class RestoredLetters:
    """Adds the letters about certified records to a plan. `add` raises ClientFailed.

    `is_ordered` takes a topic id, a partition, an offset and a timestamp, and says whether an open order
    lists that record. Without `take`, proved letters are only reported.
    """

    def __init__(
        self,
        connection: Connection,
        plan: Reapplication,
        is_ordered: Callable[[str, int, int, int], bool],
        progress: OnProgress,
        *,
        take: bool,
    ) -> None:
        self._connection = connection
        self._plan = plan
        self._is_ordered = is_ordered
        self._progress = progress
        self._take = take
        self._origin_topics: set[str] = set()
        """The topics that any letter names."""

    def add(self, originals: Mapping[RecordAddress, CertifiedOriginal]) -> None:
        if not originals:
            return
        known = KnownCopies(self._connection)
        visible = [each.name for each in list_topics(self._connection)]
        names = known.letter_topics(visible, {each.topic for each in originals})
        self._plan.warnings += known.letter_warnings()
        judged = set(originals)
        # Letters may be about letters, so those of one round are the originals of the next.
        while originals:
            found: dict[RecordAddress, CertifiedOriginal] = {}
            for name in names:
                for letter in self._letters_in(name):
                    if (original := originals.get(letter.origin)) is None:
                        continue
                    address = RecordAddress(name, letter.partition, letter.offset)
                    state = _state_of(letter, original)
                    if state is not OriginalState.MISMATCHED:
                        self._add_or_report(letter, original.plan, state)
                        found[address] = original._replace(state=state, trace=letter.trace)
            originals = {
                address: each
                for address, each in found.items()
                if address.topic in self._origin_topics and address not in judged
            }
            judged.update(originals)

    def _letters_in(self, name: str) -> Iterator[_Letter]:
        """Yields a topic's letters that hold any data of their originals."""
        connection = self._connection
        try:
            topic = TopicMatches(
                name,
                topic_id_of(connection, name),
                masks_of(connection, name)["compacted"],
                {},
                followed=True,
            )
            ends = ends_of(connection, name, stable=False)
            for number, start in starts_of(connection, name, list(ends)).items():
                topic.partitions[number] = PartitionMatches(start, ends[number])
            ranges = {number: range(each.start, each.end) for number, each in topic.partitions.items()}
            for message in stored_records(connection, name, ranges, self._progress, aborted=True):
                if (letter := _letter_of(topic, message)) is not None:
                    self._origin_topics.add(letter.origin.topic)
                    yield letter
        except ClientFailed as failure:
            if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
                raise
            if failure.kind is FailureKind.DENIED and name not in self._plan.unread_letter_topics:
                self._plan.unread_letter_topics.append(name)

    def _add_or_report(self, letter: _Letter, plan: RepeatedErasure, state: OriginalState) -> None:
        """Lists or reports a letter, unless the plan or an open order has it already."""
        if self._is_ordered(letter.topic.topic_id, letter.partition, letter.offset, letter.trace.timestamp):
            return
        if any(_is_in_plan(each, letter) for each in self._plan.certificates):
            return
        if state is not OriginalState.PROVED:
            _report_unproved(plan, letter, OffsetVerdict.UNPROVED_LETTER)
        elif self._take:
            _add_to_plan(plan, letter)
        else:
            _report_unproved(plan, letter, OffsetVerdict.LEFT_LETTER)


def _letter_of(topic: TopicMatches, message: Any) -> _Letter | None:
    headers = raw_headers(message) or []
    if (origin := origin_of(headers)) is None:
        return None
    prefix, name, partition, offset = origin
    key, value = message.key(), message.value()
    has_copy = (key, value) != (None, None)
    if not has_copy and prefix == HEADER_PREFIX and not dict(headers).get(CAUSE_HEADER):
        return None
    trace = RecordTrace(message.timestamp()[1], checksum_of(key, value))
    address = RecordAddress(name, partition, offset)
    return _Letter(topic, message.partition(), message.offset(), trace, address, has_copy)


def _state_of(letter: _Letter, original: CertifiedOriginal) -> OriginalState:
    """A letter shares its original's state if it is known to be about the record that is there now."""
    if original.trace is None:
        return OriginalState.UNKNOWN
    if letter.has_copy:
        is_about_it = letter.trace.checksum == original.trace.checksum
    elif original.state is OriginalState.MISMATCHED:
        is_about_it = letter.trace.timestamp > original.certified_ms
    else:
        is_about_it = original.trace.timestamp <= letter.trace.timestamp <= original.certified_ms
    return original.state if is_about_it else OriginalState.UNKNOWN


def _topic_of(plan: RepeatedErasure, letter: _Letter) -> TopicMatches | None:
    return next((each for each in plan.topics if each.topic_id == letter.topic.topic_id), None)


def _is_in_plan(plan: RepeatedErasure, letter: _Letter) -> bool:
    topic = _topic_of(plan, letter)
    if topic is None or letter.partition not in topic.partitions:
        return False
    offsets = topic.partitions[letter.partition].offsets
    at = bisect_left(offsets, letter.offset)
    return at < len(offsets) and offsets[at] == letter.offset


def _add_to_plan(plan: RepeatedErasure, letter: _Letter) -> None:
    read = letter.topic
    if (topic := _topic_of(plan, letter)) is None:
        topic = TopicMatches(read.topic, read.topic_id, read.compacted, {}, followed=True)
        plan.topics.append(topic)
    start = read.partitions[letter.partition].start
    part = topic.partitions.setdefault(letter.partition, PartitionMatches(start, start))
    part.end = max(part.end, letter.offset + 1)
    at = bisect_left(part.offsets, letter.offset)
    part.offsets.insert(at, letter.offset)
    part.timestamps.insert(at, letter.trace.timestamp)
    plan.letters[read.topic] += 1


def _report_unproved(plan: RepeatedErasure, letter: _Letter, verdict: OffsetVerdict) -> None:
    partition = letter.topic.topic, letter.partition
    in_partition = [each for each in plan.unproved if (each.topic, each.partition) == partition]
    if any(letter.offset in each.offsets for each in in_partition):
        return  # The certificate lists the letter itself.
    entry = next((each for each in in_partition if each.verdict is verdict), None)
    if entry is None:
        entry = UnprovedOffsets(*partition, verdict, [])
        plan.unproved.append(entry)
    entry.offsets.append(letter.offset)
    plan.verdicts[verdict] += 1
