"""The family of rules on data: revisions, and which rules cover a topic."""

from __future__ import annotations

import pytest

from rivven.cluster.metadata import forwarding, records
from rivven.cluster.metadata.data_rules import REVISIONS_MAX, DataRules, PutDataRules
from rivven.cluster.metadata.image import MetadataImage
from rivven.errors import RivvenError
from rivven.rules.rule import DataRule, MaskField, TextPattern, Validate


def rule(name, *topics):
    return DataRule(name, topics, Validate())


def put(image, *rules, after=None):
    family = image.of(DataRules)
    command = PutDataRules(rules, "user:ann", family.revision if after is None else after)
    events, revision = family.decide(forwarding.unpack(forwarding.pack(command)), image, 7)
    for event in events:
        image.apply(records.decode(records.encode(event)))
    return revision


def test_data_rules_cover_names_and_prefixes_in_order_and_never_internal_topics():
    image = MetadataImage()
    put(image, rule("a", "orders*", "orders"), rule("b", "orders"), rule("c", "*"), rule("d", "orders-eu*"))
    topics = "orders", "orders-eu", "order", "__consumer_offsets", "__rivven_audit"
    found = ["".join(each.name for each in image.rules_covering(topic)) for topic in topics]
    assert found == ["abc", "acd", "c", "", ""]


def test_only_masks_on_read_cover_the_dead_letters_of_their_topics():
    image = MetadataImage()
    on_read, on_write = MaskField(fields=("x",)), MaskField(when="write", fields=("x",))
    masks = (
        DataRule("r", ("pay",), on_read),
        DataRule("p", ("pa*",), on_read),
        DataRule("w", ("pay",), on_write),
    )
    put(image, *masks, rule("v", "pay"))
    topics = "pay", "dlq.pay", "dlq.dlq.pay", "dlq.pan", "dlq.mails", "dlq-pay"
    found = ["".join(each.name for each in image.rules_covering(topic)) for topic in topics]
    assert found == ["rpwv", "rp", "rp", "p", "", ""]


def test_data_rule_change_must_follow_the_current_revision_unless_it_changes_nothing():
    image = MetadataImage()
    assert [put(image, rule("a", "t"), after=0) for _ in range(2)] == [1, 1]
    with pytest.raises(RivvenError, match="at revision 1 by user:ann, not at 0"):
        put(image, rule("b", "t"), after=0)


def test_metadata_snapshot_keeps_the_last_data_rule_revisions_in_full():
    image, copy = MetadataImage(), MetadataImage()
    config = MaskField(except_=(), patterns=(TextPattern("p", "é"),), mask_patterns={"p": "{token}"})
    for number in range(REVISIONS_MAX + 5):
        put(image, DataRule(f"r{number}", ("t",), config))
    for event in image.of(DataRules).events():
        copy.apply(event)
    family = copy.of(DataRules)
    assert (family.revision, len(family.revisions), family.rules[0].config) == (25, REVISIONS_MAX, config)
