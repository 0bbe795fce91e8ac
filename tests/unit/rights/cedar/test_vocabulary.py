"""The schema says what the table of operations says."""

from pathlib import Path

import pytest

from rivven.rights.cedar.policies import load_policies
from rivven.rights.cedar.validated_policies import PoliciesRefused
from rivven.rights.cedar.vocabulary import ACTIONS, CONTEXT, RESOURCES, is_valid, schema_text
from rivven.rights.operations import VALID_OPERATIONS
from rivven.types import Operation, ResourceType
from tests.unit.rights.cedar.policy_world import default_schema, write

TYPES = ("User", "Role", "Group", "Token", "Topic", "ConsumerGroup", "Cluster", "TransactionalId", "Tenant")
PAIRS = [(operation, kind) for operation in ACTIONS for kind in RESOURCES]


def test_cedar_schema_declares_every_type_and_attribute() -> None:
    text = schema_text()
    for name in TYPES:
        assert f"entity {name}" in text
    for name, kind in CONTEXT.items():
        assert f"  {name}: {kind}," in text


def test_every_resource_type_with_operations_has_a_cedar_entity_type() -> None:
    assert set(VALID_OPERATIONS) == set(RESOURCES)
    assert ACTIONS[Operation.DESCRIBE_CONFIGS] == "DescribeConfigs"


@pytest.mark.parametrize(("operation", "kind"), PAIRS, ids=lambda value: value.name)
def test_cedar_schema_allows_every_request_that_the_broker_can_make(
    tmp_path: Path, operation: Operation, kind: ResourceType
) -> None:
    scope = f'principal, action == Action::"{ACTIONS[operation]}", resource is {RESOURCES[kind]}'
    write(tmp_path, f'@id("x") permit({scope});')
    accepted = True
    try:
        load_policies(tmp_path, default_schema())
    except PoliciesRefused:
        accepted = False
    assert accepted is is_valid(operation, kind)
