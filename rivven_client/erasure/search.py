"""Searches topics and their dead letters for the records of people who are to be erased.

The search runs in the client, under the caller's rights. Of a match it keeps the offset, the timestamp and a
checksum, and never the record. `plan` turns the matches into erasure orders.

Terms:

- A *place* is where an identifier is sought: the key, a field of the key or value, or a header.
- A *letter* is a record in a dead-letter topic. Its headers name its *origin*, the record that failed.
- A *followed* topic is a dead-letter topic that the caller did not name, and that the search has added. Only
  its letters about searched topics can match.
- A record is *undecodable* if it does not match and some place in it could not be searched. Such records are
  counted by reason, and become matches only with `undecodable="erase"`.

Finding too little must not pass for a complete search. So a topic that the caller reads masked is refused,
and the result names what may hide records: open transactions, masks on write, and copies that were not
searched. It counts the near misses, which are unlisted records with an identifier anywhere. Records of
aborted transactions are searched too, because they are stored.

Warnings are also doubts, which a certificate keeps. So they name places only by their labels, and quote
nothing of a record.

The search changes nothing on the broker, so it can be interrupted and repeated.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any
from zlib import crc32

from rivven_client.admin import rest
from rivven_client.admin.groups import admin_api
from rivven_client.admin.topics import list_topics
from rivven_client.connection import Connection
from rivven_client.erasure.decoding import Unsearchable
from rivven_client.erasure.known_copies import KnownCopies
from rivven_client.erasure.matching import NO_MATCH, RecordMatch, RecordMatcher
from rivven_client.erasure.near_misses import NearMissFinder, NearMissPosition, TopicNearMisses
from rivven_client.erasure.people import People, SoughtPlace
from rivven_client.erasure.plan import ErasureFindings
from rivven_client.erasure.search_results import AS_LETTER, AS_UNDECODABLE, PartitionMatches, TopicMatches
from rivven_client.erasure.unmasked_reads import ends_of, starts_of, stored_records, topic_id_of
from rivven_client.failures import ClientFailed, FailureKind, Refused, WrongArgument
from rivven_client.jobs.dead_letters import HEADER_PREFIX
from rivven_client.records import Headers, raw_headers
from rivven_client.tables.range_reader import OnProgress

if TYPE_CHECKING:
    from rivven_client.payloads import Payloads
    from rivven_shared.admin_answers import TopicMasks

MATCHES_MAX = 200_000
"""The most records that one erasure search may match, which fill ten erasure orders.

More matches suggest a wrong field or identifier.
"""
REASONS_MAX = 20

_ORIGINS = [
    (prefix, f"{prefix}topic", f"{prefix}partition", f"{prefix}offset")
    for prefix in (HEADER_PREFIX, "rivven.", "__connect.errors.")
]
"""The headers with which a share group, a transform and Kafka Connect name the record of a dead letter."""
_ORIGIN_HEADERS = frozenset(name for _, *names in _ORIGINS for name in names)
"""They name no person: a letter's offset is an identifier only by chance."""


def masks_of(connection: Connection, topic: str) -> TopicMasks:
    """Returns the masks that apply to a topic.

    The broker is asked which fields they cover only if the topic's records are stored masked.
    """
    api = admin_api(connection)
    found = rest.topic_masks(api, topic)
    stored = found["on_write"] or found["on_detection"]
    return rest.topic_masks(api, topic, query={"columns": "true"}) if stored else found


def masks_keys(masks: TopicMasks) -> bool:
    """Whether a mask on write changes the keys of records."""
    columns = masks["columns"]
    return columns is not None and columns["key"]


