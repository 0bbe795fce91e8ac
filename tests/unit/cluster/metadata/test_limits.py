"""The limits of what the metadata holds: filled as clients fill them, and refused just past each.

The refusal is quick, and so is the way there: work for each thing that grew with their number took minutes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from types import ModuleType
from typing import Any
from uuid import UUID

import pytest

from rivven.cluster.metadata import acls, quotas, revocations, roles, tokens, topics, users
from rivven.cluster.metadata import commands as c
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import BrokerValues
from rivven.config.broker_settings import broker_defaults
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol.scram import ScramMechanism, verifier_from_salted_password
from rivven.types import AclBinding, Operation, PatternType, Permission, Principal, ResourceType
from tests.unit.cluster.metadata.token_world import NOW, issue

REFUSAL_SECONDS_MAX = 0.2
"""Of processor time; most take some microseconds."""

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
IDS = ["rules", "users", "quotas", "revocations", "roles", "members", "tokens", "tokens-of-one", "partitions"]


@pytest.mark.parametrize(("module", "limit", "command", "code"), FILLED, ids=IDS)
@pytest.mark.parametrize("lowered", [True, pytest.param(False, marks=pytest.mark.nightly)])
def test_each_metadata_limit_refuses_one_item_beyond_its_maximum(
    module, limit, command, code, lowered, monkeypatch
) -> None:
    most = getattr(module, limit)
    if lowered:
        monkeypatch.setattr(module, limit, most := min(most, 300))
    machine = MetadataMachine(BrokerValues(1, broker_defaults()))

    def send(number: int) -> Any:
        outcome = machine.decide(command(number), 1, NOW)
        for event in outcome.events:
            machine.apply(event)
        reply = outcome.replies[0][1]
        for item in reply if isinstance(reply, list) else ():
            if isinstance(item, RivvenError):
                raise item
        return reply

    for number in range(most):
        send(number)
    started = time.thread_time()
    with pytest.raises(RivvenError, match=f"at most {most} ") as caught:
        send(most)
    assert time.thread_time() - started < REFUSAL_SECONDS_MAX
    assert caught.value.code is code
