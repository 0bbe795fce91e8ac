"""The policies shipped in config/policies: they load as one set, lint without a word and do what they say."""

from __future__ import annotations

from pathlib import Path

import pytest

from rivven.rights.authorizer import Action, Verdict
from rivven.rights.cedar.engine import CedarAuthorizer
from rivven.rights.cedar.linter import lint
from rivven.rights.cedar.policies import load_policies, load_schema
from rivven.rights.cedar.store import read_rules
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from rivven_shared.names.unknown_names import KnownNames
from tests.unit.rights.cedar.policy_world import Roles, Standing, user

TEMPLATES = Path(__file__).parents[4] / "config" / "policies"
MONDAY_NOON = 96 + 12
SATURDAY_NOON = 48 + 12

ALLOW, DENY, NOTHING = Verdict.ALLOW, Verdict.DENY, Verdict.NO_OPINION
READ, WRITE, ALTER = Operation.READ, Operation.WRITE, Operation.ALTER
TOPIC, GROUP, CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER


def test_shipped_policy_templates_have_no_linter_findings() -> None:
    found = load_policies(TEMPLATES, load_schema())
    assert len(found.policies) >= 10
    assert not lint(found, KnownNames(roles=("admin", "producer", "consumer"), complete=["Role"]))


@pytest.mark.parametrize(
    ("role", "groups", "facts", "action", "hour", "verdict"),
    [
        ("producer", (), {}, (WRITE, TOPIC, "orders"), 0, ALLOW),
        ("producer", (), {}, (READ, TOPIC, "orders"), 0, NOTHING),
        ("producer", (), {}, (WRITE, TOPIC, "__consumer_offsets"), 0, DENY),
        ("consumer", (), {}, (READ, TOPIC, "orders"), 0, ALLOW),
        ("consumer", (), {}, (READ, GROUP, "u"), 0, ALLOW),
        ("consumer", (), {}, (READ, GROUP, "other"), 0, NOTHING),
        ("admin", (), {}, (ALTER, CLUSTER, CLUSTER_NAME), 0, ALLOW),
        ("admin", (), {"host": "203.0.113.7"}, (ALTER, CLUSTER, CLUSTER_NAME), 0, DENY),
        ("admin", (), {"tls": False}, (ALTER, CLUSTER, CLUSTER_NAME), 0, DENY),
        ("admin", (), {"scope": ("role:admin",)}, (ALTER, CLUSTER, CLUSTER_NAME), 0, DENY),
        ("producer", ("contractors",), {}, (WRITE, TOPIC, "orders"), MONDAY_NOON, ALLOW),
        ("producer", ("contractors",), {}, (WRITE, TOPIC, "orders"), SATURDAY_NOON, DENY),
        ("producer", (), {}, (WRITE, TOPIC, "payments.in"), 0, DENY),
        ("none", ("payments",), {}, (WRITE, TOPIC, "payments.in"), 0, ALLOW),
    ],
)
def test_shipped_policy_templates_decide_as_documented(
    role: str,
    groups: tuple[str, ...],
    facts: dict[str, object],
    action: tuple[Operation, ResourceType, str],
    hour: int,
    verdict: Verdict,
) -> None:
    rules = read_rules(TEMPLATES)
    engine = CedarAuthorizer(lambda: rules, Roles(u=(role,)), Standing(hour).now_ms)
    assert engine.authorize(user("u", *groups, **facts), [Action(*action)])[0].verdict is verdict
