"""Makes librdkafka fetch from the ledger's offsets, and commit them.

An assigned partition is in one of three states:

- *Unpositioned:* the brokers have not told its start yet. It is not in the ledger, and librdkafka has it
  paused.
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
from uuid import UUID

from rivven_client.consumer.librdkafka_calls import (
    ANSWER_S_MAX,
    call_librdkafka,
    end_offsets_of,
    first_offsets_of,
    offsets_of,
    partition_of,
    to_topic_partitions,
    topic_partitions_at,
)
from rivven_client.consumer.offset_ledger import OffsetLedger, Offsets
from rivven_client.consumer.start_offsets import StartFinder
from rivven_client.failures import ClientFailed, FailureKind, NotAllowed, Refused
from rivven_client.types import PartitionByName
from rivven_shared.commit_topic_ids import metadata_for

if TYPE_CHECKING:
    from confluent_kafka import Consumer, Message, TopicPartition


class AssignedPartitions:
    """The partitions of one consumer. It outlives librdkafka's client, which is replaced at times."""

    def __init__(self, topics: Sequence[str], start: str | datetime, warn: Callable[[str], None]) -> None:
        self.ledger = OffsetLedger()
        self.one_topic = len(topics) == 1 and not topics[0].startswith("^")
        self.unpositioned: set[PartitionByName] = set()
        self.paused: set[PartitionByName] = set()
        """The partitions that the program has paused."""
        self.carried: Offsets = {}
        """The processed offsets of revoked partitions, which count if the next assignment returns them."""
        self.restarted: Offsets = {}
        """The new starts of partitions whose offsets have gone back, until the consumer has noted them."""
        self.missing: set[PartitionByName] = set()
        """The assigned partitions that their re-created topic lacks. A commit for them would fail."""
        self.topic_ids: Mapping[str, UUID] = {}
        """The ids of the topics to which the ledger's offsets belong, as far as they are known."""
        self.survey_is_due = False
        self.on_deleted: Callable[[PartitionByName, int, int], None] | None = None
        """Hears the first offset and the end of each range that was deleted before it was read."""
        self._starts = StartFinder(start)
        self._warn = warn
        self._astray: set[PartitionByName] = set()
        self._sought: set[PartitionByName] = set()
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

    def add(self, partitions: Collection[PartitionByName]) -> None:
        """Notes partitions that the group has assigned. `set_positions` and `assign` follow."""
        self.ledger.remove(partitions)
        self.unpositioned.update(partitions)
        self.survey_is_due = True
        owed = self.ledger.unconfirmed(self.carried)
        self.carried = {partition: owed[partition] for partition in self.unpositioned if partition in owed}

    def refresh_metadata(self, client: Consumer) -> None:
        """Reads the metadata for later look-ups.

        Never call it in a rebalance callback. There `list_topics` makes confluent-kafka forget the running
        poll, whose next callback then aborts the process.
        """
        self.survey_is_due = False
        with suppress(ClientFailed):
            self._starts.refresh_metadata(client, self.ledger.received, self.unpositioned)

    def look_up(self, client: Consumer, partitions: Collection[PartitionByName]) -> Offsets:
        """Returns the group's offsets, or else the starts. Omits what the brokers cannot tell just now."""
        if not partitions:
            return {}
        found: Offsets = {}
        new: list[PartitionByName] = []
        try:
            parts = call_librdkafka(client.committed, to_topic_partitions(partitions), ANSWER_S_MAX)
            found = offsets_of(parts)
            self.ledger.confirm(found)
            new = [(part.topic, part.partition) for part in parts if part.offset < 0 and not part.error]
            for partition in new:
                if self.ledger.confirmed.pop(partition, None) is not None:  # It was deleted with its topic.
                    self.carried.pop(partition, None)
                    self._starts.note_recreated(partition)
            found |= self._starts.find(client, new)
        except NotAllowed:
            raise
        except ClientFailed:
            pass  # The caller asks again.
        if new and self._starts.start == "error":
            reason = f"{sorted(new)} have no committed offset, and auto.offset.reset is error"
            raise Refused(reason, FailureKind.INVALID)
        return found

    def set_positions(self, starts: Offsets) -> None:
        """Enters unpositioned partitions in the ledger."""
        for partition, start in starts.items():
            # Another member may have read further while this one was away.
            self.move(partition, max(start, self.carried.pop(partition, 0)))

    def assign(self, client: Consumer, partitions: Collection[PartitionByName], *, incremental: bool) -> None:
        """Lets librdkafka begin to fetch these partitions."""
        self.require_seek(self.ledger.received)  # It drops what it has prefetched during a rebalance.
        parts = topic_partitions_at(
            {partition: self.ledger.received.get(partition, 0) for partition in partitions}
        )
        call_librdkafka(client.incremental_assign if incremental else client.assign, parts)
        self.paused &= self.unpositioned.union(self.ledger.received)
        call_librdkafka(client.pause, to_topic_partitions(self.paused | self.unpositioned))
        self._sought.difference_update(partitions)
        self._astray -= set(partitions) - self.paused

    def revoke(self, client: Consumer, partitions: set[PartitionByName], *, carry: bool) -> None:
        """Forgets these partitions. `carry` keeps their offsets, because their last commit may fail."""
        if carry:
            self.carried |= {
                partition: at for partition, at in self.ledger.processed.items() if partition in partitions
            }
        # librdkafka would keep them paused if they return.
        client.resume(to_topic_partitions(partitions & (self.paused | self.unpositioned | self._astray)))
        self.ledger.remove(partitions)
        for state in (self.paused, self.unpositioned, self._astray, self._sought, self.missing):
            state.difference_update(partitions)
        self.require_seek(self.ledger.received)

    def move(self, partition: PartitionByName, offset: int) -> None:
        """Continues a partition at this offset."""
        self._astray.add(partition)
        self.ledger.start_at({partition: offset})
        self.unpositioned.discard(partition)

    def topics(self) -> set[str]:
        """Returns the topics of the assigned partitions."""
        return {topic for topic, _ in self.unpositioned.union(self.ledger.received)}

    def positioned_in(self, topic: str) -> list[PartitionByName]:
        """Returns the topic's partitions in the ledger."""
        return [partition for partition in self.ledger.received if partition[0] == topic]

    def restored_offsets(self, client: Consumer, topic: str) -> Offsets | None:
        """Returns the group's offsets in a restored topic, or None if the brokers do not tell them."""
        parts = to_topic_partitions(self.positioned_in(topic))
        if not parts:
            return {}
        try:
            found = offsets_of(call_librdkafka(client.committed, parts, ANSWER_S_MAX))
        except ClientFailed:
            return None
        # A commit for the replaced topic may have arrived after the restore, and would skip records.
        return {
            partition: offset
            for partition, offset in found.items()
            if offset not in (self.ledger.confirmed.get(partition), self.ledger.processed[partition])
        }

    def start_over(self, topic: str, size: int, restored: Offsets | None) -> None:
        """Goes to the `restored` offsets or the start of a topic with another id, and forgets the old one.

        Its partitions are astray then, so no message from the old offsets is admitted.
        """
        if restored is None:
            self._warn(f"{topic} was deleted and created again; reading goes on at its start")
        else:
            self._warn(f"{topic} was restored; reading goes on at the group's offsets")
        known = {*self.carried, *self._starts.chosen, *self.ledger.confirmed, *self.ledger.received}
        for partition in known | self.unpositioned:
            if partition[0] == topic:
                self.carried.pop(partition, None)
                self.missing.discard(partition)
                self._sought_twice.pop(partition, None)
                self.ledger.forget_confirmed(partition, goes_back=partition in self.ledger.received)
                self._starts.note_recreated(partition)
        for partition in self.positioned_in(topic):
            self.move(partition, (restored or {}).get(partition, 0))
            if partition[1] >= size:
                self.missing.add(partition)
                self.ledger.confirm({partition: 0})  # So no commit is owed for it.

    def without_missing(self, offsets: Offsets) -> Offsets:
        """Returns the offsets that can be committed. A partition that has moved on exists by now."""
        return {partition: at for partition, at in offsets.items() if at or partition not in self.missing}

    def require_seek(self, partitions: Iterable[PartitionByName]) -> None:
        """Notes that librdkafka may have left the ledger's offsets in these partitions."""
        self._astray.update(partitions)

    def pause(self, client: Consumer, partitions: set[PartitionByName]) -> None:
        """Stops fetching these partitions until they leave `paused`."""
        self.require_seek(partitions)
        self.paused |= partitions
        call_librdkafka(client.pause, to_topic_partitions(partitions))

    def align(self, client: Consumer) -> None:
        """Takes librdkafka to the ledger's offsets. A seek that it refuses is left for the next call."""
        for partition in self._astray - self.paused:
            if partition in self.ledger.received:
                with suppress(ClientFailed):
                    (part,) = topic_partitions_at({partition: self.ledger.received[partition]})
                    call_librdkafka(client.resume, [part])
                    call_librdkafka(client.seek, part)
                    self._sought.add(partition)
                    self._astray.discard(partition)

    def is_in_step(self, partition: PartitionByName) -> bool:
        """Whether the partition's next message follows the ledger's `received`."""
        return partition in self.ledger.received and partition not in self._astray

    def admit(self, client: Consumer, messages: list[Message]) -> list[Message]:
        """Returns the messages of the partitions that are in step, and enters them as received."""
        received = self.ledger.received
        ends = end_offsets_of(messages, one_topic=self.one_topic)
        wanted = list(filter(self.is_in_step, ends))
        unsure = self._sought.intersection(wanted)
        trimmed: list[PartitionByName] = []
        spans = [ends[partition] - received[partition] for partition in wanted]
        if sum(spans) != len(messages):  # There is a gap, or a step back.
            trimmed = [
                partition for partition in wanted if _log_start(client, partition) > received[partition]
            ]
            went_back = sum(spans) < len(messages) or min(spans) <= 0
            unsure.update(wanted if went_back else trimmed)
        if unsure:
            firsts = first_offsets_of(messages)
            for partition in unsure:
                self._check_first(client, partition, firsts[partition])
        for partition in filter(self.is_in_step, trimmed):
            self._report_deleted_between(messages, partition, _log_start(client, partition))
        admitted = {partition: ends[partition] for partition in wanted if partition not in self._astray}
        self.ledger.receive(admitted)
        if len(admitted) == len(ends):
            return messages
        return [message for message in messages if partition_of(message) in admitted]

    def _check_first(self, client: Consumer, partition: PartitionByName, first: int) -> None:
        """Repeats a seek that librdkafka has lost, which shows as a first record below the target. If that
        happens twice, or without a seek, the target does not exist."""
        target = self.ledger.received[partition]
        was_sought = partition in self._sought
        self._sought.discard(partition)
        if first >= target:
            self._sought_twice.pop(partition, None)
            self._pass_deleted(partition, min(first, _log_start(client, partition)))
        elif self._sought_twice.pop(partition, None) == target or not was_sought:
            self._warn(
                f"{partition[0]}-{partition[1]}: there is no offset {target}; reading goes on at {first}"
            )
            self.restarted[partition] = first
            self.ledger.start_at({partition: first})
        else:
            self._sought_twice[partition] = target
            self._astray.add(partition)

    def pass_deleted(self, client: Consumer, partitions: Iterable[PartitionByName]) -> None:
        """Reports deleted records that no kept one follows.

        Call it while no message of `partitions` waits.
        """
        for partition in list(filter(self.is_in_step, partitions)):
            self._pass_deleted(partition, _log_start(client, partition))

    def _pass_deleted(self, partition: PartitionByName, kept_from: int) -> None:
        wanted = self.ledger.received[partition]
        if kept_from > wanted:
            self._report_deleted(partition, wanted, kept_from)
            self.ledger.pass_gap(partition, kept_from)

    def _report_deleted_between(
        self, messages: list[Message], partition: PartitionByName, kept_from: int
    ) -> None:
        """Reports deleted records that lie between prefetched messages and kept ones of the same poll."""
        offsets = [message.offset() or 0 for message in messages if partition_of(message) == partition]
        for before, after in pairwise(offsets):
            if before + 1 < kept_from <= after:
                self._report_deleted(partition, before + 1, kept_from)

    def _report_deleted(self, partition: PartitionByName, wanted: int, kept_from: int) -> None:
        if self.on_deleted is not None:
            self.on_deleted(partition, wanted, kept_from)
        self._warn(
            f"{partition[0]}-{partition[1]}: {kept_from - wanted} records were deleted before they were read "
            f"(offsets {wanted} to {kept_from - 1}); reading goes on at the oldest kept record"
        )

    def pass_markers(self, client: Consumer, partitions: Iterable[PartitionByName]) -> None:
        """Steps over transaction markers after the last record, which would count as lag for ever.

        Call it only if `admit` has seen every message that librdkafka has returned.
        """
        in_step = set(filter(self.is_in_step, partitions)) - self._sought
        for partition, position in offsets_of(
            call_librdkafka(client.position, to_topic_partitions(in_step))
        ).items():
            self.ledger.pass_gap(partition, position)

    def store(self, client: Consumer, partitions: Iterable[PartitionByName]) -> None:
        """Stores processed offsets, which librdkafka commits on its timer and when partitions are revoked."""
        processed = self.ledger.processed
        if offsets := {partition: processed[partition] for partition in partitions if partition in processed}:
            with suppress(ClientFailed):  # They were revoked, and the new owner starts at the last commit.
                call_librdkafka(lambda: client.store_offsets(offsets=self._with_topic_ids(offsets)))

    def commit_lowered(self, client: Consumer, partitions: Iterable[PartitionByName]) -> None:
        """Commits the processed offsets that may lie below the group's, without waiting for the answer.

        librdkafka's own commits leave out an offset below the last committed one.
        """
        processed, confirmed = self.ledger.processed, self.ledger.confirmed
        lowered = {
            partition: processed[partition]
            for partition in partitions
            if processed[partition] < confirmed.get(partition, math.inf)
        }
        if parts := self._with_topic_ids(lowered):
            self.ledger.note_sent(lowered)
            with suppress(ClientFailed):  # They stay unconfirmed, so the next call includes them.
                call_librdkafka(lambda: client.commit(offsets=parts, asynchronous=True))

    def _with_topic_ids(self, offsets: Offsets) -> list[TopicPartition]:
        """Returns offsets that the broker refuses if their topic is re-created before they are committed."""
        from confluent_kafka import TopicPartition

        return [
            TopicPartition(topic, number, offset, metadata_for(self.topic_ids[topic]))
            if topic in self.topic_ids
            else TopicPartition(topic, number, offset)
            for (topic, number), offset in offsets.items()
        ]

    def withdraw_stored(self, client: Consumer) -> None:
        """Ends automatic commits, so that none can set back the offsets of a transaction."""
        if parts := to_topic_partitions(self.ledger.processed):
            with suppress(ClientFailed):  # A revoked partition has no stored offset.
                call_librdkafka(lambda: client.store_offsets(offsets=parts))

    def commit(self, client: Consumer, offsets: Offsets) -> None:
        """Commits offsets of the ledger, and waits for the answer."""
        if offsets:
            answer = call_librdkafka(
                lambda: client.commit(offsets=topic_partitions_at(offsets), asynchronous=False)
            )
            self.ledger.confirm(offsets_of(answer))

    def commit_starts(self, client: Consumer, partitions: Iterable[PartitionByName]) -> None:
        """Commits the starts that this member has chosen, because its successor would choose later ones."""
        if self._starts.start == "earliest":
            return
        chosen, processed = self._starts.chosen, self.ledger.processed
        new = set(partitions).intersection(chosen, processed).difference(self.ledger.confirmed)
        with suppress(ClientFailed):  # The next commit includes these partitions.
            self.commit(
                client, {partition: min(chosen[partition], processed[partition]) for partition in new}
            )


def is_incremental(settings: Mapping[str, Any]) -> bool:
    """Whether a member with these settings keeps its other partitions during a rebalance."""
    cooperative = "cooperative" in settings.get("partition.assignment.strategy", "")
    return cooperative or settings.get("group.protocol") == "consumer"


def _log_start(client: Consumer, partition: PartitionByName) -> int:
    """Returns the partition's first offset as of the last fetch, or a negative number."""
    return call_librdkafka(
        lambda: client.get_watermark_offsets(to_topic_partitions([partition])[0], cached=True)
    )[0]


def _note_commit(ledger: OffsetLedger, error: object, parts: list[TopicPartition]) -> None:
    if error is None:
        ledger.note_answer(offsets_of(parts))
