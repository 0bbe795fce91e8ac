"""Just past the limits of docs/reference/limits.md the broker refuses as the page says, and serves on.

Limits that take many requests to reach are tested beside the code that holds them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, PatternType, Permission, ResourceType
from tests.conformance.client import Client, fresh
from tests.conformance.web import web_of
from tests.conformance.wire import Closed
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.connection import Connection
from tools.pages.limits import LIMITS, value_of

ROWS = {limit.what: limit for limits in LIMITS.values() for limit in limits}


def credential(client: Client, **changes: Any) -> int:
    values = {
        "name": fresh("u"),
        "mechanism": 1,
        "iterations": 4096,
        "salt": b"x",
        "salted_password": b"x" * 32,
    }
    upsertion = m.AlterUserScramCredentialsRequest.ScramCredentialUpsertion(**(values | changes))
    request = m.AlterUserScramCredentialsRequest(deletions=[], upsertions=[upsertion])
    return int(client.call(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, request).results[0].error_code)


def rule(client: Client, name: str) -> int:
    creation = m.CreateAclsRequest.AclCreation(
        resource_type=ResourceType.GROUP,
        resource_name=name,
        resource_pattern_type=PatternType.LITERAL,
        principal="User:a",
        host="*",
        operation=Operation.READ,
        permission_type=Permission.ALLOW,
    )
    return int(
        client.call(ApiKey.CREATE_ACLS, 3, m.CreateAclsRequest(creations=[creation])).results[0].error_code
    )


def join(client: Client, group: str = "g", protocols: int = 1, size: int = 1) -> int:
    offered = [
        m.JoinGroupRequest.JoinGroupRequestProtocol(name=f"p{number}", metadata=bytes(size))
        for number in range(protocols)
    ]
    request = m.JoinGroupRequest(
        group_id=group, session_timeout_ms=10_000, member_id="", protocol_type="consumer", protocols=offered
    )
    return int(client.call(ApiKey.JOIN_GROUP, 7, request).error_code)


def leave(client: Client, count: int) -> int:
    members = [m.LeaveGroupRequest.MemberIdentity(member_id=f"m{number}") for number in range(count)]
    return int(
        client.call(ApiKey.LEAVE_GROUP, 4, m.LeaveGroupRequest(group_id="g", members=members)).error_code
    )


def offset(client: Client, size: int) -> int:
    return client.commit(fresh("g"), client.create_topic(), 0, "x" * size)


def quota(client: Client, name: str) -> int:
    entry = m.AlterClientQuotasRequest.EntryData(
        entity=[m.AlterClientQuotasRequest.EntityData(entity_type="user", entity_name=name)],
        ops=[m.AlterClientQuotasRequest.OpData(key="producer_byte_rate", value=1.0)],
    )
    request = m.AlterClientQuotasRequest(entries=[entry])
    return int(client.call(ApiKey.ALTER_CLIENT_QUOTAS, 1, request).entries[0].error_code)


KAFKA: dict[str, Callable[[Client, int], int]] = {
    "partitions of a topic": lambda client, most: client.try_create_topic(fresh(), most).error_code,
    "name of a topic": lambda client, most: client.try_create_topic("t" * most).error_code,
    "metadata string of a committed offset": offset,
    "name of a group": lambda client, most: join(client, "g" * most),
    "assignors of a member": lambda client, most: join(client, protocols=most),
    "members named in one request": leave,
    "metadata of a member, over all assignors": lambda client, most: join(client, size=most),
    "name of a user": lambda client, most: credential(client, name="u" * most),
    "salt of a credential": lambda client, most: credential(client, salt=bytes(most)),
    "hash rounds of a credential": lambda client, most: credential(client, iterations=most),
    "resource or principal of an ACL": lambda client, most: rule(client, "g" * most),
    "name of an entity with quotas": lambda client, most: quota(client, "u" * most),
}


@pytest.mark.parametrize("what", KAFKA)
def test_kafka_request_past_a_limit_gets_the_documented_error(admin: Client, what: str) -> None:
    limit = ROWS[what]
    code = re.search(r"\((\d+)\)", limit.refusal)
    assert code is not None
    assert KAFKA[what](admin, value_of(limit) + 1) == int(code[1])


@pytest.mark.medium
def test_request_with_too_many_elements_closes_only_its_connection(plain: Connection, admin: Client) -> None:
    most = value_of(ROWS["array elements in one request"])
    with Client(plain) as client, pytest.raises(Closed):
        leave(client, most + 1)
    admin.create_topic()


def permission(actions: int = 1) -> dict[str, Any]:
    return {"resource": "topic:t", "actions": ["describe"] * actions}


HTTP: dict[str, Callable[[int], tuple[str, dict[str, Any]]]] = {
    "name of a user made over the Admin API": lambda most: ("users", {"name": "u" * most}),
    "a password": lambda most: ("users", {"name": "u", "password": "Aa1!" + "x" * (most - 4)}),
    "groups of a user": lambda most: ("users", {"name": "u", "groups": [f"g{item}" for item in range(most)]}),
    "name of a user's group": lambda most: ("users", {"name": "u", "groups": ["g" * most]}),
    "permissions of a role": lambda most: ("roles", {"name": "r", "permissions": [permission()] * most}),
    "description of a role": lambda most: (
        "roles",
        {"name": "r", "permissions": [permission()], "description": "d" * most},
    ),
    "members in one grant or revocation of a role": lambda most: (
        "roles/reader/members",
        {"members": [f"user:u{item}" for item in range(most)]},
    ),
    "the value or reason of a revocation": lambda most: (
        "revocations",
        {"kind": "jwt-id", "value": "j" * most},
    ),
    "life of a token": lambda most: ("tokens", {"name": "t", "ttl_ms": most}),
    "label of a token": lambda most: ("tokens", {"name": "t" * most}),
    "entries of a token's scope": lambda most: (
        "tokens",
        {"name": "t", "scope": [f"topic:t{item}:describe" for item in range(most)]},
    ),
    "one entry of a token's scope": lambda most: (
        "tokens",
        {"name": "t", "scope": [f"topic:{'t' * (most - 15)}:describe"]},
    ),
    "address ranges of a token": lambda most: (
        "tokens",
        {"name": "t", "allowed_cidrs": [f"10.0.0.{item}/32" for item in range(most)]},
    ),
    "life of the old secret after a rotation": lambda most: ("tokens/t/rotate", {"overlap_ms": most}),
    "name of a key": lambda most: ("keys/rotate", {"key": "k" * most}),
    "body of a request": lambda most: ("users", {"name": "u" * most}),
}


@pytest.mark.parametrize("what", HTTP)
def test_admin_request_past_a_limit_gets_the_documented_status(broker: ShippedBroker, what: str) -> None:
    limit = ROWS[what]
    route, body = HTTP[what](value_of(limit) + 1)
    answer = web_of(broker).post(f"/v1/{route}", body)
    assert str(answer.status) in re.findall(r"\b4\d\d\b", limit.refusal), answer.text
    assert answer.json["detail"]


def test_admin_api_refuses_a_page_size_above_the_limit(broker: ShippedBroker) -> None:
    for what, route in (("items of one page", "users"), ("events of one audit search", "audit/events")):
        assert web_of(broker).get(f"/v1/{route}?limit={value_of(ROWS[what]) + 1}").status == 422


def listener(number: int, **more: Any) -> dict[str, Any]:
    return {
        "name": f"l{number}",
        "bind": f"127.0.0.1:{20_000 + number}",
        "protocol": "sasl_plaintext",
        **more,
    }


PAIR = {"cert_path": "/server.crt", "key_path": "/server.key"}


def issuers(count: int = 1, **more: Any) -> dict[str, Any]:
    named = [{"issuer": f"https://{item}.example", "audiences": ["a"], **more} for item in range(count)]
    return {"auth": {"oidc": {"issuers": named}}}


def nested(levels: int) -> dict[str, Any]:
    """That many levels, with the file's own."""
    return {"data_dir": nested(levels - 1)} if levels > 1 else {}


