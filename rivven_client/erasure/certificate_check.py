"""Compares erasure certificates with a restored cluster, and plans the orders that apply them again.

A topic is recognised by its id alone, which every kind of restore keeps. So it may have another name now, and
a new topic of the old name is never touched. Each partition is read once for all certificates, under the
caller's rights, and `offset_verdicts` judges its listed offsets. `restored_dead_letters` adds their dead
letters.

Nothing is changed here, and what an open order removes is not planned again. So a run can be repeated.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import TIMESTAMP_LOG_APPEND_TIME, TopicPartition
from confluent_kafka.admin import OffsetSpec

from rivven_client.admin import rest
from rivven_client.admin.groups import admin_api
from rivven_client.admin.topics import list_topics
from rivven_client.connection import Connection
from rivven_client.erasure.certificates import (
    CertificateFiles,
    CertifiedPartition,
    CertifiedTopic,
    RecordsCertificate,
)
from rivven_client.erasure.offset_verdicts import (
    DOUBTS,
    LETTER_DOUBTS,
    ListedOffsets,
    OffsetVerdict,
    PartitionEvidence,
    RecordStamp,
)
from rivven_client.erasure.reapply_plan import (
    Reapplication,
    RepeatedErasure,
    UnprovedOffsets,
    UnsearchedOffsets,
)
from rivven_client.erasure.restored_dead_letters import (
    CertifiedOriginal,
    OriginalState,
    RecordAddress,
    RecordTrace,
    RestoredLetters,
)
from rivven_client.erasure.search import checksum_of, masks_of
from rivven_client.erasure.search_results import PartitionMatches, TopicMatches
from rivven_client.erasure.unmasked_reads import ends_of, starts_of, stored_records, topic_id_of
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.tables.range_reader import OnProgress

_OPEN_STATES = ("waiting", "held", "running", "needs_tombstones")
_ORIGINAL_STATES = {
    OffsetVerdict.SAME: OriginalState.PROVED,
    OffsetVerdict.ORDERED: OriginalState.PROVED,
    OffsetVerdict.OTHER_RECORD: OriginalState.MISMATCHED,
}


class _Claim(NamedTuple):
    """One certificate's part for one partition, and the plan to which its results go."""

    certificate: RecordsCertificate
    topic: CertifiedTopic
    listed: CertifiedPartition
    plan: RepeatedErasure

    def listing(self) -> ListedOffsets:
        timestamps: dict[int, int | None] = dict.fromkeys(self.listed.offsets)
        if self.listed.timestamps is not None:
            timestamps.update(zip(self.listed.offsets, self.listed.timestamps, strict=True))
        certificate = self.certificate
        return ListedOffsets(
            timestamps, certificate.requested_ms, certificate.finished_ms, self.topic.compacted
        )


@dataclass(slots=True)
class _Coverage:
    """What other orders do in one partition. Every order also removes all records below its *floor*."""

    records: dict[tuple[int, int], str] = field(default_factory=dict)
    """The id of the open order that lists each offset and timestamp."""
    open_floor: int = 0
    complete_floor: int = 0
    complete_orders: set[str] = field(default_factory=set)


