"""Defines the Cedar names of Kafka's operations and resources, and the schema for validating policies.

Pure. Actions are Kafka's operations in camel case (``Action::"DescribeConfigs"``), resources its resource
types. The schema is made from the table of valid operations, so that an operation added there is known here.
"""

from __future__ import annotations

from collections.abc import Mapping

from rivven.rights.operations import NAMEABLE_OPERATIONS
from rivven.types import KAFKA_OPERATIONS, Operation, ResourceType

ENGINE = "cedar"

USER, GROUP, ROLE, ACTION = "User", "Group", "Role", "Action"
TENANT = "Tenant"

RESOURCES: Mapping[ResourceType, str] = {
    ResourceType.TOPIC: "Topic",
    ResourceType.GROUP: "ConsumerGroup",
    ResourceType.CLUSTER: "Cluster",
    ResourceType.TRANSACTIONAL_ID: "TransactionalId",
    ResourceType.DELEGATION_TOKEN: "Token",
    ResourceType.USER: USER,
    ResourceType.RULE: "Rule",
}
"""The Cedar entity type of each Kafka resource type. The cluster's only id is ``kafka-cluster``."""

ACTIONS: Mapping[Operation, str] = {
    operation: "".join(word.capitalize() for word in operation.name.split("_"))
    for operation in (*KAFKA_OPERATIONS, Operation.UNMASK, Operation.ERASE)
}
"""The Cedar action name of each Kafka operation."""

UNNAMED = "(unnamed)"
"""Stands for the operations on the cluster that the schema lacks: Delete, and the ``rbac.*`` rights. No
permit allows them, but a forbid of every action must not leave them open.
"""

CONTEXT: Mapping[str, str] = {
    "address": "ipaddr",
    "listener": "String",
    "mechanism": "String",
    "tls": "Bool",
    "client_id": "String",
    "hour": "Long",
    "weekday": "Long",
}
"""The attributes of a Cedar request's context, each with its Cedar type.

`hour` is 0-23 and `weekday` 1 (Monday) to 7, both UTC; `client_id` is whatever the client calls itself.
"""

OF_TIME = frozenset({"hour", "weekday"})
"""Attributes of the context that change while a session stays the same."""

IMPLYING: Mapping[Operation, tuple[Operation, ...]] = {
    Operation.DESCRIBE: (Operation.WRITE, Operation.READ, Operation.DELETE, Operation.ALTER),
    Operation.DESCRIBE_CONFIGS: (Operation.ALTER_CONFIGS,),
}
"""By operation: the operations whose permit implies it, as in Kafka. A forbid implies nothing."""

_TYPES = """\
// The types Rivven's policies are validated against. Actions are Kafka's operations, Unmask and Erase.
entity Tenant;
entity Role;
entity Group in [Role];
entity User in [Group, Role, Tenant] {
  name: String,
  scope?: Set<String>,
};
entity Topic in [Tenant] { name: String };
entity ConsumerGroup in [Tenant] { name: String };
entity TransactionalId in [Tenant] { name: String };
entity Token in [Tenant] { name: String };
entity Rule in [Tenant] { name: String };
entity Cluster;
"""


def schema_text() -> str:
    """Returns Rivven's built-in Cedar schema, in Cedar's schema syntax."""
    context = ",\n".join(f"  {name}: {kind}" for name, kind in CONTEXT.items())
    lines = [_TYPES, f"type Request = {{\n{context},\n}};\n"]
    for operation, action in ACTIONS.items():
        types = [RESOURCES[kind] for kind in RESOURCES if operation in NAMEABLE_OPERATIONS[kind]]
        if types:
            lines.append(
                f'action "{action}" appliesTo {{\n'
                f"  principal: {USER}, resource: [{', '.join(types)}], context: Request,\n}};\n"
            )
    return "\n".join(lines)


def action_of(operation: Operation, resource_type: ResourceType) -> str | None:
    """The Cedar action under which policies decide an operation, or None if they do not."""
    if is_valid(operation, resource_type):
        return ACTIONS[operation]
    return UNNAMED if resource_type is ResourceType.CLUSTER else None


def is_valid(operation: Operation, resource_type: ResourceType) -> bool:
    """Whether the Cedar schema has an action for this operation on this resource type."""
    return operation in NAMEABLE_OPERATIONS.get(resource_type, ())
