"""Texts become policies with id, file and line, or are refused with the place and the reason."""

from __future__ import annotations

import pytest

from rivven.rights.cedar import validated_policies
from rivven.rights.cedar.statements import split_statements
from rivven.rights.cedar.validated_policies import PoliciesRefused, ValidatedPolicies, parse_policies
from tests.unit.rights.cedar.policy_world import default_schema

FINE = '@id("fine") permit(principal, action == Action::"Read", resource is Topic);\n'


def parse(*texts: str) -> ValidatedPolicies:
    """The policies of files called a.cedar, b.cedar, ..."""
    named = {f"{'abc'[number]}.cedar": text for number, text in enumerate(texts)}
    return parse_policies(named, "policies", default_schema())


def refusal(*texts: str) -> str:
    with pytest.raises(PoliciesRefused) as caught:
        parse(*texts)
    return str(caught.value)


def test_parsed_cedar_policies_carry_their_id_file_and_line() -> None:
    later = '\n\n@id("later")\n@why("because")\nforbid(principal == User::"u", action, resource);'
    found = parse(later, FINE)
    assert [(p.id, p.line, p.permits) for p in found.policies.values()] == [
        ("later", 3, False),
        ("fine", 1, True),
    ]
    assert found.policies["fine"].rule == "fine (b.cedar:1)"


def test_parsed_cedar_policies_list_the_context_attributes_that_they_use() -> None:
    assert parse(FINE).context == frozenset()
    assert parse(FINE, '@id("x") permit(principal, action, resource) when { context.tls };').context == {
        "tls"
    }
    whole = '@id("x") permit(principal, action, resource) when { {a: context}.a.tls };'
    assert len(parse(whole).context) == 7


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("\npermit(principal, action, resource);", "a.cedar:2: needs an @id"),
        ("@id permit(principal, action, resource);", "needs an @id"),
        ('@id("a\\nb") permit(principal, action, resource);', "cannot be an @id"),
        (FINE + FINE, "a.cedar:2: fine: the @id is used twice, first in"),
        ('@id("x") permit(principal, action resource);', "a.cedar:1: unexpected token `resource`"),
        (FINE + "permit(", "a.cedar:2: "),
        ('@id("x") permit(principal == ?principal, action, resource);', "templates are not supported"),
        ('@id("x") permit(principal is Person, action, resource);', "a.cedar:1: x: unrecognized entity type"),
        (
            '\n@id("x") permit(principal, action == Action::"Reed", resource);',
            "a.cedar:2: x: unrecognized action",
        ),
        ('@id("x") permit(principal, action, resource) when { context.moon };', "attribute `moon`"),
        ('@id("x") permit(principal, action, resource) when { context.hour == "3" };', "x: "),
        ('@id("x") permit(principal, action == Action::"Read", resource is Cluster);', "x: "),
    ],
)
def test_invalid_cedar_policy_is_refused_with_a_one_line_reason(text: str, reason: str) -> None:
    found = refusal(text)
    assert reason in found
    assert "\n" not in found


def test_policy_file_is_refused_if_our_splitter_and_cedar_count_different_policies(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It could be a forbid: files that are read differently here and there are refused."""
    monkeypatch.setattr(validated_policies, "split_statements", lambda text: split_statements(text)[:1])
    assert "a.cedar: read as 1 policies here and as 2 by Cedar" in refusal(FINE + FINE.replace("fine", "b"))


def test_all_cedar_policy_problems_are_reported_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    found = refusal("permit(principal, action, resource);\nforbid;", "permit(")
    assert [place in found for place in ("a.cedar:1", "a.cedar:2", "b.cedar:1")] == [True] * 3
    monkeypatch.setattr(validated_policies, "PROBLEMS_MAX", 2)
    assert "b.cedar:1" not in refusal("permit(principal, action, resource);\nforbid;", "permit(")


def test_number_of_cedar_policies_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validated_policies, "POLICIES_MAX", 1)
    assert "policies: more than 1 policies" in refusal(FINE, FINE.replace("fine", "other"))