class CertificateCheck:
    """One comparison of certificates with the cluster. `run` raises ClientFailed."""

    def __init__(
        self,
        connection: Connection,
        files: CertificateFiles,
        *,
        no_writes_since_restore: bool = False,
        dead_letters: bool = True,
        progress: OnProgress = lambda _topic, _done, _total: None,
    ) -> None:
        self._connection = connection
        self._no_writes = no_writes_since_restore
        self._progress = progress
        self._takes_letters = dead_letters
        self._plan = Reapplication(passed_over=list(map(str, files.passed_over)))
        self._traces: dict[RecordAddress, RecordTrace] = {}
        """Of the records at the listed offsets."""
        self._originals: dict[RecordAddress, CertifiedOriginal] = {}
        self._claims: dict[str, dict[int, list[_Claim]]] = defaultdict(lambda: defaultdict(list))
        """By topic id and partition, oldest certificate first."""
        self._coverage: dict[tuple[str, int], _Coverage] = defaultdict(_Coverage)
        for file, certificate in files.certificates.items():
            plan = _begin_repeat_plan(file, certificate, no_writes_since_restore)
            self._plan.certificates.append(plan)
            for topic in certificate.topics:
                for listed in topic.partitions:
                    claim = _Claim(certificate, topic, listed, plan)
                    self._claims[topic.topic_id][listed.partition].append(claim)

    def run(self) -> Reapplication:
        names = self._topic_names_by_id()
        # Orders come before records: one that ends in between then leaves gaps, and is not ordered again.
        self._read_orders()
        for topic_id, partitions in self._claims.items():
            if topic_id in names:
                self._check_topic(names[topic_id], topic_id)
            else:
                self._note_missing([claim for claims in partitions.values() for claim in claims])
        letters = RestoredLetters(
            self._connection, self._plan, self._is_ordered, self._progress, take=self._takes_letters
        )
        letters.add(self._originals)
        for plan in self._plan.certificates:
            plan.doubts[1:1] = _caveats_of(plan, len(self._plan.unread_letter_topics))
        return self._plan

    def _topic_names_by_id(self) -> dict[str, str]:
        """Returns the present names of the certificates' topics by id, as far as the caller sees them."""
        former = {claims[0].topic.name for topic in self._claims.values() for claims in topic.values()}
        visible = [each.name for each in list_topics(self._connection)]
        names: dict[str, str] = {}
        for name in sorted(visible, key=lambda name: name not in former):
            if len(names) == len(self._claims):
                break
            with _ignore_not_found():
                if (topic_id := topic_id_of(self._connection, name)) in self._claims:
                    names.setdefault(topic_id, name)
        return names

    def _read_orders(self) -> None:
        api = admin_api(self._connection)
        for order in rest.list_erasures(api):
            is_open = order["state"] in _OPEN_STATES
            if not is_open and order["state"] != "complete":
                continue
            # An open order for any topic may list dead letters.
            if not is_open and not any(topic["topic_id"] in self._claims for topic in order["topics"]):
                continue
            with _ignore_not_found():  # The caller may not see all its topics.
                for topic in rest.erasure_records(api, order["id"])["topics"]:
                    for part in topic["partitions"]:
                        coverage = self._coverage[topic["topic_id"], part["partition"]]
                        if is_open:
                            records = zip(part["offsets"], part["timestamps"], strict=True)
                            coverage.records.update(dict.fromkeys(records, order["id"]))
                            coverage.open_floor = max(coverage.open_floor, part["start"])
                        else:
                            coverage.complete_floor = max(coverage.complete_floor, part["start"])
                            coverage.complete_orders.add(order["id"])

    def _note_missing(self, claims: list[_Claim]) -> None:
        """Reports the records of a topic that was not found, which may only be hidden or kept."""
        for claim in claims:
            verdicts = dict.fromkeys(claim.listed.offsets, OffsetVerdict.TOPIC_NOT_FOUND)
            _count_verdicts(claim, claim.topic.name, verdicts)
            self._note_originals(claim, claim.topic.name, verdicts)
        certificate, topic = claims[0].certificate, claims[0].topic
        where = f"the cluster {certificate.cluster_id}"
        if certificate.namespace:
            where = f"the namespace {certificate.namespace} of {where}"
        self._plan.warnings.append(
            f"{topic.name} with the id {topic.topic_id}, of {where}, was not found: it is newer than the"
            " backup, deleted, elsewhere, or you may not describe it"
        )

    def _check_topic(self, name: str, topic_id: str) -> None:
        compacted = masks_of(self._connection, name)["compacted"]
        for number, evidence in self._read_evidence(name, topic_id).items():
            claims, coverage = self._claims[topic_id][number], self._coverage[topic_id, number]
            judged = evidence.verdicts(no_writes_since_restore=self._no_writes)
            if self._no_writes and evidence.has_newer_records:
                self._plan.warnings.append(
                    f"{name}-{number} has records that are newer than a certificate, so the statement that"
                    " nothing was written since the restore does not count for that certificate there"
                )
            provers = _proving_certificates(claims, judged)
            for claim, verdicts in zip(claims, judged, strict=True):
                self._defer_to_other_orders(claim, verdicts, evidence, provers)
                _count_verdicts(claim, name, verdicts)
                self._note_originals(claim, name, verdicts)
                back_to = min(claim.listed.searched_from, evidence.end)
                if evidence.start < back_to:
                    claim.plan.unsearched.append(UnsearchedOffsets(name, number, evidence.start, back_to))
                if {OffsetVerdict.SAME, OffsetVerdict.EXPIRED}.intersection(verdicts.values()):
                    topic = _topic_in(claim.plan, TopicMatches(name, topic_id, compacted, {}))
                    topic.partitions[number] = _matches_of(claim, evidence, verdicts)
                    coverage.open_floor = max(coverage.open_floor, evidence.start)

    def _note_originals(self, claim: _Claim, name: str, verdicts: dict[int, OffsetVerdict]) -> None:
        """Remembers a claim's offsets for the search of their letters, which may have the former name."""
        number = claim.listed.partition
        for offset, verdict in verdicts.items():
            trace = None
            if verdict is not OffsetVerdict.TOPIC_NOT_FOUND:
                trace = self._traces.get(RecordAddress(name, number, offset))
            state = _ORIGINAL_STATES.get(verdict, OriginalState.UNKNOWN)
            original = CertifiedOriginal(claim.plan, claim.certificate.finished_ms, state, trace)
            for topic in name, claim.topic.name:
                address = RecordAddress(topic, number, offset)
                # Of several certificates, the one whose order lists the record also gets its letters.
                if verdict is OffsetVerdict.SAME or address not in self._originals:
                    self._originals[address] = original

    def _defer_to_other_orders(
        self,
        claim: _Claim,
        verdicts: dict[int, OffsetVerdict],
        evidence: PartitionEvidence,
        provers: dict[int, _Claim],
    ) -> None:
        """Changes the verdicts on the offsets that another order removes, or has removed."""
        coverage = self._coverage[claim.topic.topic_id, claim.listed.partition]
        for offset, verdict in verdicts.items():
            if verdict is OffsetVerdict.EXPIRED:
                verdicts[offset] = _judge_expired(offset, claim, coverage)
            elif offset in evidence.stamps and verdict is not OffsetVerdict.OTHER_RECORD:
                is_ordered = self._is_ordered(
                    claim.topic.topic_id, claim.listed.partition, offset, evidence.stamps[offset].timestamp
                )
                if is_ordered or provers.get(offset, claim) is not claim:
                    verdicts[offset] = OffsetVerdict.ORDERED

    def _is_ordered(self, topic_id: str, partition: int, offset: int, timestamp: int) -> bool:
        """Whether an open order lists the record. That order is then named in the plan."""
        order = self._coverage[topic_id, partition].records.get((offset, timestamp))
        if order is not None and order not in self._plan.open_orders:
            self._plan.open_orders.append(order)
        return order is not None

    def _read_evidence(self, name: str, topic_id: str) -> dict[int, PartitionEvidence]:
        """Reads each partition that may have a listed record, from its start to its end.

        That includes open and aborted transactions, because their records are stored too.
        """
        connection, claims = self._connection, self._claims[topic_id]
        ends = ends_of(connection, name, stable=False)
        present = [number for number in claims if number in ends]
        starts, epochs = starts_of(connection, name, present), _leader_epochs(connection, name, present)
        evidence = {
            # A partition that was added after the backup is like an empty one.
            number: PartitionEvidence(
                starts.get(number, 0),
                ends.get(number, 0),
                epochs.get(number, 0),
                [claim.listing() for claim in claims[number]],
            )
            for number in sorted(claims)
        }
        ranges = {
            number: range(each.start, each.end) for number, each in evidence.items() if each.needs_reading
        }

        def note_log_start(number: int, start: int) -> None:
            evidence[number].start = start

        for message in stored_records(
            connection, name, ranges, self._progress, aborted=True, skipped=note_log_start
        ):
            kind, timestamp = message.timestamp()
            epoch = message.leader_epoch()
            by_broker = kind == TIMESTAMP_LOG_APPEND_TIME
            stamp = RecordStamp(message.offset(), timestamp, by_broker, -1 if epoch is None else epoch)
            partition = evidence[message.partition()]
            partition.read(stamp)
            if stamp.offset in partition.stamps:
                trace = RecordTrace(timestamp, checksum_of(message.key(), message.value()))
                self._traces[RecordAddress(name, message.partition(), stamp.offset)] = trace
        return evidence


