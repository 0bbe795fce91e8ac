"""The policies of tenants, read as permissions in a realm."""

import pytest

from rivven.core.permission_actions import (
    Permit,
    WordError,
    grants_of,
    operation_of,
    parse_policy,
    permits_within,
    policies_of,
)
from rivven.rights.operations import ALLOWED_BITS, DENIED_BITS
from rivven.types import KAFKA_OPERATIONS, Operation, ResourceType

MEANINGS = [
    ("tenant.manage", "tenant:acme", "acme", "*", "*"),
    ("ns.manage", "namespace:acme/prod", "acme/prod", "*", "*"),
    ("ns.manage", "namespace:acme/*", "acme", "namespace:*", "*"),
    ("stream.publish", "stream:acme/prod/orders*", "acme/prod", "topic:orders*", "produce"),
    ("stream.subscribe", "stream:acme/prod/*", "acme/prod", "topic:*", "consume"),
    ("stream.manage", "stream:acme/prod/orders", "acme/prod", "topic:orders", "manage"),
    ("cache.read", "cache:acme/prod/x", "acme/prod", "topic:cache.x", "consume"),
    ("cache.write", "cache:acme/prod/*", "acme/prod", "topic:cache.*", "produce"),
    ("cache.manage", "cache:acme/prod/x", "acme/prod", "topic:cache.x", "manage"),
    ("stream.subscribe", "group:acme/prod/a/b", "acme/prod", "group:a/b", "consume"),
    ("stream.publish", "transactional-id:acme/prod/t*", "acme/prod", "transactional-id:t*", "produce"),
    ("rbac.view", "tenant:acme", "acme", "*", "rbac.view"),
    ("rbac.policy.manage", "namespace:acme/prod", "acme/prod", "*", "rbac.policy.manage"),
    ("rbac.assignment.manage", "stream:acme/prod/o", "acme/prod", "topic:o", "rbac.assignment.manage"),
]


@pytest.mark.parametrize(("action", "text", "realm", "resource", "word"), MEANINGS)
def test_tenant_policy_becomes_a_permission_and_is_listed_as_it_was_written(
    action, text, realm, resource, word
):
    permit = Permit(resource, (word,))
    assert parse_policy(action, text) == (realm, permit)
    assert grants_of(permit)
    assert policies_of(realm, permit) == [(action, text)]


@pytest.mark.parametrize(
    ("action", "text", "why"),
    [
        ("tenant.manage", "tenant:*", "too wide"),
        ("tenant.manage", "tenant:ac*", "too wide"),
        ("ns.manage", "namespace:*/*", "too wide"),
        ("ns.manage", "namespace:acme/p*", "too wide"),
        ("stream.publish", "stream:*/*", "too wide"),
        ("stream.publish", "stream:acme/*/orders", "too wide"),
        ("stream.publish", "*", "kind of object"),
        ("stream.publish", "stream:acme/prod", "TENANT/NAMESPACE/NAME"),
        ("stream.publish", "stream:acme/prod/a*b", "final \\*"),
        ("stream.subscribe", "group:acme/prod/a*b", "only stand at the end"),
        ("ns.manage", "namespace:acme", "TENANT/NAMESPACE"),
        ("tenant.manage", "tenant:acme/prod", "does not name"),
        ("tenant.manage", "namespace:acme/prod", "does not fit"),
        ("ns.manage", "stream:acme/prod/*", "does not fit"),
        ("stream.publish", "tenant:acme", "does not fit"),
        ("cache.read", "stream:acme/prod/x", "does not fit"),
        ("*", "stream:acme/prod/x", "No such action"),
    ],
)
def test_too_wide_or_mismatched_tenant_policies_are_refused(action, text, why):
    with pytest.raises(WordError, match=why):
        parse_policy(action, text)


def test_tenant_policy_on_a_namespace_grants_an_action_only_on_resource_types_it_applies_to():
    def within(action, text):
        return [(realm, permit.resource) for realm, permit in permits_within(action, text)]

    assert within("cache.read", "namespace:t/p") == [("t/p", "topic:cache.*")]
    assert within("stream.subscribe", "tenant:t") == [("t", "topic:*"), ("t", "group:*")]
    assert within("ns.manage", "tenant:t") == [("t", "namespace:*")]
    assert within("stream.publish", "stream:t/p/orders/*") == [("t/p", "topic:orders")]
    assert within("tenant.manage", "namespace:t/*") == within("cache.read", "stream:t/p/x") == []


def test_acl_operation_all_does_not_grant_rbac_unmask_or_erase_operations():
    added = [each for each in Operation if each > Operation.ALL and each not in KAFKA_OPERATIONS]
    assert {each.name for each in added} == {
        "RBAC_VIEW",
        "RBAC_POLICY_MANAGE",
        "RBAC_ASSIGNMENT_MANAGE",
        "UNMASK",
        "ERASE",
    }
    for each in added:
        assert not ALLOWED_BITS[Operation.ALL] >> each & 1
        assert DENIED_BITS[Operation.ALL] >> each & 1 == (each is Operation.ERASE)
        assert operation_of(each.name) is None


def test_tenant_policy_on_all_namespaces_grants_no_rights_on_users_or_tokens():
    kinds = {grant.pattern.resource_type for grant in grants_of(Permit("namespace:*", ("*",)))}
    assert ResourceType.CLUSTER in kinds
    assert not kinds & {ResourceType.USER, ResourceType.DELEGATION_TOKEN}
