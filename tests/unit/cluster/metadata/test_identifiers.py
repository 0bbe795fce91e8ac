"""No two clusters give out the same producer ids, and neither does a cluster after a restore."""

from __future__ import annotations

from itertools import pairwise

import pytest

from rivven.cluster.metadata.commands import ReserveProducerIds
from rivven.cluster.metadata.identifiers import (
    PRODUCER_IDS_LEAP,
    ClusterInitialised,
    Identifiers,
    ProducerIdsReserved,
)
from rivven.records.batch import LOCAL_PRODUCER_IDS

NOW_MS = 1_800_000_000_000
HOUR_MS = 3_600_000
BLOCK = 1_000


def cluster(*events):
    identifiers = Identifiers()
    for event in events:
        identifiers.apply(event, 1)
    return identifiers


def reserve(identifiers, now_ms):
    (event,), first = identifiers.decide(ReserveProducerIds(BLOCK), None, now_ms)
    identifiers.apply(event, 1)
    return first


@pytest.mark.parametrize("given_before", [0, 5_000], ids=["new", "upgraded"])
def test_clusters_begin_far_from_each_other_and_from_kafka(given_before):
    every = (cluster(ClusterInitialised(f"site-{n}"), ProducerIdsReserved(given_before)) for n in range(20))
    firsts = sorted(reserve(each, NOW_MS) for each in every)
    assert all(later - earlier > 10**9 for earlier, later in pairwise([0, *firsts]))


def test_copy_of_the_disks_passes_the_ids_that_it_has_forgotten():
    original = cluster(ClusterInitialised("site"))
    reserve(original, NOW_MS)
    copy = cluster(*original.events())
    forgotten = [reserve(original, NOW_MS + 1_000 * second) for second in range(60)]
    assert reserve(copy, NOW_MS + 60_000) >= max(forgotten) + BLOCK


def test_each_restore_of_one_backup_passes_the_ids_of_the_cluster_before_it():
    original = cluster(ClusterInitialised("site"))
    reserve(original, NOW_MS)
    restore = (
        ClusterInitialised("site", 1),
        ProducerIdsReserved(original.next_producer_id + PRODUCER_IDS_LEAP),
    )
    lost = reserve(original, NOW_MS + 2 * HOUR_MS)
    first = reserve(cluster(*restore), NOW_MS + HOUR_MS)  # Its clock is behind.
    assert first >= lost + BLOCK
    assert reserve(cluster(*restore), NOW_MS + HOUR_MS + 1_000) >= first + BLOCK


def test_ids_rise_and_stay_local_whatever_the_clock_says():
    identifiers = cluster(ClusterInitialised("site"))
    firsts = [reserve(identifiers, now_ms) for now_ms in (NOW_MS, NOW_MS, 0, 2**62, NOW_MS)]
    assert all(later >= earlier + BLOCK for earlier, later in pairwise(firsts))
    assert firsts[-1] < LOCAL_PRODUCER_IDS - 2**45


def test_only_the_next_id_is_stored_so_that_an_older_release_counts_on_from_there():
    identifiers = cluster(ClusterInitialised("site"))
    first = reserve(identifiers, NOW_MS)
    assert [*identifiers.events()] == [ClusterInitialised("site"), ProducerIdsReserved(first + BLOCK)]