@contextmanager
def _ignore_not_found() -> Iterator[None]:
    try:
        yield
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise


def _leader_epochs(connection: Connection, topic: str, partitions: list[int]) -> dict[int, int]:
    if not partitions:
        return {}
    wanted = {TopicPartition(topic, number): OffsetSpec.latest() for number in partitions}
    futures = connection.read_each(lambda admin: admin.list_offsets(wanted))
    return {
        each.partition: connection.result(found, topic).leader_epoch or 0 for each, found in futures.items()
    }


def _begin_repeat_plan(file: Path, certificate: RecordsCertificate, no_writes: bool) -> RepeatedErasure:
    """Begins a certificate's plan, with all that its new certificate must say again."""
    stated = certificate.requester_states
    repeats = (
        f"this order repeats the certificate {certificate.certificate_id} of"
        f" {certificate.finished_at:%Y-%m-%d} after a restore, and nothing was searched again"
    )
    if no_writes:
        repeats += "; the requester states that no record was written since the restore"
    return RepeatedErasure(
        str(file),
        certificate.certificate_id,
        certificate.ticket,
        stated.undecodable,
        list(stated.copies),
        [
            repeats,
            *stated.doubts,
            *(f"it was to be searched again: {each}" for each in certificate.search_again),
        ],
        list(stated.places),
    )


