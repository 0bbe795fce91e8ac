"""Tests of policies: read strictly, run, and told apart by what came of them."""

from __future__ import annotations

from pathlib import Path

import pytest

from rivven.rights.dry_run import Candidate
from rivven.rights.policy_tests import Result, TestsRefused, parse_tests, run_tests
from rivven.rights.roles import FileRoles
from tests.unit.rights.cedar.policy_world import rules

POLICIES = """
@id("readers") permit(principal in Group::"staff", action == Action::"Read", resource is Topic)
when { context.hour < 12 };
@id("mine") permit(principal in Role::"owner", action, resource == Topic::"mine");
"""


def run(directory: Path, text: str) -> list[Result]:
    candidate = Candidate(rules(directory, POLICIES), FileRoles(), decides_by_roles=False)
    return list(run_tests(parse_tests(text.encode(), "tests.yaml"), candidate))


def entry(**changes: str) -> str:
    keys = {"principal": "user:u", "action": "consume", "resource": "topic:a", "expected": "deny"} | changes
    return "tests: [{" + ", ".join(f"{key}: {value}" for key, value in keys.items() if value) + "}]"


@pytest.mark.parametrize(
    ("changes", "passed", "actual"),
    [
        ({}, True, "deny"),
        ({"expected": "allow"}, False, "deny"),
        ({"groups": "[staff]", "context": "{hour: 9}", "expected": "allow"}, True, "allow"),
        ({"groups": "[staff]", "context": "{hour: 13}", "expected": "deny"}, True, "deny"),
        ({"groups": "[staff]"}, False, "open"),
        (
            {"roles": "[owner]", "resource": "'topic:mine'", "action": "'*'", "expected": "allow"},
            True,
            "allow",
        ),
        (
            {"roles": "[owner]", "resource": "'topic:mine'", "action": "describe", "expected": "allow"},
            True,
            "allow",
        ),
        (
            {"roles": "[owner]", "resource": "'topic:mine'", "action": "alter-configs", "expected": "allow"},
            True,
            "allow",
        ),
        (
            {
                "roles": "[owner]",
                "resource": "'topic:mine'",
                "scope": "['topic:mine:produce']",
                "action": "delete",
            },
            True,
            "deny",
        ),
    ],
)
def test_cedar_policy_test_runner_reports_pass_or_fail_and_the_actual_verdict(
    tmp_path: Path, changes: dict[str, str], passed: bool, actual: str
) -> None:
    (result,) = run(tmp_path, entry(**changes))
    assert (result.passed, result.actual) == (passed, actual), result.reason
    assert result.reason
    if actual == "open":
        assert "context.hour" in result.reason


def test_policy_test_of_an_action_with_several_operations_needs_all_allowed(tmp_path: Path) -> None:
    """describe on a topic is Describe and DescribeConfigs; reading carries only the first."""
    (result,) = run(
        tmp_path, entry(groups="[staff]", action="describe", context="{hour: 1}", expected="allow")
    )
    assert not result.passed


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("tests: []", "1 to 10000"),
        ("tests: {}", "holds a list"),
        ("test: []", "one key, tests"),
        ("{", "tests.yaml: "),
        ("tests: [1]", "test 1: a test must be a mapping"),
        (entry(expected="maybe"), "expected: must be allow or deny"),
        (entry(principal="group:g"), "must be written user:NAME"),
        (entry(principal=""), "principal: must be a non-empty string"),
        (entry(resource="'topic:a*'", action="fly"), "neither an action nor an operation"),
        (entry(resource="'topic:*'"), "must name one resource"),
        (entry(resource="'*'"), "must name one resource"),
        (entry(resource="planet:a"), "No such resource type"),
        (entry(resource="cluster", action="consume"), "no meaning on a cluster"),
        (entry(resource="cluster", action="read"), "no meaning on a cluster"),
        (entry(groups="staff"), "groups: must be a list"),
        (entry(context="[1]"), "context: must be a mapping"),
        (entry(context="{moon: 1}"), "context: unknown key 'moon'"),
        (entry(context="{hour: 24}"), "context.hour: 24 has the wrong type or is out of range"),
        (entry(context="{hour: true}"), "context.hour: True has the wrong type or is out of range"),
        (entry(context="{tls: 'yes'}"), "context.tls"),
        (entry(colour="red"), "unknown key 'colour'"),
    ],
)
def test_invalid_policy_test_file_is_refused_with_its_name_and_reason(text: str, reason: str) -> None:
    with pytest.raises(TestsRefused) as refused:
        parse_tests(text.encode(), "tests.yaml")
    assert reason in str(refused.value)
    assert str(refused.value).startswith("tests.yaml: ")


def test_policy_tests_treat_names_that_look_like_patterns_literally(tmp_path: Path) -> None:
    (test,) = parse_tests(entry(resource="'topic:a*'").encode(), "t")
    assert test.questions[0].action.resource_name == "a*"