class RecordSearch:
    """One search for people's records.

    The constructor fixes the ranges of offsets, and `run` reads them. Both raise ClientFailed.
    """

    def __init__(
        self,
        connection: Connection,
        topics: Sequence[str],
        people: People,
        *,
        undecodable: str = "stop",
        dead_letters: bool = True,
        payloads: Payloads | None = None,
        context: str = "",
    ) -> None:
        self._connection, self._people, self._follows = connection, people, dead_letters
        self._payloads, self._context = payloads, context
        self._visible = [each.name for each in list_topics(connection)]
        if not topics:
            raise WrongArgument("name a topic to search")
        # A stray identifier among the topics must not be sent to the broker as a name.
        if unknown := [name for name in topics if name not in self._visible]:
            reason = f"{unknown[0]}: there is no such topic, it is internal, or you may not describe it"
            raise Refused(reason, FailureKind.NOT_FOUND)
        self.plan = ErasureFindings(people, undecodable, places=people.described_places())
        self._results = {name: self._begin(name) for name in dict.fromkeys(topics)}
        self.plan.topics = list(self._results.values())
        self._matchers: dict[str, RecordMatcher] = {}
        self._finder = NearMissFinder(people, _ORIGIN_HEADERS)
        self._near_misses: dict[str, TopicNearMisses] = {}
        self._lacking: dict[str, Counter[str]] = {}
        """For each topic, how many unlisted records had none of the headers, or none of the key fields."""
        self._done: set[str] = set()
        self._unsearched_origins: set[str] = set()
        """The topics that matching letters name, and whose own records were not searched."""
        self._matches = 0

    def _begin(self, topic: str, *, followed: bool = False) -> TopicMatches:
        """Prepares the search of one topic: checks that it can be searched, notes warnings about it, and
        fixes the offset ranges to read."""
        connection, warnings = self._connection, self.plan.warnings
        topic_id, masks = topic_id_of(connection, topic), masks_of(connection, topic)
        if masks["on_read"]:
            reason = f"you read {topic} masked, and would find too little; you need unmask on its rules"
            raise ClientFailed(reason, FailureKind.DENIED)
        written = ends_of(connection, topic, stable=False)
        ends = ends_of(connection, topic)
        starts = starts_of(connection, topic, list(ends))
        if hidden := sum(max(0, written.get(number, 0) - end) for number, end in ends.items()):
            warnings.append(
                f"{topic}: an open transaction hides the newest {hidden:,} offsets; search again after it"
            )
        for place in self._people.places:
            if _may_be_masked(place, masks):
                warnings.append(
                    f"{topic}: a mask on write may have replaced {place}, and such records are not found"
                )
        if masks["compacted"] and masks_keys(masks):
            warnings.append(
                f"{topic}: a mask on write changes keys, so its producer must write the tombstones"
            )
        parts = {number: PartitionMatches(min(starts[number], end), end) for number, end in ends.items()}
        return TopicMatches(topic, topic_id, masks["compacted"], parts, followed)

    def run(self, progress: OnProgress = lambda _topic, _done, _total: None) -> ErasureFindings:
        plan, known, named = self.plan, KnownCopies(self._connection), list(self._results)
        letters = known.letter_topics(self._visible, named)
        for name in letters:
            try:
                if name not in self._results and self._follows:
                    self._results[name] = self._begin(name, followed=True)
            except ClientFailed as failure:
                if failure.kind not in (FailureKind.DENIED, FailureKind.NOT_FOUND):
                    raise
            if name not in self._results:
                why = "you may not read it unmasked" if self._follows else "it was not searched"
                plan.copies.append(f"the dead-letter topic {name}, perhaps: {why}")
        try:
            self._scan_all(sorted(self._results, key=letters.__contains__), progress)
        finally:
            self._finder.forget()
        if self._follows:
            plan.letter_topics = [each for each in self._results.values() if each.followed]
        plan.topics = [t for t in self._results.values() if not t.followed or t.records or t.undecodable]
        for name in named:
            if self._results[name].searched > self._results[name].undecodable_records:
                plan.warnings += self._matcher(name).warnings()
                plan.warnings += self._matcher(name).missing_part_warnings(self._lacking[name])
        found = set[str]().union(*(each.found for each in self._matchers.values()))
        plan.not_found = self._people.identifiers - found
        plan.identifiers_found = len(found)
        for name in sorted(self._unsearched_origins):
            where = name or "a topic that is deleted or hidden from you"
            plan.copies.append(f"the originals in {where}, which matching dead letters name")
        plan.copies += known.describe_other_copies(
            [each.topic for each in plan.topics], [*self._results, *letters]
        )
        plan.warnings += known.warnings()
        self._add_search_warnings()
        return plan

    def _add_search_warnings(self) -> None:
        plan, near_misses = self.plan, self._near_misses.values()
        for topic in plan.topics:
            if topic.disputed:
                plan.warnings.append(
                    f"{topic.topic}: {topic.disputed:,} records match only by their key, while a field that "
                    "is searched names somebody else; if the key is no person's, leave its option out"
                )
        for each in near_misses:
            if first := each.first_undecoded:
                plan.warnings.append(
                    f"{each.topic}: {each.undecoded:,} unlisted records could not be decoded whole, for lack "
                    "of a schema or a key or for their depth, and may be near misses; the first is at offset "
                    f"{first.offset:,} of partition {first.partition}"
                )
        plan.doubts = [*plan.warnings, *(doubt for each in near_misses for doubt in each.doubts())]
        plan.near_misses = [place for each in near_misses for place in each.places.values()]
        plan.near_misses.sort(key=lambda each: (each.by_chance, -each.records))
        plan.near_miss_records = sum(each.records for each in near_misses)
        plan.chance_records = sum(each.records_by_chance for each in near_misses)

    def _matcher(self, topic: str) -> RecordMatcher:
        if topic not in self._matchers:
            made = RecordMatcher(self._connection, topic, self._people, self._payloads, self._context)
            self._matchers[topic] = made
        return self._matchers[topic]

    def _scan_all(self, left: list[str], progress: OnProgress) -> None:
        # Letters may be about letters, so a topic is read again if one of its origins has gained matches.
        origins: dict[str, set[str]] = {}
        while left:
            result = self._results[name := left.pop(0)]
            before = result.records
            origins[name] = self._scan(result, progress)
            if result.records > before:
                left += [
                    other for other, met in origins.items() if name in met and other not in (name, *left)
                ]

    def _scan(self, result: TopicMatches, progress: OnProgress) -> set[str]:
        """Reads one topic, and replaces its earlier matches.

        Returns the searched topics that its dead letters name as their origins.
        """
        self._matches -= sum(len(each.offsets) for each in result.partitions.values())
        parts = {number: PartitionMatches(each.start, each.end) for number, each in result.partitions.items()}
        result.partitions, result.searched, result.undecodable = parts, 0, {}
        result.disputed = 0
        near_misses = self._near_misses[result.topic] = TopicNearMisses(result.topic)
        lacking = self._lacking[result.topic] = Counter[str]()
        self._done.discard(result.topic)
        ranges, origins = {number: range(each.start, each.end) for number, each in parts.items()}, set[str]()

        def note_log_start(number: int, start: int) -> None:
            parts[number].start = start

        for message in stored_records(
            self._connection, result.topic, ranges, progress, aborted=True, skipped=note_log_start
        ):
            key, value, headers = message.key(), message.value(), raw_headers(message) or []
            result.searched += 1
            origin = stated_origin = origin_of(headers) if headers else None
            if origin is not None and origin[1] not in self._results:
                origin = None
            is_undecodable = False
            try:
                if origin is not None:
                    origins.add(origin[1])
                    match = self._letter_match(origin, key, value, headers, result)
                elif result.followed:
                    continue
                else:
                    match = self._matcher(result.topic).match(key, value, headers)
            except Unsearchable as error:
                _count_undecodable(result, str(error), message)
                is_undecodable = True
                match = RecordMatch((AS_UNDECODABLE,)) if self.plan.undecodable == "erase" else NO_MATCH
            if match.places:
                self._add_match(parts[message.partition()], message, match)
                result.disputed += match.disputed
                if stated_origin is not None:
                    self._note_origin(stated_origin[1], match)
                continue
            if match.lacking:
                lacking.update(match.lacking)
            # A letter has the schemas and keys of its origin.
            of_named_topic = origin is not None and not self._results[origin[1]].followed
            matcher = self._matcher(origin[1] if origin and of_named_topic else result.topic)
            seen = self._finder.examine(matcher, key, value, headers)
            if not seen.is_whole and not is_undecodable:
                near_misses.add_undecoded(NearMissPosition(message.partition(), message.offset()))
            if seen.sightings:
                near_misses.add(seen.sightings, NearMissPosition(message.partition(), message.offset()))
        self._done.add(result.topic)
        return origins

    def _note_origin(self, topic: str, match: RecordMatch) -> None:
        """Remembers the topic that a matching letter names, unless its original was looked for."""
        is_named = topic in self._results and not self._results[topic].followed
        if not is_named and AS_LETTER not in match.places:
            # Anybody can write headers, so only the name of a real topic may reach the certificate.
            self._unsearched_origins.add(topic if topic in self._visible else "")

    def _add_match(self, part: PartitionMatches, message: Any, match: RecordMatch) -> None:
        self._matches += 1
        if self._matches > MATCHES_MAX:
            cure = "check the selectors, or take fewer people or topics at once"
            raise Refused(f"more than {MATCHES_MAX:,} records match: {cure}", FailureKind.INVALID)
        part.offsets.append(message.offset())
        part.timestamps.append(message.timestamp()[1])
        part.reasons.append(match.places)
        part.checksums.append(checksum_of(message.key(), message.value()))

    def _letter_match(
        self, origin: tuple[str, str, int, int], key: Any, value: Any, headers: Headers, own: TopicMatches
    ) -> RecordMatch:
        """Tests a dead letter as a copy of a match, and by its own content. Raises Unsearchable.

        The origin's offset alone is no proof, because a recreated topic reuses offsets.
        """
        prefix, topic, number, offset = origin
        part = self._results[topic].partitions.get(number, PartitionMatches(0, 0))
        at, copied = bisect_left(part.offsets, offset), (key, value) != (None, None)
        listed = at < len(part.offsets) and part.offsets[at] == offset
        if listed and (not copied or part.checksums[at] == checksum_of(key, value)):
            return RecordMatch((AS_LETTER,))
        # A group's letter lacks its record's headers: before 0.9.2 even schema ids, before 0.7.0 the key.
        searched = (
            topic in self._done and part.start <= offset < part.end and not self._results[topic].compacted
        )
        try:
            if not own.followed and (match := self._match_for_topic(own.topic, key, value, headers)).places:
                return match
            # A followed topic also has letters of others, where the same key may mean somebody else.
            if not self._results[topic].followed:
                match = self._matcher(topic).match(key, value, headers)
                if match.places:
                    return match
        except Unsearchable:
            # If the original was searched and did not match, an unreadable copy raises no doubt.
            if listed or not searched:
                raise
        if listed:
            raise Unsearchable("the dead letter refers to a matching record, but its copy differs from it")
        by_headers = all(place.part in ("header", "header field") for place in self._people.places)
        if by_headers and copied and not searched and prefix == HEADER_PREFIX:
            raise Unsearchable(
                "the dead letter lacks the headers of its original record, which no longer exists"
            )
        return NO_MATCH

    def _match_for_topic(self, topic: str, key: Any, value: Any, headers: Headers) -> RecordMatch:
        try:
            return self._matcher(topic).match(key, value, headers)
        except Unsearchable:  # The schemas and keys of its origin are tried next.
            return NO_MATCH


