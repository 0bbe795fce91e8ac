"""Makes librdkafka fetch from the ledger's offsets, and commit them.

An assigned partition is in one of three states:

- *Unplaced:* the brokers have not told its start yet. It is not in the ledger, and librdkafka has it paused.
- *Astray:* librdkafka may be elsewhere than the ledger's `received`, as after a seek, a pause, a rebalance or
  an interrupted poll. `align` seeks.
- *In step:* its next message follows `received`.

Only the messages of partitions in step are admitted, so the ledger never jumps over a record.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any

from rivven_client.consumer.calls import (
    ANSWER_S_MAX,
    called,
    ends_of,
    firsts_of,
    offsets_of,
    parts_at,
    parts_of,
    place_of,
)
from rivven_client.consumer.ledger import OffsetLedger, Offsets, Place
from rivven_client.consumer.starts import StartFinder
from rivven_client.failures import ClientFailed, FailureKind, NotAllowed, Refused

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message, TopicPartition


class AssignedPartitions:
    """The partitions of one consumer. It outlives librdkafka's client, which is replaced at times."""

    def __init__(self, topics: Sequence[str], start: str | datetime, warn: Callable[[str], None]) -> None:
        self.ledger = OffsetLedger()
        self.one_topic = len(topics) == 1 and not topics[0].startswith("^")
        self.unplaced: set[Place] = set()
        self.paused: set[Place] = set()
        """The partitions that the program has paused."""
        self.carried: Offsets = {}
        """The processed offsets of revoked partitions, which count if the next assignment returns them."""
        self.restarted: Offsets = {}
        """The new starts of partitions whose offsets have gone back, until the consumer has noted them."""
        self.survey_is_due = False
        self._starts = StartFinder(start)
        self._warn = warn
        self._astray: set[Place] = set()
        self._sought: set[Place] = set()
        """The partitions without a message since their seek. librdkafka still reports the former position."""
        self._sought_twice: Offsets = {}

    def settings(self, *, automatic: bool) -> dict[str, Any]:
        """Returns the settings of librdkafka on which this class relies."""
        found: dict[str, Any] = {
            # Every start is given as an offset. So this applies only if that is gone, and skips no kept one.
            "auto.offset.reset": "earliest",
            "enable.auto.offset.store": False,
            "enable.auto.commit": automatic,
        }
        if automatic:
            found["on_commit"] = partial(_note_commit, self.ledger)
        return found

    def add(self, places: Collection[Place]) -> None:
        """Notes partitions that the group has assigned. `place` and `assign` follow."""
        self.ledger.remove(places)
        self.unplaced.update(places)
        self.survey_is_due = True
        owed = self.ledger.unconfirmed(self.carried)
        self.carried = {place: owed[place] for place in self.unplaced if place in owed}

    def survey(self, client: Consumer) -> None:
        """Reads the metadata for later look-ups.

        Never call it in a rebalance callback. There `list_topics` makes confluent-kafka forget the running
        poll, whose next callback then aborts the process.
        """
        self.survey_is_due = False
        with suppress(ClientFailed):
            self._starts.survey(client, self.ledger.received, self.unplaced)

    def look_up(self, client: Consumer, places: Collection[Place]) -> Offsets:
        """Returns the group's offsets, or else the starts. Omits what the brokers cannot tell just now."""
        if not places:
            return {}
        found: Offsets = {}
        new: list[Place] = []
        try:
            parts = called(client.committed, parts_of(places), ANSWER_S_MAX)
            found = offsets_of(parts)
            self.ledger.confirm(found)
            new = [(part.topic, part.partition) for part in parts if part.offset < 0 and not part.error]
            for place in new:
                if self.ledger.confirmed.pop(place, None) is not None:  # It was deleted with its topic.
                    self.carried.pop(place, None)
                    self._starts.note_recreated(place)
            found |= self._starts.find(client, new)
        except NotAllowed:
            raise
        except ClientFailed:
            pass  # The caller asks again.
        if new and self._starts.start == "error":
            reason = f"{sorted(new)} have no committed offset, and auto.offset.reset is error"
            raise Refused(reason, FailureKind.INVALID)
        return found

    def place(self, starts: Offsets) -> None:
        """Enters unplaced partitions in the ledger."""
        for place, start in starts.items():
            # Another member may have read further while this one was away.
            self.move(place, max(start, self.carried.pop(place, 0)))

    def assign(self, client: Consumer, places: Collection[Place], *, incremental: bool) -> None:
        """Lets librdkafka begin to fetch these partitions."""
        self.mistrust(self.ledger.received)  # It drops what it has prefetched during a rebalance.
        parts = parts_at({place: self.ledger.received.get(place, 0) for place in places})
        called(client.incremental_assign if incremental else client.assign, parts)
        self.paused &= self.unplaced.union(self.ledger.received)
        called(client.pause, parts_of(self.paused | self.unplaced))
        self._sought.difference_update(places)
        self._astray -= set(places) - self.paused

    def revoke(self, client: Consumer, places: set[Place], *, carry: bool) -> None:
        """Forgets these partitions. `carry` keeps their offsets, because their last commit may fail."""
        if carry:
            self.carried |= {place: at for place, at in self.ledger.processed.items() if place in places}
        # librdkafka would keep them paused if they return.
        client.resume(parts_of(places & (self.paused | self.unplaced | self._astray)))
        self.ledger.remove(places)
        for state in (self.paused, self.unplaced, self._astray, self._sought):
            state.difference_update(places)
        self.mistrust(self.ledger.received)

    def move(self, place: Place, offset: int) -> None:
        """Continues a partition at this offset."""
        self._astray.add(place)
        self.ledger.start_at({place: offset})
        self.unplaced.discard(place)

    def forget_topic(self, topic: str) -> list[Place]:
        """Drops what was kept of a topic that was created again. Returns its partitions in the ledger."""
        for place in {*self.carried, *self._starts.chosen, *self.ledger.confirmed}:
            if place[0] == topic:
                self.carried.pop(place, None)
                self.ledger.confirmed.pop(place, None)
                self._starts.note_recreated(place)
        return [place for place in self.ledger.received if place[0] == topic]

    def mistrust(self, places: Iterable[Place]) -> None:
        """Notes that librdkafka may have left the ledger's offsets in these partitions."""
        self._astray.update(places)

    def pause(self, client: Consumer, places: set[Place]) -> None:
        """Stops fetching these partitions until they leave `paused`."""
        self.mistrust(places)
        self.paused |= places
        called(client.pause, parts_of(places))

    def align(self, client: Consumer) -> None:
        """Takes librdkafka to the ledger's offsets. A seek that it refuses is left for the next call."""
        for place in self._astray - self.paused:
            if place in self.ledger.received:
                with suppress(ClientFailed):
                    (part,) = parts_at({place: self.ledger.received[place]})
                    called(client.resume, [part])
                    called(client.seek, part)
                    self._sought.add(place)
                    self._astray.discard(place)

    def in_step(self, place: Place) -> bool:
        """Whether the partition's next message follows the ledger's `received`."""
        return place in self.ledger.received and place not in self._astray

    def admit(self, client: Consumer, messages: list[Message]) -> list[Message]:
        """Returns the messages of the partitions that are in step, and enters them as received."""
        received = self.ledger.received
        ends = ends_of(messages, one_topic=self.one_topic)
        wanted = list(filter(self.in_step, ends))
        unsure = self._sought.intersection(wanted)
        trimmed: list[Place] = []
        spans = [ends[place] - received[place] for place in wanted]
        if sum(spans) != len(messages):  # There is a gap, or a step back.
            trimmed = [place for place in wanted if _log_start(client, place) > received[place]]
            went_back = sum(spans) < len(messages) or min(spans) <= 0
            unsure.update(wanted if went_back else trimmed)
        if unsure:
            firsts = firsts_of(messages)
            for place in unsure:
                self._check_first(client, place, firsts[place])
        for place in filter(self.in_step, trimmed):
            self._report_deleted_between(messages, place, _log_start(client, place))
        admitted = {place: ends[place] for place in wanted if place not in self._astray}
        self.ledger.receive(admitted)
        if len(admitted) == len(ends):
            return messages
        return [message for message in messages if place_of(message) in admitted]

    def _check_first(self, client: Consumer, place: Place, first: int) -> None:
        """Repeats a seek that librdkafka has lost, which shows as a first record below the target. If that
        happens twice, or without a seek, the target does not exist."""
        target = self.ledger.received[place]
        was_sought = place in self._sought
        self._sought.discard(place)
        if first >= target:
            self._sought_twice.pop(place, None)
            self._pass_deleted(place, min(first, _log_start(client, place)))
        elif self._sought_twice.pop(place, None) == target or not was_sought:
            self._warn(f"{place[0]}-{place[1]}: there is no offset {target}; reading goes on at {first}")
            self.restarted[place] = first
            self.ledger.start_at({place: first})
        else:
            self._sought_twice[place] = target
            self._astray.add(place)

    def pass_deleted(self, client: Consumer, places: Iterable[Place]) -> None:
        """Reports deleted records that no kept one follows. Call it while no message of `places` waits."""
        for place in list(filter(self.in_step, places)):
            self._pass_deleted(place, _log_start(client, place))

    def _pass_deleted(self, place: Place, kept_from: int) -> None:
        wanted = self.ledger.received[place]
        if kept_from > wanted:
            self._report_deleted(place, wanted, kept_from)
            self.ledger.pass_gap(place, kept_from)

    def _report_deleted_between(self, messages: list[Message], place: Place, kept_from: int) -> None:
        """Reports deleted records that lie between prefetched messages and kept ones of the same poll."""
        offsets = [message.offset() or 0 for message in messages if place_of(message) == place]
        for before, after in pairwise(offsets):
            if before + 1 < kept_from <= after:
                self._report_deleted(place, before + 1, kept_from)

    def _report_deleted(self, place: Place, wanted: int, kept_from: int) -> None:
        self._warn(
            f"{place[0]}-{place[1]}: {kept_from - wanted} records were deleted before they were read "
            f"(offsets {wanted} to {kept_from - 1}); reading goes on at the oldest kept record"
        )

    def pass_markers(self, client: Consumer, places: Iterable[Place]) -> None:
        """Steps over transaction markers after the last record, which would count as lag for ever.

        Call it only if `admit` has seen every message that librdkafka has returned.
        """
        in_step = set(filter(self.in_step, places)) - self._sought
        for place, position in offsets_of(called(client.position, parts_of(in_step))).items():
            self.ledger.pass_gap(place, position)

    def store(self, client: Consumer, places: Iterable[Place]) -> None:
        """Stores processed offsets, which librdkafka commits on its timer and when partitions are revoked."""
        processed = self.ledger.processed
        if offsets := {place: processed[place] for place in places if place in processed}:
            with suppress(ClientFailed):  # They were revoked, and the new owner starts at the last commit.
                called(lambda: client.store_offsets(offsets=parts_at(offsets)))

    def commit_lowered(self, client: Consumer, places: Iterable[Place]) -> None:
        """Commits the processed offsets that may lie below the group's, without waiting for the answer.

        librdkafka's own commits leave out an offset below the last committed one.
        """
        processed, confirmed = self.ledger.processed, self.ledger.confirmed
        lowered = [place for place in places if processed[place] < confirmed.get(place, math.inf)]
        if parts := parts_at({place: processed[place] for place in lowered}):
            with suppress(ClientFailed):  # They stay unconfirmed, so the next call includes them.
                called(lambda: client.commit(offsets=parts, asynchronous=True))

    def withdraw_stored(self, client: Consumer) -> None:
        """Ends automatic commits, so that none can set back the offsets of a transaction."""
        if parts := parts_of(self.ledger.processed):
            with suppress(ClientFailed):  # A revoked partition has no stored offset.
                called(lambda: client.store_offsets(offsets=parts))

    def commit(self, client: Consumer, offsets: Offsets) -> None:
        """Commits offsets of the ledger, and waits for the answer."""
        if offsets:
            answer = called(lambda: client.commit(offsets=parts_at(offsets), asynchronous=False))
            self.ledger.confirm(offsets_of(answer))

    def commit_starts(self, client: Consumer, places: Iterable[Place]) -> None:
        """Commits the starts that this member has chosen, because its successor would choose later ones."""
        if self._starts.start == "earliest":
            return
        chosen, processed = self._starts.chosen, self.ledger.processed
        new = set(places).intersection(chosen, processed).difference(self.ledger.confirmed)
        with suppress(ClientFailed):  # The next commit includes these partitions.
            self.commit(client, {place: min(chosen[place], processed[place]) for place in new})


def is_incremental(settings: Mapping[str, Any]) -> bool:
    """Whether a member with these settings keeps its other partitions during a rebalance."""
    cooperative = "cooperative" in settings.get("partition.assignment.strategy", "")
    return cooperative or settings.get("group.protocol") == "consumer"


def _log_start(client: Consumer, place: Place) -> int:
    """Returns the partition's first offset as of the last fetch, or a negative number."""
    return called(lambda: client.get_watermark_offsets(parts_of([place])[0], cached=True))[0]


def _note_commit(ledger: OffsetLedger, error: object, parts: list[TopicPartition]) -> None:
    if error is None:
        ledger.confirm(offsets_of(parts))