def _caveats_of(plan: RepeatedErasure, unread_letter_topics: int) -> Iterator[str]:
    """Yields what the new certificate says about the records that it leaves. It names no topic, because
    whoever may see an order's own topics reads it."""
    for verdict, reason in DOUBTS.items():
        count = plan.verdicts[verdict]
        if count and verdict in LETTER_DOUBTS:
            yield f"{count:,} dead letters are not listed: {reason}"
        elif count:
            yield f"{count:,} records of that certificate are not listed again: {reason}"
    if unread_letter_topics:
        yield f"{unread_letter_topics:,} dead-letter topics could not be read, and may have copies again"
    if count := sum(each.end - each.start for each in plan.unsearched):
        yield f"{count:,} offsets below that certificate's searched_from are back, and were never searched"


def _proving_certificates(claims: list[_Claim], judged: list[dict[int, OffsetVerdict]]) -> dict[int, _Claim]:
    """Returns the first certificate that proves each offset. Several may list it, and one gets the order."""
    provers: dict[int, _Claim] = {}
    for claim, verdicts in zip(claims, judged, strict=True):
        for offset, verdict in verdicts.items():
            if verdict is OffsetVerdict.SAME:
                provers.setdefault(offset, claim)
    return provers


def _judge_expired(offset: int, claim: _Claim, coverage: _Coverage) -> OffsetVerdict:
    """Judges an offset below the log start, which needs an order only if no other has cleaned the files."""
    if offset < coverage.complete_floor or claim.certificate.certificate_id in coverage.complete_orders:
        return OffsetVerdict.GONE
    if offset < coverage.open_floor:
        return OffsetVerdict.ORDERED
    return OffsetVerdict.EXPIRED


def _count_verdicts(claim: _Claim, topic: str, verdicts: dict[int, OffsetVerdict]) -> None:
    claim.plan.verdicts.update(verdicts.values())
    for doubt in DOUBTS:
        if offsets := [offset for offset, verdict in verdicts.items() if verdict is doubt]:
            claim.plan.unproved.append(UnprovedOffsets(topic, claim.listed.partition, doubt, offsets))


def _topic_in(plan: RepeatedErasure, topic: TopicMatches) -> TopicMatches:
    """Returns the plan's entry for the topic that is being checked, which is added at its first use."""
    if not plan.topics or plan.topics[-1].topic_id != topic.topic_id:
        plan.topics.append(topic)
    return plan.topics[-1]


def _matches_of(
    claim: _Claim, evidence: PartitionEvidence, verdicts: dict[int, OffsetVerdict]
) -> PartitionMatches:
    """Returns one partition of a new order.

    An order fails if it claims offsets beyond the log's end. Nor may it claim more than was once searched.
    """
    end = max(evidence.start, min(evidence.end, claim.listed.searched_to))
    matches = PartitionMatches(evidence.start, end)
    for offset, verdict in verdicts.items():
        if verdict is OffsetVerdict.SAME:
            matches.offsets.append(offset)
            matches.timestamps.append(evidence.stamps[offset].timestamp)
    return matches