def _count_undecodable(result: TopicMatches, reason: str, message: Any) -> None:
    if reason not in result.undecodable and len(result.undecodable) >= REASONS_MAX:
        reason = "other reasons"
    count, *first = result.undecodable.get(reason, (0, message.partition(), message.offset()))
    result.undecodable[reason] = count + 1, first[0], first[1]


def origin_of(headers: Headers) -> tuple[str, str, int, int] | None:
    """Returns the header prefix, topic, partition and offset of a dead letter's original record.

    A record that is no dead letter gives None.
    """
    named = dict(headers)
    for prefix, *names in _ORIGINS:
        if names[0] in named:
            topic, *numbers = (named.get(name) or b"" for name in names)
            if all(number.isdigit() and len(number) < 20 for number in numbers):
                return prefix, topic.decode(errors="replace"), int(numbers[0]), int(numbers[1])
    return None


def checksum_of(key: bytes | None, value: bytes | None) -> int:
    return crc32(value or b"", crc32(key or b""))


def _may_be_masked(place: SoughtPlace, masks: TopicMasks) -> bool:
    """Whether a mask on write may have replaced the identifier in this key, field or header before the
    record was stored."""
    if not masks["on_write"] and not masks["on_detection"]:
        return False
    if (columns := masks["columns"]) is None or columns["texts"]:
        return True
    if place.part != "field":
        return bool(columns["headers" if place.part in ("header", "header field") else "key"])
    steps = [step for step in place.name.split(".") if step != "*"]
    paths = ([step for step in path if step != "*"] for path in columns["fields"])
    return any(path[: len(steps)] == steps[: len(path)] or path[-1:] == steps[-1:] for path in paths)
