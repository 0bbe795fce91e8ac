"""Writes the tombstones of an erasure order's compacted topics.

A consumer of a compacted topic may keep the newest value of each key, and forgets it only for a tombstone.
The order lists offsets and no keys, so a run reads the keys from the *listed* records, and then follows each
key to its newest committed record. That record gives the key its state:

- `due`: it is listed, or matches the people. The key gets a tombstone.
- `newer`: it is another value, which stays.
- `tombstone`: the key is deleted already. The broker is told of this record.

A run may be interrupted and repeated, because it keeps nothing: the next run finds the tombstones in the
topic. If compaction has removed a listed record meanwhile, its tombstone is known by `ORDER_HEADER`.

Producers are not locked out. A value that arrives between the last read and the tombstone is deleted with its
key, and is counted as `overtaken`.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from rivven_client.admin import rest
from rivven_client.admin.groups import admin_api
from rivven_client.connection import POLL_S, Connection
from rivven_client.erasure.decoding import Unsearchable
from rivven_client.erasure.matching import RecordMatcher
from rivven_client.erasure.people import People
from rivven_client.erasure.search import masks_keys, masks_of
from rivven_client.erasure.unmasked_reads import ends_of, names_by_id, stored_records, topic_id_of
from rivven_client.failures import ClientFailed, FailureKind, Refused
from rivven_client.formats.schema_ids import id_header
from rivven_client.producer.bulk import BulkWriter, record
from rivven_client.records import raw_headers
from rivven_client.tables.range_reader import OnProgress

if TYPE_CHECKING:
    from rivven_client.payloads import Payloads
    from rivven_shared.admin_answers import ListedRecords, OrderInfo

ORDER_HEADER = "rivven.erasure"
"""The header in which a tombstone names its erasure order.

