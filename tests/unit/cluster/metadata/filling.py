"""The limits of what the metadata holds, and the commands that fill each."""

from __future__ import annotations

from collections.abc import Callable
from types import ModuleType
from typing import Any
from uuid import UUID

from rivven.cluster.metadata import acls, quotas, revocations, roles, tokens, topics, users
from rivven.cluster.metadata import commands as c
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.config.broker_settings import broker_defaults
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol.scram import ScramMechanism, verifier_from_salted_password
from rivven.types import AclBinding, Operation, PatternType, Permission, Principal, ResourceType
from tests.unit.cluster.metadata.token_world import NOW, issue

VERIFIER = verifier_from_salted_password(ScramMechanism.SCRAM_SHA_256, bytes(32), bytes(16), 4096)


def rule(number: int) -> c.CreateAcls:
    literal = ResourceType.TOPIC, f"t{number}", PatternType.LITERAL
    return c.CreateAcls((AclBinding(*literal, "User:a", "*", Operation.READ, Permission.ALLOW),))


def quota(number: int) -> quotas.AlterQuotas:
    change = quotas.QuotaAlteration((("user", f"u{number}"),), (("producer_byte_rate", 1.0),))
    return quotas.AlterQuotas((change,))


def revocation(number: int) -> revocations.Revoke:
    kind = revocations.CERTIFICATE_FINGERPRINT
    return revocations.Revoke(revocations.Revocation(kind, f"{number:x}", forget_after_ms=NOW + 1 + number))


def token(number: int) -> tokens.IssueToken:
    owner = Principal("User", f"u{number // tokens.TOKENS_PER_OWNER_MAX}")
    return issue(f"t{number}", owner=owner)


FILLED: list[tuple[ModuleType, str, Callable[[int], Any], ErrorCode]] = [
    (acls, "ACLS_MAX", rule, ErrorCode.POLICY_VIOLATION),
    (
        users,
        "USERS_MAX",
        lambda number: c.StoreScram(f"u{number}", (VERIFIER,)),
        ErrorCode.POLICY_VIOLATION,
    ),
    (quotas, "ENTITIES_MAX", quota, ErrorCode.INVALID_REQUEST),
    (revocations, "REVOCATIONS_MAX", revocation, ErrorCode.POLICY_VIOLATION),
    (
        roles,
        "ROLES_MAX",
        lambda number: roles.PutRole(roles.DynamicRole(f"r{number}", ())),
        ErrorCode.POLICY_VIOLATION,
    ),
    (
        roles,
        "BINDINGS_MAX",
        lambda number: roles.GrantRole("reader", (f"user:u{number}",)),
        ErrorCode.POLICY_VIOLATION,
    ),
    (tokens, "TOKENS_MAX", token, ErrorCode.POLICY_VIOLATION),
    (tokens, "TOKENS_PER_OWNER_MAX", lambda number: issue(f"t{number}"), ErrorCode.POLICY_VIOLATION),
    (
        topics,
        "PARTITIONS_TOTAL_MAX",
        lambda number: c.CreateTopic(f"t{number}", UUID(int=number + 1), 1),
        ErrorCode.POLICY_VIOLATION,
    ),
]


def empty_machine() -> MetadataMachine:
    return MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))


def send(machine: MetadataMachine, command: Any) -> None:
    """Decide and apply a command. Raises its refusal, also that of one of its items."""
    outcome = machine.decide(command, 1, NOW)
    for event in outcome.events:
        machine.apply(event)
    reply = outcome.replies[0][1]
    for item in reply if isinstance(reply, list) else ():
        if isinstance(item, RivvenError):
            raise item
