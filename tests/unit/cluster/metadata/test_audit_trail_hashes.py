"""The head of the audit trail in the metadata: the newest one, kept over restarts, told once."""

import pytest

from rivven.cluster.metadata.audit_trail_hashes import AuditHeadKept, AuditHeads, KeepAuditHead
from rivven.cluster.metadata.image import MetadataImage
from rivven.errors import InvalidRequest

HASH = "ab" * 32


def test_newest_audit_chain_hash_replaces_the_previous_one_in_the_cluster_metadata() -> None:
    family, image = AuditHeads(), MetadataImage()
    for version, sequence in enumerate((4, 9), 1):
        (event,), _ = family.decide(KeepAuditHead(sequence, HASH), image, 0)
        family.apply(event, version)
    assert family.head() == AuditHeadKept(9, HASH) and family.version == 2
    assert list(family.events()) == [AuditHeadKept(9, HASH)]
    assert family.decide(KeepAuditHead(9, HASH), image, 0) == ((), None), "nothing new is not written"


def test_audit_chain_hash_round_trips_through_the_metadata_journal() -> None:
    (codec,) = [each for each in AuditHeads.codecs if each.event is AuditHeadKept]
    event = AuditHeadKept(7, HASH)
    assert codec.build(codec.members(event)) == event and codec.key(event) == "7"


@pytest.mark.parametrize(
    "command", [KeepAuditHead(-1, HASH), KeepAuditHead(1, "x"), KeepAuditHead(1, HASH + "a")]
)
def test_metadata_refuses_to_store_an_invalid_audit_chain_hash(command: KeepAuditHead) -> None:
    with pytest.raises(InvalidRequest):
        AuditHeads().decide(command, MetadataImage(), 0)
