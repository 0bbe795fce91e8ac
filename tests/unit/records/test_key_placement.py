"""The console follows what a topic's records show about a key's partition, or lets a person choose."""

from zlib import crc32

import pytest
from kafka.partitioner.default import murmur2

from rivven.records.batch import build_batch
from rivven.records.key_placement import sample_keys
from rivven.records.record import Record
from rivven_shared.key_placement import KeyEvidence, KeySample

PARTITIONS = 3
KEYS = [b"customer-%d" % number for number in range(40)]


def by_crc32(key):
    return crc32(key) % PARTITIONS


def by_murmur2(key):
    return (murmur2(key) & 0x7FFF_FFFF) % PARTITIONS


SOUGHT = next(key for key in (b"other-%d" % n for n in range(99)) if by_crc32(key) != by_murmur2(key))


def evidence_of(records, *, is_complete=True):
    """`records` are partitions, keys and values."""
    evidence = KeyEvidence(SOUGHT, PARTITIONS, is_complete)
    for partition in {record[0] for record in records}:
        own = [record[1:] for record in records if record[0] == partition]
        batch = build_batch([Record(offset, 1, key, value, []) for offset, (key, value) in enumerate(own)])
        sample = KeySample(*sample_keys(bytes(batch), 0, SOUGHT, partition, PARTITIONS))
        assert sample.following == len(own)
        evidence.add_sample(partition, sample)
    return evidence


def placed(partitioner, keys=KEYS):
    return [(partitioner(key), key, b"v") for key in keys]


@pytest.mark.parametrize("partitioner", [by_crc32, by_murmur2])
@pytest.mark.parametrize("is_tombstone", [True, False])
def test_key_that_was_not_seen_follows_the_partitioner_of_the_other_keys(partitioner, is_tombstone):
    strays = [(0, key, None) for key in KEYS] + [(1, None, b"v"), (2, b"", b"v"), (1, b"", b"v")]
    evidence = evidence_of(placed(partitioner) + strays, is_complete=False)
    assert evidence.choose_partition(is_tombstone=is_tombstone) == partitioner(SOUGHT)


def test_empty_topic_keeps_murmur2_and_an_unread_one_leaves_the_choice():
    assert evidence_of([]).choose_partition(is_tombstone=True) == by_murmur2(SOUGHT)
    assert evidence_of([], is_complete=False).choose_partition(is_tombstone=False) is None


def test_few_keys_place_a_value_but_no_tombstone():
    few = [key for key in KEYS if by_crc32(key) != by_murmur2(key)][:2]
    evidence = evidence_of(placed(by_crc32, few))
    assert evidence.choose_partition(is_tombstone=False) == by_crc32(SOUGHT)
    assert evidence.choose_partition(is_tombstone=True) is None


def test_key_is_followed_against_both_partitioners_only_if_the_whole_topic_was_read():
    records = placed(lambda _: 0, [*KEYS, SOUGHT])
    assert evidence_of(records).choose_partition(is_tombstone=True) == 0
    assert evidence_of(records, is_complete=False).choose_partition(is_tombstone=True) is None
    assert evidence_of(records[:-1]).choose_partition(is_tombstone=False) is None


def test_key_with_values_in_two_partitions_needs_a_choice_until_one_has_its_tombstone():
    records = [(0, SOUGHT, b"old"), (2, SOUGHT, b"new")]
    assert evidence_of(records).choose_partition(is_tombstone=True) is None
    assert "partitions 0, 2" in evidence_of(records).describe_doubt()
    assert evidence_of([*records, (0, SOUGHT, None)]).choose_partition(is_tombstone=True) == 2


@pytest.mark.parametrize("partition", range(PARTITIONS))
def test_value_joins_its_key_even_if_the_topic_was_not_read_whole_and_follows_no_partitioner(partition):
    records = [*placed(by_murmur2), *placed(by_crc32), (partition, SOUGHT, b"old")]
    evidence = evidence_of(records, is_complete=False)
    assert evidence.choose_partition(is_tombstone=False) == partition
    assert evidence.choose_partition(is_tombstone=True) is None


def test_value_of_a_key_in_two_partitions_joins_the_only_one_that_a_partitioner_gives():
    (former,) = set(range(PARTITIONS)) - {by_crc32(SOUGHT), by_murmur2(SOUGHT)}
    moved = evidence_of([(former, SOUGHT, b"old"), *placed(by_crc32, [SOUGHT])])
    assert moved.choose_partition(is_tombstone=False) == by_crc32(SOUGHT)
    torn = evidence_of(placed(by_crc32, [SOUGHT]) + placed(by_murmur2, [SOUGHT]))
    assert torn.choose_partition(is_tombstone=False) is None
