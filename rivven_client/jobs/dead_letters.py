"""Decides what becomes of dead letters that are sent back, for `rivven group redrive` and the console.

It reaches the broker only through `LetterLogs`, and imports no library, so that the broker can run it too.
The caller names both topics, because anybody who may write to the dead-letter topic can forge headers.
The position is stored as the start offsets of a share group: unlike committed offsets, they never expire.

A record that an open erasure order *lists* is not sent, because its copy would outlive the order. Its letter
is *held*: the redrive goes on, and stores the letter's offset with the position. Each later redrive looks at
the held letters first. It sends them if the order was cancelled or has failed, and drops them once it is
complete.
"""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal, NamedTuple, Protocol

from rivven_client.failures import ClientFailed, FailureKind, Refused

HEADER_PREFIX = "__dlq.errors."
ERROR_HEADER, CAUSE_HEADER = "rivven.dlq.error", "rivven.dlq.cause"
LAST_OFFSET_HEADER = "rivven.dlq.last.offset"
"""The header of a dead letter that stands for a range of jobs whose records no longer exist.

It has the last offset of that range.
"""
WITHHELD_HEADER = "rivven.dlq.withheld"
"""Marks such a letter if it stands for one job whose record does exist, and which a mask has withheld."""
MASKED_HEADER = "rivven.dlq.masked"
"""Marks a letter whose copy has passed a rule that masks on write, which may be gone by now."""
KEY_HEADER = "rivven-payload"
"""The header with a sealed record's key. The copies that brokers before 0.7.0 have made lack it."""
_SEALED_FIELD = re.compile(r'"[A-Za-z0-9+/]{38,}={0,2}"')
_SHORTEST_CIPHERTEXT = 28
_SAMPLED_RECORDS = 10
_OF_THE_BROKER = HEADER_PREFIX, "rivven.dlq."
_DELAY_ERRORS = b"BeyondRetention", b"InvalidDelay"
GAP_MAX = 1_000
"""The largest gap between the offsets of two dead letters' original records that is read through, which is
cheaper than a new fetch."""
REMEMBERED_MAX = 100_000
CLOCK_SKEW_MS = 1_000
HELD_MAX = 1_000
"""How many letters of one partition of a dead-letter topic a redrive can hold. It stops at the next."""

Result = Literal["sent", "duplicate", "other", "gone", "invalid", "skipped", "listed", "erased"]
_LISTED = "an erasure order lists its job; a later redrive sends it if the order is cancelled"
_ERASED = "an erasure may have removed its record, so its copy is never sent"
_MASKED = "its copy may have been masked on write"
_KEYLESS = "its copy looks sealed like the topic's records, but lacks the key that opens it"
_PartitionOffset = tuple[int, int]


class Stuck(Refused):
    """A dead letter cannot be sent back to its topic, or not without `force`.

    The next redrive begins with it.
    """


@dataclass(frozen=True, slots=True)
class LetterOutcome:
    """What a redrive did with the dead letter at this partition and offset of the dead-letter topic."""

    partition: int
    offset: int
    result: Result
    reason: str = ""
    doubt: str = ""
    """Why the dead letter would not have been sent back without `force`, or "" if there was no objection."""

    again: bool = False
    """Whether an earlier redrive had held the letter."""


class RedrivePosition(NamedTuple):
    """Where the next redrive begins in one partition of the dead-letter topic."""

    offset: int
    held: frozenset[int] = frozenset()
    """The offsets of the held letters, which are all below `offset`."""

    def after(self, offset: int, result: Result) -> RedrivePosition:
        """Returns the position for when the letter at `offset` has been handled with this result."""
        held = self.held | {offset} if result == "listed" else self.held - {offset}
        return RedrivePosition(max(self.offset, offset + 1), held)


class ReadRecord(NamedTuple):
    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]] | None
    """The record's headers, or None if the name of one is not UTF-8."""


