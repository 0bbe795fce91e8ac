"""Which records of a restored partition count as those of an erasure certificate."""

import pytest

from rivven.cluster.metadata.placement import RECOVERY_LEAP
from rivven_client.erasure.offset_verdicts import (
    RESTORE_EPOCHS,
    ListedOffsets,
    OffsetVerdict,
    PartitionEvidence,
    RecordStamp,
)

REQUESTED, FINISHED, LATER = 50_000, 60_000, 70_001


def listing(timestamps, **fields):
    return ListedOffsets(timestamps, REQUESTED, FINISHED)._replace(**fields)


def judge(log, *listings, start=0, epoch=0, vouched=False):
    """`log` has a timestamp or a RecordStamp for each offset from `start` on, and None for a gap."""
    evidence = PartitionEvidence(start, start + len(log), epoch, listings)
    for offset, entry in enumerate(log, start):
        if entry is not None:
            evidence.read(entry if isinstance(entry, RecordStamp) else RecordStamp(offset, entry))
    return [" ".join(each.values()) for each in evidence.verdicts(no_writes_since_restore=vouched)]


@pytest.mark.parametrize(
    ("log", "listed", "alone", "with_statement"),
    [
        pytest.param([11, 12, 13], {1: 12}, "same", "same", id="a timestamp of its own"),
        pytest.param([12, 12, 13], {0: 12, 1: 12}, "same same", "same same", id="shared by listed records"),
        pytest.param([12, 12], {1: 12}, "common_timestamp", "same", id="shared in a batch"),
        pytest.param([12, 13, 12], {0: 12}, "common_timestamp", "same", id="shared with a later record"),
        pytest.param([11, 2000], {1: 2000}, "common_timestamp", "same", id="a whole second"),
        pytest.param([11, -1], {1: -1}, "common_timestamp", "same", id="a record without a timestamp"),
        pytest.param([12, 12, 13], {0: 12, 2: 13}, "common_timestamp same", "same same", id="a later match"),
        pytest.param([11, 99], {1: 12}, "other_record", "other_record", id="another timestamp"),
        pytest.param(
            [11, 99, 13],
            {0: 11, 1: 12, 2: 13},
            "same other_record written_anew",
            "same other_record written_anew",
            id="a match after a stranger",
        ),
        pytest.param([LATER, 12], {1: 12}, "written_anew", "written_anew", id="after a later date"),
        pytest.param([12, LATER], {0: 12}, "same", "same", id="before a later date"),
        pytest.param(
            [12, 12, LATER], {0: 12}, "common_timestamp", "common_timestamp", id="a refuted statement"
        ),
        pytest.param([11, 12], {1: None}, "no_timestamp", "same", id="a certificate without timestamps"),
        pytest.param([11, LATER], {1: None}, "written_anew", "written_anew", id="the same, and a later date"),
        pytest.param([11, None, 13], {1: 12, 3: 14}, "gone gone", "gone gone", id="a gap, and the log's end"),
    ],
)
def test_record_is_the_same_only_if_its_timestamp_or_an_unrefuted_statement_proves_it(
    log, listed, alone, with_statement
):
    assert judge(log, listing(listed)) == [alone]
    assert judge(log, listing(listed), vouched=True) == [with_statement]


def test_timestamp_set_by_the_broker_proves_a_record_unless_it_is_later_than_the_certificate():
    log = [RecordStamp(offset, timestamp, by_broker=True) for offset, timestamp in enumerate((7, 7, LATER))]
    assert judge(log, listing({0: 7}), listing({1: None, 2: None})) == ["same", "same written_anew"]


def test_leader_epoch_tells_the_buckets_records_from_new_ones_whatever_their_timestamps():
    assert RESTORE_EPOCHS == RECOVERY_LEAP
    epoch = RESTORE_EPOCHS + 3
    log = [
        RecordStamp(0, 7, leader_epoch=3),
        RecordStamp(1, 7, leader_epoch=3),
        RecordStamp(2, 8, False, epoch),
    ]
    verdicts = judge(log, listing({0: 7, 2: 8}), listing({1: None}), epoch=epoch)
    assert verdicts == ["same after_bucket_restore", "same"]
    assert judge(log, listing({0: 7, 2: 8}), epoch=epoch + RESTORE_EPOCHS) == ["same after_bucket_restore"]
    assert judge([RecordStamp(0, 7, leader_epoch=-1)], listing({0: 7}), epoch=epoch) == [
        "after_bucket_restore"
    ]


def test_stranger_of_one_certificate_counts_against_another_unless_that_was_requested_after_it():
    refuted, log = listing({0: 11}), [99, 12]
    earlier = listing({1: 12}, requested_ms=30_000, finished_ms=40_000)
    later = listing({1: 12}, requested_ms=80_000, finished_ms=90_000)
    assert judge(log, earlier, refuted, later) == ["written_anew", "other_record", "same"]


def test_missing_record_is_not_gone_if_a_file_or_an_older_value_of_its_key_may_hold_the_data():
    assert judge([12], listing({3: 11}), start=4) == [OffsetVerdict.EXPIRED]
    assert judge([None, 12], listing({0: 11, 2: 13}, compacted=True)) == ["gone older_value"]
    assert judge([], listing({2: 13}, compacted=True)) == ["gone"]