By it a later run recognises a tombstone whose listed record was compacted away.
"""

_Key = tuple[int, bytes]
"""Identifies a record key in a compacted topic, by its partition and its bytes."""


class _Newest(NamedTuple):
    offset: int
    timestamp: int
    state: str
    """What the key's newest record is: `due` (a value to erase), `newer` (a value that stays) or
    `tombstone`.
    """


@dataclass(slots=True)
class _TopicKeys:
    """The keys of one compacted topic that an erasure order's records have, and the state of each key's
    newest record."""

    listed: ListedRecords
    """This topic's part of the erasure order (the request to remove records): the topic's present name,
    its id, and the partitions with records to remove."""
    matcher: RecordMatcher | None
    offsets: dict[int, dict[int, int]]
    """The timestamps of the records that the erasure order lists, by partition and offset."""
    positions: dict[int, int] = field(default_factory=dict)
    keys: dict[_Key, list[Any]] = field(default_factory=dict)
    """The keys of the records that the erasure order lists, each with the header that names its schema."""
    newest: dict[_Key, _Newest] = field(default_factory=dict)
    gone: dict[int, int] = field(default_factory=dict)
    """For each partition, how many of the records that the erasure order lists were already removed by
    compaction."""
    marked: Counter[int] = field(default_factory=Counter)
    """For each partition, how many tombstones were recognised only by `ORDER_HEADER`."""
    written: int = 0
    overtaken: int = 0

    def trusts_order_header(self, partition: int) -> bool:
        """Whether one more tombstone in this partition may be credited to the erasure order by its
        `ORDER_HEADER` alone.

        Any producer can write that header, so only one counts for each record of the order that compaction
        has removed.
        """
        takes = self.marked[partition] < self.gone[partition]
        self.marked[partition] += takes
        return takes

    def keys_in_state(self, state: str) -> list[_Key]:
        return [key for key, newest in self.newest.items() if newest.state == state]


class TombstoneRun:
    """Writes the tombstones for one erasure order's compacted topics.

    `check` finds the newest record of each key to erase, and `write` writes the tombstones. With `people`, a
    newer value of such a key is erased too if it matches. All calls raise ClientFailed.
    """

    def __init__(
        self,
        connection: Connection,
        order: str,
        people: People | None = None,
        payloads: Payloads | None = None,
        context: str = "",
        progress: OnProgress = lambda _topic, _done, _total: None,
    ) -> None:
        self._connection, self._order, self._progress = connection, order, progress
        self._api, self._topics = admin_api(connection), list[_TopicKeys]()
        listed = [each for each in rest.erasure_records(self._api, order)["topics"] if each["compacted"]]
        if not listed:
            raise Refused(
                f"erasure order {order} has no compacted topic, and needs no tombstones", FailureKind.INVALID
            )
        self._missing: list[str] = []
        """The order's topics that the caller cannot find. They must not hold up the others' tombstones."""
        self._notices: dict[str, list[str]] = {}
        """What the user should know about a topic, by its present name."""
        for topic in listed:
            ordered_as = topic["topic"]
            name = ordered_as if self._exists(topic) else names_by_id(connection).get(topic["topic_id"])
            if name is None:
                self._missing.append(ordered_as)
                continue
            if name != ordered_as:
                self._notices[name] = [f"{ordered_as} was restored as {name}, which gets the tombstones"]
            # The schemas and the sealed values of the listed records belong to the name that they had.
            matcher = RecordMatcher(connection, ordered_as, people, payloads, context) if people else None
            offsets = {
                part["partition"]: dict(zip(part["offsets"], part["timestamps"], strict=True))
                for part in topic["partitions"]
                if part["offsets"]
            }
            self._topics.append(_TopicKeys({**topic, "topic": name}, matcher, offsets))
        self._validate_with_broker()

    def _exists(self, topic: ListedRecords) -> bool:
        try:
            return bool(topic_id_of(self._connection, topic["topic"]) == topic["topic_id"])
        except ClientFailed as failure:
            if failure.kind is not FailureKind.NOT_FOUND:
                raise
            return False

    def _validate_with_broker(self) -> None:
        """Asks the broker in a dry run whether tombstones may be written for the erasure order now.

        Raises ClientFailed if not: during the order's waiting time, or if the order is held or cancelled.
        """
        rest.report_tombstones(self._api.dry_run(), self._order, body=self._body())

    def check(self) -> list[dict[str, Any]]:
        for topic in self._topics:
            self._read_keys(topic)
            self._read_new_records(topic)
            name = topic.listed["topic"]
            if topic.keys_in_state("due") and masks_keys(masks_of(self._connection, name)):
                raise Refused(
                    f"{name}: a mask on write would change a tombstone's key. Let its producer write the"
                    " tombstones with the keys in the clear, and then run this again",
                    FailureKind.INVALID,
                )
        return self.summary()

    def write(self) -> OrderInfo:
        """Writes the missing tombstones, reports all of the erasure order's tombstones to the broker, and
        returns the order."""
        self._validate_with_broker()  # The user may have taken long to confirm.
        for topic in self._topics:
            name = topic.listed["topic"]
            self._read_new_records(topic)
            if due := topic.keys_in_state("due"):
                mark = ORDER_HEADER, self._order.encode()
                writer = BulkWriter(self._connection, name)
                try:
                    writer.write(
                        [record(None, k[1], partition=k[0], headers=[*topic.keys[k], mark]) for k in due]
                    )
                    writer.close()
                except ClientFailed as failure:
                    if failure.code != "POLICY_VIOLATION":  # librdkafka drops the broker's reason.
                        raise
                    cure = (
                        "a mirror gets its tombstones from its source, so erase there; a tenant far above"
                        " its storage quota needs room first; then run this again"
                    )
                    raise Refused(f"{failure.reason}; {cure}", FailureKind.INVALID) from None
                topic.written = len(due)
                self._read_new_records(topic, {*due})
                if left := len(topic.keys_in_state("due")):
                    raise ClientFailed(f"{name}: {left:,} keys still have a matching value; run this again")
        return rest.report_tombstones(self._api, self._order, body=self._body())

    def summary(self) -> list[dict[str, Any]]:
        """Returns for each topic how many keys are in each state.

        `gone` counts the erasure order's records that compaction has removed, whose keys are therefore
        unknown.
        """
        nothing = dict.fromkeys(("due", "written", "tombstones", "gone", "overtaken"), 0)
        why = "was deleted, or restored under a name that you may not describe, so it gets no tombstones"
        deleted = [{"topic": n, **nothing, "newer": [], "warnings": [f"{n} {why}"]} for n in self._missing]
        return deleted + [
            {
                "topic": topic.listed["topic"],
                "due": len(topic.keys_in_state("due")),
                "written": topic.written,
                "tombstones": len(topic.keys_in_state("tombstone")),
                "newer": [[key[0], topic.newest[key].offset] for key in topic.keys_in_state("newer")],
                "gone": sum(topic.gone.values()) - topic.marked.total(),
                "overtaken": topic.overtaken,
                "warnings": [
                    *self._notices.get(topic.listed["topic"], ()),
                    *(topic.matcher.warnings() if topic.matcher and topic.keys_in_state("newer") else ()),
                ],
            }
            for topic in self._topics
        ]

    def _read(self, topic: _TopicKeys, ranges: dict[int, range], *, aborted: bool) -> Iterator[Any]:
        name = topic.listed["topic"]
        yield from stored_records(self._connection, name, ranges, self._progress, aborted=aborted)
        if not self._exists(topic.listed):
            raise Refused(
                f"{name} is no longer the topic that the erasure order names: it was deleted or replaced",
                FailureKind.INVALID,
            )

    def _read_keys(self, topic: _TopicKeys) -> None:
        ranges = {number: range(min(offsets), max(offsets) + 1) for number, offsets in topic.offsets.items()}
        topic.gone = {number: len(offsets) for number, offsets in topic.offsets.items()}
        for message in self._read(topic, ranges, aborted=True):
            number, offset = message.partition(), message.offset()
            if (timestamp := topic.offsets[number].get(offset)) is None:
                continue
            if timestamp != message.timestamp()[1]:
                where = f"{topic.listed['topic']}-{number}@{offset}"
                raise Refused(
                    f"the record at {where} is not the record that was found by the search: search again",
                    FailureKind.INVALID,
                )
            topic.gone[number] -= 1
            if message.key() is not None:
                schema = [each for each in raw_headers(message) or () if each[0] == id_header("key")]
                topic.keys[number, message.key()] = schema
        topic.positions = {number: offsets.start for number, offsets in ranges.items()}

    def _read_new_records(self, topic: _TopicKeys, written: set[_Key] | None = None) -> None:
        """Reads the topic's new committed records, and updates the newest record of each key to erase.

        `written` has the keys for which this run has just written tombstones.
        """
        ends, mark = self._await_stable_ends(topic), (ORDER_HEADER, self._order.encode())
        ranges = {number: range(position, ends[number]) for number, position in topic.positions.items()}
        for message in self._read(topic, ranges, aborted=False):
            key, value = (message.partition(), message.key()), message.value()
            if key in topic.keys:
                if value is None:
                    state = "tombstone"
                elif self._needs_tombstone(topic, message):
                    state = "due"
                else:
                    state = "newer"
                if value is None and written and key in written:
                    written.discard(key)
                    topic.overtaken += topic.newest[key].state == "newer"
                topic.newest[key] = _Newest(message.offset(), message.timestamp()[1], state)
            elif value is None and mark in (raw_headers(message) or ()) and topic.trusts_order_header(key[0]):
                topic.newest[key] = _Newest(message.offset(), message.timestamp()[1], "tombstone")
        topic.positions = {number: max(each.start, each.stop) for number, each in ranges.items()}

    def _needs_tombstone(self, topic: _TopicKeys, message: Any) -> bool:
        if message.offset() in topic.offsets[message.partition()]:
            return True
        with suppress(Unsearchable):
            headers = raw_headers(message) or []
            return topic.matcher is not None and topic.matcher.matches(
                message.key(), message.value(), headers
            )
        return False

    def _await_stable_ends(self, topic: _TopicKeys) -> dict[int, int]:
        """Waits for the open transactions to end, and returns the partitions' ends.

        An open transaction may hide a newer value, which a tombstone would delete.
        """
        connection, name = self._connection, topic.listed["topic"]
        written, deadline = ends_of(connection, name, stable=False), time.monotonic() + connection.timeout_s
        while True:
            ends = ends_of(connection, name)
            if all(ends[number] >= written[number] for number in topic.positions):
                return ends
            if time.monotonic() > deadline:
                raise ClientFailed(f"{name} has an open transaction", FailureKind.BUSY)
            time.sleep(POLL_S)

    def _body(self) -> dict[str, Any]:
        topics = []
        for topic in self._topics:
            rows: dict[int, dict[str, Any]] = {
                part["partition"]: {
                    "partition": part["partition"],
                    "start": part["start"],
                    "end": max(part["end"], topic.positions.get(part["partition"], 0)),
                    "offsets": [],
                    "timestamps": [],
                }
                for part in topic.listed["partitions"]
            }
            for key in sorted(topic.keys_in_state("tombstone"), key=topic.newest.__getitem__):
                rows[key[0]]["offsets"].append(topic.newest[key].offset)
                rows[key[0]]["timestamps"].append(topic.newest[key].timestamp)
            names = {name: topic.listed[name] for name in ("topic", "topic_id")}
            topics.append({**names, "partitions": list(rows.values())})
        return {"topics": topics}