class LetterLogs(Protocol):
    """The broker requests that sending dead letters back needs.

    They run with the caller's rights, and a read fails instead of returning masked records.
    """

    letters_at_once: int
    """After how many dead letters a redrive stores its position.

    A redrive that is killed repeats at most this many.
    """

    async def require(self, topics: Mapping[str, set[str]], group: str) -> None:
        """Raises unless the caller has these operations on the topics, and READ on the group."""

    async def masks(self, topic: str) -> Mapping[str, Any]:
        """The answer of the Admin API about a topic's masks."""

    async def ranges(self, topic: str, *, committed: bool = True) -> dict[int, range]:
        """The offsets of each partition, up to the last stable offset if `committed`."""

    async def read(self, topic: str, partition: int, offsets: Sequence[int], limit: int) -> list[ReadRecord]:
        """Reads up to `limit` committed records of a partition, at the ascending `offsets`."""

    async def tombstones(self, topic: str, partition: int, offsets: range) -> dict[bytes, int]:
        """Returns the offset of each key's last tombstone, including those after the start of an open
        transaction."""

    async def send(self, topic: str, partition: int, record: ReadRecord) -> None:
        """Writes and commits a record; partition -1 means any.

        Raises Stuck if the topic refuses its content.
        """

    async def fate(self, topic: str, partition: int, offset: int) -> str:
        """Returns "listed" if an open erasure order names the record, "erased" if a complete one does, and
        otherwise "unlisted"."""

    async def positions(self, group: str, topic: str) -> dict[int, RedrivePosition]:
        """Returns what a share group stores about where the next redrive begins, by partition."""

    async def store(self, group: str, topic: str, partition: int, position: RedrivePosition) -> None: ...


def position_group_of(group: str, topic: str) -> str:
    """Returns the name of the share group whose start offsets store where the next redrive of dead letters
    begins."""
    return f"{group}.redrive.{topic}"


def owners_of_position_group(name: str) -> list[str]:
    """Returns each group for which `position_group_of` can give this name, since any name may contain its
    infix.
    """
    infix = position_group_of("", "")
    return [name[:at] for at in range(1, len(name) - len(infix)) if name.startswith(infix, at)]


def _split_at_gaps(offsets: list[int]) -> list[list[int]]:
    """Splits ascending offsets at each gap above GAP_MAX, because a read fetches all that lies between."""
    groups: list[list[int]] = []
    for offset in offsets:
        if not groups or offset > groups[-1][-1] + GAP_MAX:
            groups.append([])
        groups[-1].append(offset)
    return groups


def _looks_sealed(value: bytes) -> bool:
    """Whether a value has the form of ciphertext, or a field that has. Binary data and hashes have it too."""
    try:
        return _SEALED_FIELD.search(value.decode()) is not None
    except UnicodeDecodeError:
        return len(value) >= _SHORTEST_CIPHERTEXT


def _has_key(record: ReadRecord) -> bool:
    return KEY_HEADER in dict(record.headers or ())


