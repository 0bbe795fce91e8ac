"""What Cedar accepts and nobody can have meant."""

from pathlib import Path

import pytest

from rivven.rights.cedar.linter import PolicyFinding, lint
from rivven.rights.cedar.vocabulary import ACTIONS
from rivven.rights.operations import VALID_OPERATIONS
from rivven_shared.names.unknown_names import KnownNames
from tests.unit.rights.cedar.policy_world import book


def findings(directory: Path, text: str, **known: tuple[str, ...]) -> list[PolicyFinding]:
    return lint(book(directory, text), KnownNames(**known))


@pytest.mark.parametrize(
    ("scope", "refused"),
    [
        ("principal, action, resource", True),
        ("principal is User, action, resource", True),
        ("principal, action, resource is Topic", True),
        ('principal == User::"u", action, resource', False),
        ('principal, action == Action::"Delete", resource', False),
        ('principal, action, resource == Topic::"t"', False),
    ],
)
def test_policy_linter_refuses_a_forbid_of_everything(tmp_path: Path, scope: str, refused: bool) -> None:
    found = findings(tmp_path, f'@id("x") forbid({scope});')
    assert [finding.level for finding in found] == ["error"] * refused


def test_policy_linter_refuses_a_forbid_that_lists_every_action_by_name(tmp_path: Path) -> None:
    every = sorted(f'Action::"{ACTIONS[item]}"' for valid in VALID_OPERATIONS.values() for item in valid)
    text = '@id("x") forbid(principal, action in [{}], resource);'
    assert [finding.level for finding in findings(tmp_path, text.format(", ".join(every)))] == ["error"]
    assert not findings(tmp_path, text.format(", ".join(item for item in every if "Read" not in item)))


def test_policy_linter_refuses_a_forbid_of_everything_with_a_trivial_condition(tmp_path: Path) -> None:
    scope = "principal, action, resource"
    assert findings(tmp_path, f'@id("x") forbid({scope}) when {{ true }};')
    assert not findings(tmp_path, f'@id("x") forbid({scope}) unless {{ context.tls }};')
    assert not findings(tmp_path, f'@id("x") permit({scope});')


def test_policy_linter_warns_of_a_permit_by_client_id(tmp_path: Path) -> None:
    (found,) = findings(
        tmp_path, '@id("x") permit(principal, action, resource) when { context.client_id == "a" };'
    )
    assert found.level == "warning"
    assert str(found) == f"{tmp_path}/a.cedar:1: x: {found.reason}"
    assert "client id" in found.reason
    text = '@id("x") forbid(principal, action, resource) when { context.client_id == "a" };'
    assert not findings(tmp_path, text)


def test_policy_linter_warns_of_unknown_entity_ids_when_ids_are_known(tmp_path: Path) -> None:
    text = """@id("x") permit(principal in Group::"g", action, resource) when { principal in Role::"r" };
    @id("y") permit(principal, action, resource == Cluster::"mine");"""
    assert [str(f).split(": ", 2)[2] for f in findings(tmp_path, text)] == ['Cluster::"mine" is not known']
    told = [
        f.reason for f in findings(tmp_path, text, groups=("g",), roles=("s",), complete=("Group", "Role"))
    ]
    assert told == ['Role::"r" is not known', 'Cluster::"mine" is not known']


@pytest.mark.parametrize(
    ("condition", "wrong", "right"),
    [
        ('principal == User::"{}"', "User:kim", "kim"),
        ('principal in [Group::"{}"]', "Ops", "ops"),
        ('principal.name == "{}"', "Kim", "kim"),
        ('["{}"].contains(principal.name)', "k*", "kim"),
        ('principal.name like "{}*"', "User:k", "k"),
        ('resource == Topic::"{}"', "topic:wages", "wages"),
        ('resource == User::"{}"', "User:Kim", "User:kim"),
        ('resource has name && resource.name {} "wa*"', "==", "like"),
        ('resource is Topic && resource.name like "{}*"', "Wa", "wa"),
        ('context.mechanism == "{}"', "plain", "PLAIN"),
    ],
)
def test_condition_that_matches_nothing_gets_a_warning(tmp_path, condition, wrong, right) -> None:
    known = {"users": ("kim",), "groups": ("ops",), "topics": ("wages",), "complete": ("User", "Group")}
    for spelling, levels in ((wrong, ["warning"]), (right, [])):
        text = f'@id("x") forbid(principal, action, resource) when {{ {condition.format(spelling)} }};'
        assert [each.level for each in findings(tmp_path, text, **known)] == levels
