"""What a certificate says of a restore, of nodes that lost their replica, and of dead-letter topics."""

import json
from dataclasses import replace
from uuid import uuid4

import pytest
from msgspec import to_builtins

from rivven.cluster.metadata import records
from rivven.cluster.metadata.bucket_key_holders import FormerKeks, storage_before_restore
from rivven.cluster.metadata.dead_letter_topics import DeadLetterTopics
from rivven.cluster.metadata.group_configs import DEAD_LETTER_TOPIC, GroupConfigsChanged
from rivven.cluster.metadata.identifiers import ClusterInitialised
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.key_operations import Caveats, KeyOrder
from rivven.cluster.metadata.replica_history import TopicHolders
from rivven.cluster.metadata.topic_settings import TAKES_DEAD_LETTERS
from rivven.cluster.metadata.topics import TopicCreated
from rivven.cluster.metadata.transforms import Deployed, Deployment, Transform
from rivven.features.tiered_storage.backup.restored_metadata import topics_once_unencrypted
from rivven.keys.cluster.erasure_certificate import ClusterErasure
from rivven.keys.operations import PlaintextHistory
from rivven.keys.shredding.caveats import caveats_of, check_history
from rivven.keys.shredding.certificate import certificate_of
from rivven.keys.shredding.record import decode, encode
from rivven.protocol.namespaces import prefix_for
from tests.unit.keys.erasure_samples import an_erasure


def topic(image, name, **configs):
    image.apply(TopicCreated(name, uuid4(), 1, configs, False))
    return image.topics[name]


def restored(image, generation):
    image.apply(FormerKeks({}, histories=topics_once_unencrypted(image)))
    new = MetadataImage()
    for event in *image.events(), ClusterInitialised("c", generation):
        new.apply(records.decode(records.encode(event)))
    return new


def fields_of(**changes):
    erasure = decode(encode(replace(an_erasure(), finished_ms=1, **changes)))
    return json.loads(certificate_of(erasure, "key", lambda _: b"signature"))


def test_record_of_earlier_plaintext_storage_survives_a_restore_or_is_unknown_if_not_backed_up():
    image = MetadataImage()
    ids = [topic(image, name).topic_id for name in ("plain", "encrypted", "unknown")]
    assert storage_before_restore(image, ids[0]) == ""
    image.apply(TopicHolders(ids[0], plain=(0,)))
    image.apply(TopicHolders(ids[1]))
    for generation in 1, 2:
        image = restored(image, generation)
        assert [storage_before_restore(image, each) for each in ids] == ["plain", "encrypted", "unknown"]
        for each in ids:  # The new disks have had no plaintext.
            image.apply(TopicHolders(each))
    check_history(image, image.topics["encrypted"])
    check_history(image, topic(image, "later"))
    for name, text in ("plain", "was once"), ("unknown", "may have been"):
        with pytest.raises(PlaintextHistory, match=text):
            check_history(image, image.topics[name])


def test_shredding_certificate_says_earlier_plaintext_is_unknown_if_the_backup_did_not_record_it():
    image = MetadataImage()
    image.apply(ClusterInitialised("c", 1))
    caveats = caveats_of(image, topic(image, "orders"), bool, ())
    assert caveats == Caveats("unknown")
    order = records.decode(records.encode(KeyOrder("0" * 32, "shred", "orders", caveats=caveats)))
    for fields in fields_of(caveats=to_builtins(caveats)), ClusterErasure("c", order, [], [], []).fields():
        assert (fields["plaintext_history"], fields["before_restore"]) == (True, "unknown")
        assert "it is unknown" in fields["does_not_cover"][0]


def test_shredding_certificate_reports_earlier_plaintext_of_a_replica_the_node_no_longer_has():
    assert fields_of(partitions=(), held_plain=True)["plaintext_history"] is True
    assert fields_of(partitions=())["plaintext_history"] is False


def test_shredding_certificate_lists_only_dead_letter_topics_of_the_callers_namespace():
    image, prefix = MetadataImage(), prefix_for("acme/prod", 1)
    for name in "dlq.former", "dlq.hidden", f"{prefix}dlq.theirs":
        topic(image, name, **{TAKES_DEAD_LETTERS: "true"})
    topic(image, "dlq.closed", **{TAKES_DEAD_LETTERS: "false"})
    for name in "dlq.named", "failed", "orders":
        topic(image, name)
    image.apply(GroupConfigsChanged("g", {DEAD_LETTER_TOPIC: "dlq.named"}))
    image.apply(GroupConfigsChanged(f"{prefix}g", {DEAD_LETTER_TOPIC: "orders"}))
    fields = dict.fromkeys(Deployment.__struct_fields__, 0) | {"input": "orders", "dead_letter": "failed"}
    image.apply(Transform("t", 1, Deployed(Deployment(**fields), "token", False), 0))
    found = DeadLetterTopics(image, "", lambda name: name != "dlq.hidden")
    assert found.of("other".__eq__) == ["dlq.closed", "dlq.former", "dlq.named"]
    assert found.of("orders".__eq__) == ["dlq.closed", "dlq.former", "dlq.named", "failed"]
    assert DeadLetterTopics(image, prefix, bool).of(bool) == ["dlq.theirs"]