FILES: dict[str, Callable[[int], dict[str, Any]]] = {
    "listeners": lambda most: {"listeners": [listener(item) for item in range(most)]},
    "mechanisms of a listener": lambda most: {"listeners": [listener(1, sasl=["PLAIN"] * most)]},
    "networks of a listener": lambda most: {"listeners": [listener(1, allowed_cidrs=["10.0.0.0/8"] * most)]},
    "certificates of a listener": lambda most: {
        "server": {"tls": {**PAIR, "certificates": [dict(PAIR) for _ in range(most - 1)]}}
    },
    "host names with certificates of their own": lambda most: {
        "server": {"tls": {**PAIR, "sni": {f"h{item}": dict(PAIR) for item in range(most)}}}
    },
    "host names of the Admin API": lambda most: {"admin": {"names": [f"h{item}" for item in range(most)]}},
    "audit outputs": lambda most: {"audit": {"output": [{"type": "file"} for _ in range(most)]}},
    "identity providers": issuers,
    "audiences of an identity provider": lambda most: issuers(audiences=[f"a{item}" for item in range(most)]),
    "group-to-role mappings of an identity provider": lambda most: issuers(
        group_roles={f"g{item}": "reader" for item in range(most)}
    ),
    "each URL or name of an identity provider": lambda most: issuers(audiences=["a" * most]),
    "rules for names in certificates": lambda most: {"auth": {"mtls_mapping": {"rules": ["DEFAULT"] * most}}},
    "refused certificates": lambda most: {"auth": {"mtls": {"denied": ["serial:1"] * most}}},
    "one certificate mapping rule or deny-list entry": lambda most: {
        "auth": {"mtls": {"denied": ["s" * most]}}
    },
    "super users of the shadow authorization": lambda most: {
        "authorization": {"shadow": {"super_users": [f"User:u{item}" for item in range(most)]}}
    },
    "variants of fake SCRAM challenges for unknown users": lambda most: {
        "auth": {"scram": {"decoy_shapes": [{"iterations": 4096 + item} for item in range(most)]}}
    },
    "pattern for names of topics": lambda most: {"validation": {"topic_name": {"pattern": "t" * most}}},
    "each key id or URL of a key provider": lambda most: {
        "storage": {"encryption": {"kms": {"key_id": "k" * most}}}
    },
    "settings of a key provider plugin": lambda most: {
        "storage": {"encryption": {"options": {f"o{item}": "x" for item in range(most)}}}
    },
    "nesting depth of a configuration file": nested,
    "configuration file": lambda most: {"data_dir": "d" * most},
}


