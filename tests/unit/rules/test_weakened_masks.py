"""Which changes of the rules on data count as lifting a mask."""

import pytest

from rivven.rules.rule_parser import parse_rules
from rivven.rules.weakened_masks import lifted_masks


def mask(name="cards", topics=("orders",), **config):
    return {"name": name, "topics": topics, "type": "MaskField", "config": {"fields": ["card"], **config}}


def detect(action, *patterns):
    config = {"patterns": list(patterns or ["iban"]), "actions": [{"type": action, "severity": "high"}]}
    return {"name": "cards", "topics": ["orders"], "type": "DetectPii", "config": config}


def keeping(*fields):
    return mask(**{"except": list(fields)})


def showing(fields=("card",), tags=(), **patterns):
    return mask(fields=list(fields), tags=list(tags), mask_patterns=patterns)


def lifted(old, *new):
    return list(lifted_masks(list(parse_rules([old])), list(parse_rules(new))))


VALID = {"name": "cards", "topics": ["orders"], "type": "Validate", "config": {}}
UNCHECKED = {"name": "iban", "check": "none"}

WEAKER = [
    (mask(), mask("renamed"), "the field card, because the rule is removed or renamed"),
    (mask(), VALID, "becomes a Validate"),
    (mask(topics=["orders", "bills"]), mask(), "readers of bills newly see the field card"),
    (mask(topics=["ord*"]), mask(topics=["orders*"]), "readers of ord*"),
    (mask(topics=["orders*"]), mask(), "readers of orders*"),
    (mask(fields=["card", "cvc"]), mask(), "the field cvc"),
    (mask(), mask(fields=["/card"]), "the field card"),
    (mask(fields=["/a"]), mask(fields=["/a/b"]), "the field /a"),
    (mask(tags=["PII"]), mask(), "tagged PII"),
    (mask(patterns=["iban"]), mask(), "matches of iban"),
    (mask(patterns=["iban"]), mask(patterns=[{"name": "iban", "regex": "DE.."}]), "matches of iban"),
    (mask(patterns=[UNCHECKED]), mask(patterns=["iban"]), "matches of iban"),
    (mask(subjects=["shop.Order"]), mask(), "schemas of shop.Order"),
    (mask(), mask(subjects=["other-key"]), "fields of keys"),
    (keeping("id"), keeping("id", "name"), "excepted field name"),
    (keeping(), mask(), "only `except` selected"),
    (mask(), mask(key="clear"), "the keys"),
    (mask(), mask(headers=["trace"]), "the header trace"),
    (mask(), mask(token_domain="shared"), "token_domain"),
    (mask(), mask(when="write"), "stored already"),
    (mask(when="write"), mask(), "stored whole"),
    (mask(), showing(card="{last4}"), "{last4} of card"),
    (showing(card="{last4}"), showing(card="{first}{last4}"), "{first} of card"),
    (mask(), showing(inner="{token}"), "{token} of inner"),
    (showing(tags=["P"], P="{last4}", card="{first}"), showing(tags=["P"], P="{last4}"), "{last4} of card"),
    (showing(card="{last4}", cvc="****"), showing(card="{last4}"), "{last4} of cvc"),
    (detect("mask"), detect("warn"), "matches of iban"),
    (detect("reject"), detect("mask"), "matches of iban"),
    (detect("mask", "iban", "ssn"), detect("mask"), "matches of ssn"),
    (detect("reject"), mask(), "becomes a MaskField"),
]

NO_WEAKER = [
    (mask(), mask()),
    (mask(), mask(topics=["ord*"], fields=["cvc", "card"], tags=["PII"], patterns=["iban"])),
    (mask(topics=["a*", "b"]), mask(topics=["*"])),
    (mask(fields=["/a/card/b"]), mask()),
    (mask(fields=["/a/b"]), mask(fields=["/a"])),
    (mask(), keeping("id")),
    (keeping("id", "name"), keeping("id")),
    (mask(key="clear", headers=["trace"]), mask()),
    (mask(), showing(card="[hidden]")),
    (showing(card="{first}{last4}"), showing(card="**{last4}")),
    (showing(["card", "mail"], card="{last4}", mail="{domain}"), showing(["card", "mail"], card="{last4}")),
    (mask(patterns=["iban"]), mask(patterns=[UNCHECKED])),
    (detect("mask"), detect("reject", "ssn", "iban")),
    (detect("warn"), VALID),
    (VALID, mask("other")),
]


@pytest.mark.parametrize(("old", "new", "said"), WEAKER)
def test_data_rule_change_that_masks_less_is_reported_with_what_it_reveals(old, new, said):
    [found] = lifted(old, new)
    assert found.rule == "cards" and said in found.shows


@pytest.mark.parametrize(("old", "new"), NO_WEAKER)
def test_data_rule_change_that_masks_at_least_as_much_is_not_reported_as_unmasking(old, new):
    assert lifted(old, new, mask("another")) == []


def test_report_of_a_lifted_mask_shortens_long_field_lists_to_a_count():
    [found] = lifted(mask(fields=[f"f{number}" for number in range(1_000)]))
    assert "f7 and 992 more" in found.shows


def test_dead_letter_topic_that_a_mask_on_read_covers_anyway_may_leave_its_list():
    both = ["orders", "dlq.orders"]
    assert not lifted(mask(topics=both), mask())
    assert lifted(mask(topics=both, when="write"), mask(when="write"))
