"""The part of the metadata that holds orders to erase single records (ADR 0035). It holds offsets, never
identifiers.

This module has the state and the messages. `erasure_rules` decides the commands, and `features/erasure` does
the work on each node.

States of an order
------------------
| from    | to        | when                                                                      |
|---------|-----------|---------------------------------------------------------------------------|
| waiting | running   | the controller starts it after its wait, if all its topics allow erasure  |
| waiting | cancelled | somebody cancels it                                                       |
| waiting | failed    | a node reports a failure, or a topic's `cleanup.policy` has changed       |
| running | complete  | every node that must confirm has reported its disk and the bucket clean   |
| running | failed    | the same, but a node has reported a failure; or somebody abandons it      |

Waiting and running orders are *open*, the others have *ended*. An ended order stays until newer ones need its
room.

While an order runs, each node reports its work under a *layout*: a digest of the epochs of the order's
partitions and nodes. Only reports of the present layout count, because a replica can copy an erased record
again after an election, a move or a restart. The reports are part of the metadata, so a new controller loses
none.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, ClassVar, Literal
from uuid import UUID

from msgspec import Struct

from rivven.cluster.metadata.interfaces import Decided, EventCodec, Image, struct_codec
from rivven.machine.command import Command

NOTHING, DISKS, BUCKET = 0, 1, 2
"""The stages of an erasure that a node reports: nothing is erased yet; its disk is clean; and the bucket's
objects of the partitions that it leads are clean too.
"""

BucketScope = Literal["none", "checked", "unreached"]


class ErasedRange(Struct, frozen=True, omit_defaults=True):
    """The part of an erasure order for one partition, whose offsets `start..end` were searched.

    `records` lists the records to erase, and `tombstones` the tombstones for their keys. Both are packed by
    `log.erasure.record_list`.
    """

    partition: int
    start: int
    end: int
    records: bytes = b""
    tombstones: bytes = b""
    checked_end: int = -1
    """For a compacted topic: the offset up to which the keys were checked again after the erasure order's
    waiting period, or -1.
    """


class ErasedTopic(Struct, frozen=True):
    """The part of an erasure order for one topic.

    `name` is its stored name at the time of the order. `members` are the member ids of the nodes that had
    ever held a replica by then.
    """

    name: str
    topic_id: UUID
    ranges: tuple[ErasedRange, ...]
    compacted: bool = False
    members: tuple[int, ...] = ()

    @property
    def lacks_tombstones(self) -> bool:
        return self.compacted and any(each.records and each.checked_end < 0 for each in self.ranges)


class ErasureOrder(Struct, frozen=True):
    """An order to erase records. `key` is the number of its namespace, a hyphen, and the order's id.

    `undecodable` is what the requester says about its search. The broker does not check it.
    """

    key: str
    prefix: str
    principal: str
    holder: str
    """The requesting principal with its tenant or namespace. The order counts against this principal's share
    of `OPEN_RECORDS_MAX`.
    """
    topics: tuple[ErasedTopic, ...]
    wait_ms: int
    digest: str = ""
    ticket: str = ""
    undecodable: int = 0
    copies: tuple[str, ...] = ()
    """All caveats of the order, as the sentences of `rivven_shared.erasure_caveats`."""
    requested_ms: int = 0

    @property
    def id(self) -> str:
        return self.key.partition("-")[2]


class ErasureStatus(Struct, frozen=True, omit_defaults=True):
    """The state of an order to erase records.

    A running order with a `failure` removes what it can, and then fails.
    """

    key: str
    state: Literal["waiting", "running", "complete", "failed", "cancelled"] = "waiting"
    started_ms: int = 0
    finished_ms: int = 0
    failure: str = ""
    nodes: tuple[tuple[int, int], ...] = ()
    """The id and the node epoch of each node that has confirmed the erasure, once the order is complete."""
    former_nodes: tuple[int, ...] = ()
    """The nodes that once held one of the order's topics, and were removed or replaced before they could
    confirm the erasure.
    """
    bucket: BucketScope = "none"

    @property
    def open(self) -> bool:
        return self.state in ("waiting", "running")


class ErasureReport(Struct, frozen=True, omit_defaults=True):
    """A node's report of its progress on an erasure order. Its texts name only the order's own topics, since
    tenants read them.
    """

    key: str
    node_id: int
    layout: str
    clean: int = NOTHING
    problem: str = ""
    failure: str = ""
    bucket: BucketScope = "none"
    done_bytes: int = 0
    left_bytes: int = 0


class ErasureDropped(Struct, frozen=True):
    """Event: a completed, failed or cancelled erasure order is removed from the metadata. The nodes keep its
    certificate.
    """

    key: str


class OrderErasure(Command[ErasureOrder], frozen=True):
    """Command: create an erasure order, which first waits and can be cancelled. Repeating the command changes
    nothing. Reply: the `ErasureOrder`.
    """

    order: ErasureOrder


class StartErasure(Command[None], frozen=True):
    """Command of the controller: start an erasure order whose waiting period is over.

    It does nothing while one of the order's topics does not allow erasure. Reply: None.
    """

    key: str


class CancelErasure(Command[None], frozen=True):
    """Command: end an erasure order early. A running order ends only with `abandon`. Reply: None."""

    key: str
    principal: str
    abandon: bool = False


class NoteTombstones(Command[None], frozen=True):
    """Command: add tombstones to a running erasure order. Reply: None.

    In each range, `records` lists the tombstones, and `end` is the offset up to which the keys were checked.
    """

    key: str
    topics: tuple[ErasedTopic, ...]


class ReportErasure(Command[None], frozen=True):
    """Command: record a node's progress reports on erasure orders, and end the orders that they complete.

    Reply: None.
    """

    reports: tuple[ErasureReport, ...]


class ErasureOrders:
    """The erasure orders in the metadata, by key and oldest first. `reports` has the nodes' progress reports
    on the waiting and running orders, by node id.
    """

    codecs: ClassVar[tuple[EventCodec, ...]] = (
        struct_codec(ErasureOrder, "erasure-order", "key"),
        struct_codec(ErasureStatus, "erasure-status", "key"),
        struct_codec(ErasureReport, "erasure-report", "key"),
        struct_codec(ErasureDropped, "erasure-dropped", "key"),
    )
    commands: ClassVar[tuple[type, ...]] = (
        OrderErasure,
        StartErasure,
        CancelErasure,
        NoteTombstones,
        ReportErasure,
    )

    def __init__(self) -> None:
        self.version = 0
        self.orders: dict[str, ErasureOrder] = {}
        self.status: dict[str, ErasureStatus] = {}
        self.reports: dict[str, dict[int, ErasureReport]] = {}

    def in_state(self, *states: str) -> list[ErasureOrder]:
        return [order for key, order in self.orders.items() if self.status[key].state in states]

    def has_erased(self, topic_id: UUID) -> bool:
        """Whether an order to erase records of the topic has started, among the orders that the metadata
        still has.
        """
        started = (order for key, order in self.orders.items() if self.status[key].started_ms)
        return any(topic.topic_id == topic_id for order in started for topic in order.topics)

    def decide(self, command: Any, image: Image, now_ms: int) -> Decided:
        raise TypeError("erasure commands must be decided by the module `erasure_rules`, not by this class")

    def apply(self, event: Any, version: int) -> None:
        self.version = version
        match event:
            case ErasureOrder(key):
                self.orders[key] = event
                self.status.setdefault(key, ErasureStatus(key))
            case ErasureStatus(key):
                self.status[key] = event
                if not event.open:
                    self.reports.pop(key, None)
            case ErasureReport(key, node_id):
                self.reports.setdefault(key, {})[node_id] = event
            case ErasureDropped(key):
                del self.orders[key], self.status[key]

    def events(self) -> Iterator[Any]:
        reports = (report for by_node in self.reports.values() for report in by_node.values())
        return iter([*self.orders.values(), *self.status.values(), *reports])
