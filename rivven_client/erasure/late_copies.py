"""Finds the copies that Rivven has made of a plan's records since the search.

The broker stops copying a record once an order lists it. Until then a job may fail or be sent back, and a
person may take minutes to read the plan. So the records that have arrived since the search are read twice:
just before the order is placed, and just after it.

- A *late letter* is a dead letter that names a listed record and has its content. It is erased too.
- A *twin* is any other new record with the key and value of a listed one, such as a redrive makes. Nothing
  proves that it is a copy, so it stays, and the plan warns of it.

This is no new search: other records of the same people are not looked for.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import replace
from typing import Any

from rivven_client.admin.topics import list_topics
from rivven_client.connection import Connection
from rivven_client.erasure.known_copies import KnownCopies
from rivven_client.erasure.plan import ErasureFindings
from rivven_client.erasure.search import checksum_of, masks_of, origin_of
from rivven_client.erasure.search_results import AS_LETTER, PartitionMatches, TopicMatches
from rivven_client.erasure.unmasked_reads import ends_of, starts_of, stored_records, topic_id_of
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.jobs.dead_letters import HEADER_PREFIX
from rivven_client.records import raw_headers

_HIDDEN = FailureKind.DENIED, FailureKind.NOT_FOUND


class LateCopies:
    """Reads what the searched topics have got since the search, or since the last call. What it cannot read
    becomes a warning and a doubt of the plan.
    """

    def __init__(self, connection: Connection, plan: ErasureFindings) -> None:
        self._connection, self._plan = connection, plan
        self._topics = {each.topic: each for each in (*(plan.letter_topics or ()), *plan.topics)}
        self._read_to = {
            (topic.topic, number): part.end
            for topic in self._topics.values()
            for number, part in topic.partitions.items()
        }
        self._checksums = {
            (topic.topic, number): set(part.checksums)
            for topic in plan.topics
            for number, part in topic.partitions.items()
        }

    def add_to_plan(self) -> None:
        """Adds the late letters to a plan that is not ordered yet."""
        try:
            self._follow_new_topics()
        except ClientFailed:
            self._warn("dead-letter topics that were created since the search could not be looked for")
        for late in self._find_late_letters():
            topic = self._topics[late.topic]
            if topic not in self._plan.topics:
                self._plan.topics.append(topic)
            for number, part in late.partitions.items():
                own = topic.partitions.setdefault(number, PartitionMatches(part.start, part.end))
                own.end = part.end
                own.offsets += part.offsets
                own.timestamps += part.timestamps
                own.checksums += part.checksums
                own.reasons += part.reasons
            self._warn(_added_letters_text(late))

    def as_new_plan(self) -> ErasureFindings:
        """Returns the late letters as a plan of their own, for when the first one is ordered already."""
        topics = self._find_late_letters()
        for late in topics:
            self._warn(_added_letters_text(late))
        doubts = list(map(_added_letters_text, topics))
        return ErasureFindings(self._plan.people, "keep", topics, doubts=doubts)

    def _find_late_letters(self) -> list[TopicMatches]:
        if not self._plan.records:
            return []
        found = []
        for topic in self._topics.values():
            try:
                late = self._read(topic)
            except ClientFailed:  # The reason may quote the broker, and a doubt goes into the certificate.
                self._warn(f"{topic.topic} could not be read for copies made since the search; search again")
                continue
            if late.records:
                found.append(late)
        return found

    def _follow_new_topics(self) -> None:
        connection, plan = self._connection, self._plan
        if plan.letter_topics is None or not plan.records:
            return
        visible = [each.name for each in list_topics(connection)]
        named = [each.topic for each in plan.topics if not each.followed]
        for name in KnownCopies(connection).letter_topics(visible, named):
            if name in self._topics:
                continue
            try:
                masks = masks_of(connection, name)
            except ClientFailed as failure:
                if failure.kind not in _HIDDEN:
                    raise
                continue  # The plan names the topics that the caller may not read.
            if not masks["on_read"]:
                topic_id = topic_id_of(connection, name)
                self._topics[name] = TopicMatches(name, topic_id, masks["compacted"], {}, followed=True)

    def _read(self, topic: TopicMatches) -> TopicMatches:
        """Returns the late letters among a topic's new records, and warns of its twins."""
        connection, name = self._connection, topic.topic
        late = replace(topic, partitions={}, undecodable={})
        ends = ends_of(connection, name)
        ranges = {
            number: range(self._read_to.get((name, number), 0), end)
            for number, end in ends.items()
            if end > self._read_to.get((name, number), 0)
        }
        if not ranges:
            return late
        if topic_id_of(connection, name) != topic.topic_id:
            raise ClientFailed(f"{name} was created anew since the search", FailureKind.NOT_FOUND)
        starts, twins = starts_of(connection, name, list(ranges)), 0
        ranges = {number: range(max(starts[number], new.start), new.stop) for number, new in ranges.items()}
        for message in stored_records(connection, name, ranges, lambda *_: None, aborted=True):
            number, checksum = message.partition(), checksum_of(message.key(), message.value())
            origin = origin_of(raw_headers(message) or [])
            if origin is not None and self._is_late_letter(origin, message, checksum):
                part = late.partitions.setdefault(number, PartitionMatches(starts[number], ends[number]))
                part.offsets.append(message.offset())
                part.timestamps.append(message.timestamp()[1])
                part.checksums.append(checksum)
                part.reasons.append((AS_LETTER,))
            elif message.value() is not None:
                source = (name, number) if origin is None else (origin[1], origin[2])
                twins += checksum in self._checksums.get(source, ())
        self._read_to |= {(name, number): new.stop for number, new in ranges.items()}
        if twins:
            self._warn(
                f"{name}: {twins:,} records with the key and value of a listed one were written since the"
                " search, as by a redrive, and are not listed; search again"
            )
        return late

    def _is_late_letter(self, origin: tuple[str, str, int, int], message: Any, checksum: int) -> bool:
        prefix, topic, number, offset = origin
        part = self._topics[topic].partitions.get(number) if topic in self._topics else None
        if part is None:
            return False
        at = bisect_left(part.offsets, offset)
        if at == len(part.offsets) or part.offsets[at] != offset:
            return False
        if prefix == HEADER_PREFIX and (message.key(), message.value()) == (None, None):
            return False  # A share group's letter without a copy has nothing of its record.
        is_copy: bool = part.checksums[at] == checksum
        if not is_copy:
            self._warn(
                f"a new dead letter names a listed record of {topic}, but differs from it; search again"
            )
        return is_copy

    def _warn(self, text: str) -> None:
        if text not in self._plan.warnings:
            self._plan.warnings.append(text)
            self._plan.doubts.append(text)


def _added_letters_text(late: TopicMatches) -> str:
    return (
        f"{late.topic}: {late.records:,} dead letters have copied listed records since the search, and are"
        " erased too; its other new records were not searched"
    )