def checked(path: Path, content: dict[str, Any]) -> str:
    """What `rivven config check` has against it."""
    path.write_text(yaml.safe_dump(content))
    done = execute([RIVVEN, "config", "check", path])
    assert done.returncode == 3, done.stderr
    return done.stderr


@pytest.mark.parametrize("what", FILES)
@pytest.mark.nightly_variants
def test_configuration_past_a_limit_is_refused_with_the_name_of_its_key(tmp_path: Path, what: str) -> None:
    limit, path = ROWS[what], tmp_path / "rivven.yaml"
    problem = checked(path, FILES[what](value_of(limit) + 1))
    assert str(path) in problem and limit.setting.partition("[")[0].split(".")[-1] in problem
    assert re.search("at most|larger than|deeper than", problem), problem


def users_file(**user: Any) -> tuple[str, str, dict[str, Any]]:
    return "auth", "users_file", {"users": {"ann": user}}


def roles_file(**content: Any) -> tuple[str, str, dict[str, Any]]:
    return "authorization", "rbac", content


FOLLOWED: dict[str, Callable[[int], tuple[str, str, dict[str, Any]]]] = {
    "users file": lambda most: users_file(groups=["g" * most]),
    "password hashes of one user in the users file": lambda most: users_file(
        password_hash=["$argon2id$"] * most
    ),
    "roles or groups of one user in the users file": lambda most: users_file(
        groups=[f"g{item}" for item in range(most)]
    ),
    "roles file": lambda most: roles_file(roles={"r": {"description": "d" * most}}),
    "roles in the roles file": lambda most: roles_file(roles={f"r{item}": {} for item in range(most)}),
    "permissions of one role in the roles file": lambda most: roles_file(
        roles={"r": {"permissions": [permission() for _ in range(most)]}}
    ),
    "members of all roles in the roles file": lambda most: roles_file(
        bindings={"admin": {"users": [f"u{item}" for item in range(most)]}}
    ),
    "description of one role in the roles file": lambda most: roles_file(
        roles={"r": {"description": "d" * most}}
    ),
}


@pytest.mark.parametrize("what", FOLLOWED)
@pytest.mark.nightly_variants
@pytest.mark.slow
def test_file_over_a_size_limit_is_reported_with_the_setting_that_names_it(tmp_path: Path, what: str) -> None:
    most = value_of(ROWS[what])
    section, key, content = FOLLOWED[what](most + 1)
    path = tmp_path / "followed.yaml"
    path.touch(mode=0o600)
    path.write_text(json.dumps(content))  # JSON is YAML, and megabytes of it are written far faster.
    setting = {key: str(path) if key == "users_file" else {"file": str(path)}}
    problem = checked(tmp_path / "rivven.yaml", {"listeners": [listener(1)], section: setting})
    assert f"{section}.{key}" in problem and path.name in problem and str(most) in problem
