"""Measures how far a bridge's mirrors are behind, and which records they lack. No I/O.

A lag of 0 is a promise that everything was copied. So it is unknown wherever copying does not go on.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from msgspec import Struct

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.mirrors.bridges import WHOLE_TOPIC, Bridge, CopyEnds, Mirror, gap_kind
from rivven.features.bridges.data_rule_check import RULE_WAIT
from rivven.features.bridges.losses import UNCOPIED_TOPICS, Cause, Loss
from rivven.features.bridges.mirror_plan import mirrored_topics
from rivven.features.bridges.mirroring import MirrorReport
from rivven.features.bridges.promotion import abbreviate_list
from rivven.types import PartitionByName

Reports = Mapping[PartitionByName, tuple[int, MirrorReport]]
"""By mirror partition: its leader, and that node's report."""

COPY_ENDS_TOPICS_MAX: Final = 20_000
"""The most topics whose names fit, with their ends, into the metadata change that finishes a promotion.

Limit (Settings of bridges): topics of a bridge that tells where its copies ended. Refusal: the promotion goes
on, and stores no ends.
"""


class MirrorStatus(Struct, frozen=True):
    topic: str
    partition: int
    leader: int | None
    end: int | None
    source_end: int | None
    lag: int | None
    stopped: bool
    problem: str
    gaps: list[str]


def mirrors_by_name(bridge: Bridge, image: MetadataImage) -> dict[str, Mirror]:
    return {name: image.mirrors[own.topic_id] for name, own in mirrored_topics(bridge, image).items()}


def measure_mirrors(
    bridge: Bridge, image: MetadataImage, reports: Reports, ends: Mapping[PartitionByName, int]
) -> list[MirrorStatus]:
    """Returns a row for each partition of the mirrors, and for each further one in the source's `ends`."""
    topics = mirrored_topics(bridge, image)
    partitions = {(name, index) for name, own in topics.items() for index in range(own.partitions)}
    partitions.update(each for each in ends if each[0] in topics)
    rows = []
    for name, index in sorted(partitions):
        mirror = image.mirrors[topics[name].topic_id]
        leader, report = reports.get((name, index), (None, None))
        end = None if report is None else report.end
        source_end = None if WHOLE_TOPIC in mirror.stopped else ends.get((name, index))
        stop = mirror.stop_of(index)
        problem = stop or (report.problem if report else "no leader here has answered")
        lag = None if end is None or source_end is None else source_end - end
        if lag is not None and lag < 0:
            lag = 0
            # A mirror that is being copied is asked after its source, and so may be ahead of it.
            if not bridge.fetches and not mirror.gaps.get(index):
                problem = problem or "the source has fewer records than were copied"
        if problem and not lag:  # A truncated source may have other records at these offsets.
            lag = None
        gaps = [gap.text for gap in mirror.gaps.get(index, ())]
        gaps += ["it stays as it is, and is not copied any further"] * mirror.has_ended(index)
        rows.append(MirrorStatus(name, index, leader, end, source_end, lag, bool(stop), problem, gaps))
    return rows


def total_lag(
    rows: Collection[MirrorStatus], mirrors: Mapping[str, Mirror], losses: Collection[Loss]
) -> int | None:
    """Returns a bridge's lag, or None while it is unknown for a topic.

    A mirror that has ended counts through `losses`, which name it unless the source has deleted its topic.
    """
    lags = [row.lag for row in rows if not mirrors[row.topic].has_ended(WHOLE_TOPIC)]
    if None in lags or any(each.cause in UNCOPIED_TOPICS for each in losses):
        return None
    return sum(filter(None, lags))


def find_copy_ends(bridge: Bridge, image: MetadataImage, reports: Reports) -> CopyEnds | None:
    """Returns where each copy ended. `reports` are those of the closed mirrors."""
    topics = mirrored_topics(bridge, image)
    if len(topics) > COPY_ENDS_TOPICS_MAX:
        return None
    return {
        name: tuple(
            _copy_end(image.mirrors[topic.topic_id], reports[name, index][1])
            if (name, index) in reports
            else None
            for index in range(topic.partitions)
        )
        for name, topic in topics.items()
    }


def _copy_end(mirror: Mirror, report: MirrorReport) -> int | None:
    """Returns the source's first offset whose record may be missing here, or None if any may be."""
    causes = {gap.cause for gap in mirror.gaps.get(report.index, ())}
    if stop := mirror.stop_of(report.index):
        causes.add(gap_kind(stop))
    # A source that was truncated, or has made the topic anew, has other records at the copied offsets.
    if "truncated" in causes or WHOLE_TOPIC in mirror.stopped:
        return None
    if not report.aborted:
        return report.end
    # The source may commit what was aborted here, and has records where the mirror has its abort markers.
    return report.aborted_from if report.aborted_from >= 0 else None


def lag_after_promotion(losses: Collection[Loss]) -> int | None:
    """Returns 0 if the promotion has found every selected topic copied to its end, and else None."""
    lacking = {Cause.SOURCE_SILENT, Cause.INCOMPLETE_PARTITIONS, Cause.UNMEASURED_PARTITIONS}
    return None if any(each.cause in lacking | UNCOPIED_TOPICS for each in losses) else 0


def list_missing_records(
    rows: Collection[MirrorStatus], mirrors: Mapping[str, Mirror], *, forced: bool, source_answers: bool
) -> Iterator[Loss]:
    """Yields the partitions that lack records, or may do so."""
    for name, mirror in mirrors.items():
        if stop := mirror.stopped.get(WHOLE_TOPIC):
            yield Loss(Cause.INCOMPLETE_PARTITIONS, name, stop)
        for index, gaps in mirror.gaps.items():
            for gap in gaps:
                cause = Cause.DELETED_AT_SOURCE if gap.cause == "deleted" else Cause.ACCEPTED_GAPS
                yield Loss(cause, f"{name}-{index}", gap.text)
    for row in rows:
        name = f"{row.topic}-{row.partition}"
        if WHOLE_TOPIC in mirrors[row.topic].stopped:
            continue
        if row.stopped or row.problem.startswith(RULE_WAIT):
            yield Loss(Cause.INCOMPLETE_PARTITIONS, name, row.problem)
        elif row.lag:
            cause = Cause.INCOMPLETE_PARTITIONS if forced else Cause.LAGGING_PARTITIONS
            yield Loss(cause, name, f"{row.lag} of {row.source_end} offsets")
        elif row.end is not None and row.source_end is None:
            yield Loss(Cause.UNMEASURED_PARTITIONS, name, "its end at the source is unknown")
        # Without the source every leader has a problem, which one entry for the whole bridge covers.
        elif row.end is None or (row.problem and source_answers):
            yield Loss(Cause.UNMEASURED_PARTITIONS, name, row.problem)


def list_open_transactions(reports: Reports, transactional_ids: Mapping[int, str]) -> Iterator[Loss]:
    """Yields the partitions in which a promotion aborts transactions, or has done so."""
    for (name, index), (_, report) in reports.items():
        if producers := {*report.aborted, *report.open_producers}:
            named = (transactional_ids.get(each, f"producer {each}") for each in producers)
            yield Loss(Cause.OPEN_TRANSACTIONS, f"{name}-{index}", abbreviate_list(named, 3))
