"""Rules as people write them: what is refused and where, and the way back."""

from __future__ import annotations

import pytest

from rivven.rules.rule_parser import RuleFault, document_of, parse_rules

HIGH = {"type": "warn", "severity": "high"}


def rule(kind="MaskField", name="r", topics=("t",), **config):
    return {"name": name, "topics": list(topics), "type": kind, "config": config}


@pytest.mark.parametrize(
    ("document", "where"),
    [
        (rule(name="a:b", fields=["f"]), "name"),
        (rule(name="first", fields=["f"]), "name"),
        (rule(topics=[], fields=["f"]), "topics"),
        (rule(topics=["t", "a*b"], fields=["f"]), "topics.1"),
        (rule(topics=["@acme/prod.7/t"], fields=["f"]), "topics.0"),
        (rule("Mask"), "type"),
        (rule(), "config"),
        (rule(fields=["\ud800"]), "config"),
        (rule(fields=["f"], type="MaskField"), "config.type"),
        (rule(except_=["f"]), "config.except_"),
        (rule(fields="f"), "config.fields"),
        (rule(fields=["f", 1]), "config.fields.1"),
        (rule(fields=["/a" * 65]), "config.fields"),
        (rule(fields=["f"], when="always"), "config.when"),
        (rule(fields=["f"], mask_patterns={"f": "{last5}"}), "config.mask_patterns.f"),
        (rule(fields=["f"], mask_patterns={"f": {"token": None}}), "config.mask_patterns"),
        (rule(patterns=[{"name": "p", "regexp": "a"}]), "config.patterns.0.regexp"),
        (rule(patterns=[{"name": "p", "regex": "a" * 1_025}]), "config.patterns.0.regex"),
        (rule(patterns=[{"name": "ssn", "check": "luhn"}]), "config.patterns.0.check"),
        (rule(patterns=["ssn"] * 65), "config.patterns"),
        (rule("Validate", action="drop"), "config.action"),
        (rule("Validate", fields=["f"]), "config.fields"),
        (rule("DetectPii", actions=[HIGH]), "config.patterns"),
        (rule("DetectPii", patterns=["ssn"]), "config.patterns.0.severity"),
        (rule("DetectPii", patterns=["ssn"], actions=[HIGH, HIGH]), "config.actions.1.severity"),
        (rule("DetectPii", patterns=["ssn"], actions=[HIGH | {"then": "x"}]), "config.actions.0.then"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_error_in_a_data_rules_document_names_its_location(document, where):
    with pytest.raises(RuleFault) as refused:
        list(parse_rules([rule("Validate", "first"), document]))
    assert refused.value.where == f"rules.1.{where}"


def test_displayed_data_rules_parse_back_to_the_same_rules():
    documents = [
        rule("Validate", "a", ["*", "t*"], subjects=["s"]),
        rule(name="b", patterns=["email"], key="clear", **{"except": []}),
        rule("DetectPii", "c", patterns=[{"name": "p", "regex": "a"}], actions=[HIGH]),
    ]
    rules = list(parse_rules(documents))
    assert list(parse_rules([document_of(each) for each in rules])) == rules