class LetterRun:
    """One redrive: sends the dead letters that the topic `source` has at `begin` back to their original
    topic.

    `force` also sends those that may be stale or erased, and `skip` passes over those that would raise Stuck.
    """

    def __init__(
        self, logs: LetterLogs, group: str, topic: str, source: str, *, force: bool, skip: bool
    ) -> None:
        self._logs, self._group, self._topic, self._source = logs, group, topic, source
        self._force, self._skip = force, skip
        self._position_group = position_group_of(group, topic)
        self._sent: set[_PartitionOffset] = set()
        self._facts: Mapping[str, Any] = {}
        self._letters_erasable = False
        self._tombstones: dict[int, dict[bytes, int]] = {}
        """The offset of each key's last tombstone in the original topic, by partition and key.

        It covers the offsets up to those in `_searched`.
        """
        self._searched: dict[int, int] = {}
        self._is_topic_sealed: bool | None = None

    async def begin(self) -> dict[int, range]:
        """Checks rights and masks, and returns the offsets of the dead letters that are not yet sent back."""
        logs, topic, source = self._logs, self._topic, self._source
        if source == topic:
            raise ClientFailed(f"{topic} cannot be its own dead-letter topic", FailureKind.INVALID)
        await logs.require({source: {"READ"}, topic: {"READ", "WRITE"}}, self._position_group)
        if (await self._masks(topic))["on_write"] and not self._force:
            reason = f"{topic} is masked on write; only --force sends its records through the mask again"
            raise ClientFailed(reason, FailureKind.INVALID)
        self._masked_copies = any(map((await self._masks(source)).get, ("on_write", "on_detection")))
        # The letters come first, so that the ranges of the topic include each letter's record.
        letters, self._positions = (
            await logs.ranges(source),
            await logs.positions(self._position_group, source),
        )
        self._present, self._stable = await logs.ranges(topic, committed=False), await logs.ranges(topic)
        self._letter_ranges = letters
        return {
            partition: range(max(present.start, self._position_in(partition).offset), present.stop)
            for partition, present in letters.items()
        }

    @property
    def held_letters(self) -> int:
        """How many letters are held. `run` looks at them besides those that `begin` has returned."""
        return sum(len(position.held) for position in self._positions.values())

    @property
    def deletion_notes(self) -> list[str]:
        """A sentence for each partition whose letters were deleted before a redrive had dealt with them."""
        notes = []
        for partition, position in sorted(self._positions.items()):
            start = self._letter_ranges.get(partition, range(0)).start
            if count := max(0, start - position.offset) + sum(held < start for held in position.held):
                where = f"{self._source}-{partition} below offset {start}"
                notes.append(f"up to {count} letters of {where} were deleted before they were sent back")
        return notes

    async def run(self, todo: Mapping[int, range], *, dry_run: bool) -> AsyncGenerator[LetterOutcome]:
        """Sends back each held letter and each dead letter in `todo`, and yields its outcome.

        Close the generator, which stores the position for the next redrive.
        """
        for partition, offsets in todo.items():
            earlier = self._position_in(partition).held
            # A held letter may have expired, or have been erased. The latter shows when a read misses it.
            again = sorted(offset for offset in earlier if offset in self._letter_ranges[partition])
            position = RedrivePosition(offsets.start, frozenset(again))
            while True:
                letters, missing = await self._next_letters(
                    partition, again, range(position.offset, offsets.stop)
                )
                position = position._replace(held=position.held.difference(missing))
                if not letters:
                    break
                originals = await self._read_originals(letters)
                await self._read_new_tombstones({partition for partition, _ in originals})
                if not dry_run:  # Nothing is sent unless a position can be stored.
                    await self._store(partition, position)
                try:
                    for letter in letters:
                        at = partition, letter.offset
                        handled = await self._handle(at, letter, originals, dry_run)
                        outcome = replace(LetterOutcome(*at, *handled), again=letter.offset in earlier)
                        if outcome.result in ("gone", "invalid") and not self._skip:
                            yield outcome
                            raise self._stuck_error(
                                at, "the dead letter cannot be sent back to its original topic"
                            )
                        position = await self._advance_position(position, outcome, dry_run)
                        yield outcome
                finally:
                    if not dry_run:
                        await self._store(partition, position)
                again = [offset for offset in again if offset > letters[-1].offset]
            if position.held != self._position_in(partition).held and not dry_run:
                await self._store(partition, position)

    async def _next_letters(
        self, partition: int, again: list[int], new: range
    ) -> tuple[list[ReadRecord], set[int]]:
        """Reads a partition's next letters: held ones at the offsets `again`, or else `new` ones.

        The second result has the offsets in `again` that turn out to have no letter any more.
        """
        logs = self._logs
        for offsets in _split_at_gaps(again):
            if letters := await logs.read(self._source, partition, offsets, logs.letters_at_once):
                passed = {offset for offset in again if offset < letters[-1].offset}
                return letters, passed - {letter.offset for letter in letters}
        return await logs.read(self._source, partition, new, logs.letters_at_once), set(again)

    async def _advance_position(
        self, position: RedrivePosition, outcome: LetterOutcome, dry_run: bool
    ) -> RedrivePosition:
        """Returns the position after a letter. Raises if the letter must be held, and cannot be."""
        after = position.after(outcome.offset, outcome.result)
        if len(after.held) > HELD_MAX:
            reason = (
                f"stopped at offset {outcome.offset} of {self._source}-{outcome.partition}: {HELD_MAX:,}"
                " letters wait for erasure orders; go on when those have ended"
            )
            raise ClientFailed(reason, FailureKind.BUSY)
        # An older cluster refuses held letters. That must be known before any later letter is sent.
        if after.held and not position.held and not dry_run:
            await self._store(outcome.partition, after)
        return after

    def _position_in(self, partition: int) -> RedrivePosition:
        return self._positions.get(partition, RedrivePosition(0))

    async def _handle(
        self,
        at: _PartitionOffset,
        letter: ReadRecord,
        originals: dict[_PartitionOffset, ReadRecord],
        dry_run: bool,
    ) -> tuple[Result, str] | tuple[Result, str, str]:
        if (origin := self._origin_of(letter)) == "invalid":
            return "invalid", "it lacks the headers of a dead letter"
        if origin == "gone":
            return "gone", "its job had vanished, as far as the broker could see when it wrote the letter"
        if isinstance(origin, str):
            return origin, ""
        if origin in self._sent:  # The broker writes a letter at least once.
            return "duplicate", ""
        if excluded := await self._result_if_erased(at, letter, origin):
            return excluded
        try:
            record, doubt = self._choose_record(letter, origin, originals.get(origin))
            if record is None:
                return "gone", doubt or f"{self._topic}-{origin[0]} has no record at offset {origin[1]}"
            if record is letter and self._may_be_masked(letter):  # No other doubt may hide this one.
                doubt = f"{doubt}; {_MASKED}" if doubt else _MASKED
            if record is letter and await self._lacks_key(letter):
                doubt = f"{doubt}; {_KEYLESS}" if doubt else _KEYLESS
            if doubt and not self._force:
                raise Stuck(doubt)
            if record.headers is None:
                raise Stuck("the original record has a header whose name is not UTF-8")
            if record is letter:
                own = [header for header in record.headers if not header[0].startswith(_OF_THE_BROKER)]
                record = record._replace(headers=own)
            if not dry_run:
                await self._logs.send(self._topic, origin[0] if origin[0] in self._present else -1, record)
        except Stuck as stuck:
            if self._skip:
                return "skipped", stuck.reason
            raise self._stuck_error(at, stuck.reason) from None
        if len(self._sent) == REMEMBERED_MAX:
            self._sent.clear()
        self._sent.add(origin)
        return "sent", "", doubt

    async def _result_if_erased(
        self, at: _PartitionOffset, letter: ReadRecord, origin: _PartitionOffset
    ) -> tuple[Result, str] | None:
        """Returns a letter's result if an erasure order names its record or the letter itself.

        The broker is asked for each letter, because an order may be placed at any time during a run.
        """
        fate = await self._logs.fate(self._topic, *origin) if self._facts.get("erasable") else "unlisted"
        if fate == "listed":
            return "listed", _LISTED
        if fate == "erased" and (letter.key, letter.value) == (None, None):
            return "erased", "an erasure order has removed its record"
        if self._letters_erasable and await self._logs.fate(self._source, *at) != "unlisted":
            return "listed", _LISTED
        if fate == "erased":  # The copy has outlived the order. That deserves attention, so the run stops.
            return "gone", _ERASED
        return None

    def _stuck_error(self, at: _PartitionOffset, reason: str) -> Stuck:
        return Stuck(f"stopped at offset {at[1]} of {self._source}-{at[0]}: {reason}", FailureKind.INVALID)

    def _origin_of(self, letter: ReadRecord) -> _PartitionOffset | Result:
        """Returns the partition and offset of a dead letter's original record, or the reason why the dead
        letter is not sent back."""
        headers = dict(letter.headers or ())
        group, topic, *numbers = (
            headers.get(HEADER_PREFIX + name) or b"" for name in ("group", "topic", "partition", "offset")
        )
        if not (group and topic and all(number.isdigit() and len(number) < 20 for number in numbers)):
            return "invalid"
        if (group, topic) != (self._group.encode(), self._topic.encode()):
            return "other"
        if LAST_OFFSET_HEADER in headers and WITHHELD_HEADER not in headers:
            return "gone"  # Another record may have taken the offset.
        return int(numbers[0]), int(numbers[1])

    def _choose_record(
        self, letter: ReadRecord, origin: _PartitionOffset, original: ReadRecord | None
    ) -> tuple[ReadRecord | None, str]:
        """Chooses what to send back for a dead letter: the original record, the letter's copy, or nothing.

        The second result is the reason, if any, why sending needs `force`. For example, a recreated topic
        reuses offsets, so the record at the letter's offset may be another one.
        """
        # A redrive must not bring back what was erased or deleted. So the letter's own copy is sent without
        # doubt only if retention alone can have removed the original.
        (partition, offset), copy = origin, (letter.key, letter.value)
        present, copied = self._present.get(partition, range(0)), copy != (None, None)
        if original is not None:
            same = copy == (original.key, original.value)
            if copied and not same and not self._may_be_masked(letter):
                return letter, "its copy differs from the record in the topic"
            if (
                original.key is not None
                and original.value is not None
                and self._tombstones.get(partition, {}).get(original.key, -1) > offset
            ):
                return original, "a later tombstone has erased its key"
            if same:
                return original, ""
            newer = original.timestamp > letter.timestamp + CLOCK_SKEW_MS
            return original, "the record in the topic is newer than the letter" if newer else ""
        if offset in present and offset >= self._stable[partition].stop:
            raise ClientFailed(f"{self._topic}-{partition} has an open transaction", FailureKind.BUSY)
        if not copied:
            return None, ""
        if offset in present and self._facts.get("erased"):
            return None, _ERASED
        if offset >= present.start:
            return letter, "its record was aborted, erased, replaced by compaction, or never in this topic"
        if self._facts.get("compacted") and letter.key is not None:
            return letter, "its record is gone, and a tombstone may have erased it"
        if (since := self._facts.get("untrimmed_since_ms")) is None or letter.timestamp < since:
            return letter, "its record is gone, and an erasure, a trim or shredding may have removed it"
        if dict(letter.headers or ()).get(ERROR_HEADER) in _DELAY_ERRORS:
            return letter, "its record is gone, and its copy would run without the delay"
        return letter, ""

    def _may_be_masked(self, letter: ReadRecord) -> bool:
        """Whether a mask may have changed a letter's copy. Today's rules count too, because the letters of
        brokers before 0.6.0 do not say so.
        """
        return self._masked_copies or MASKED_HEADER in dict(letter.headers or ())

    async def _lacks_key(self, letter: ReadRecord) -> bool:
        """Whether a letter's copy seems to be sealed, though it has no key header.

        Its form alone proves nothing, so one of the topic's newest records must be sealed too.
        """
        if letter.value is None or _has_key(letter) or not _looks_sealed(letter.value):
            return False
        if self._is_topic_sealed is None:
            self._is_topic_sealed = await self._has_sealed_records()
        return self._is_topic_sealed

    async def _has_sealed_records(self) -> bool:
        for partition, offsets in (await self._logs.ranges(self._topic)).items():
            newest = offsets[-_SAMPLED_RECORDS:]
            if records := await self._logs.read(self._topic, partition, newest, _SAMPLED_RECORDS):
                return any(map(_has_key, records))
        return False

    async def _read_new_tombstones(self, partitions: set[int]) -> None:
        """Reads the topic's new tombstones in these partitions, so that no erased key is sent back.

        It runs before each batch of dead letters, because an erasure may happen during a redrive.
        """
        self._facts = await self._masks(self._topic)
        self._letters_erasable = bool((await self._masks(self._source)).get("erasable"))
        if not (partitions and self._facts.get("compacted", True)):
            return
        present = await self._logs.ranges(self._topic, committed=False)
        for partition in partitions:
            new = range(self._searched.get(partition, present[partition].start), present[partition].stop)
            found = await self._logs.tombstones(self._topic, partition, new)
            self._tombstones.setdefault(partition, {}).update(found)
            self._searched[partition] = new.stop

    async def _read_originals(self, letters: list[ReadRecord]) -> dict[_PartitionOffset, ReadRecord]:
        origins = (origin for origin in map(self._origin_of, letters) if isinstance(origin, tuple))
        wanted = {origin for origin in origins if origin[1] in self._stable.get(origin[0], ())}
        by_partition: dict[int, list[int]] = {}
        for partition, offset in sorted(wanted):
            by_partition.setdefault(partition, []).append(offset)
        return {
            (partition, record.offset): record
            for partition, ascending in by_partition.items()
            for offsets in _split_at_gaps(ascending)
            for record in await self._logs.read(self._topic, partition, offsets, len(offsets))
        }

    async def _store(self, partition: int, position: RedrivePosition) -> None:
        stored = await self._logs.positions(self._position_group, self._source)
        if stored.get(partition, RedrivePosition(0)) != self._position_in(partition):
            raise ClientFailed("another redrive is sending these dead letters", FailureKind.BUSY)
        if self._positions.get(partition) != position:
            await self._logs.store(self._position_group, self._source, partition, position)
            self._positions[partition] = position

    async def _masks(self, topic: str) -> Mapping[str, Any]:
        if (found := await self._logs.masks(topic))["on_read"]:
            reason = f"you read {topic} masked, and would send masked records; you need unmask on its rules"
            raise ClientFailed(reason, FailureKind.DENIED)
        return found
