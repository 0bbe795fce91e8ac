"""With `RIVVEN_TEST_NAMESPACE=1`, the data tests of this folder run inside a namespace, and no others run."""

from __future__ import annotations

import os
from dataclasses import replace

from rivven.errors import ErrorCode
from rivven.protocol.api import ApiKey

SWITCHED_ON = os.environ.get("RIVVEN_TEST_NAMESPACE") == "1"

DATA_TESTS = (
    "test_consumer_groups.py",
    "test_delegation_tokens.py",
    "test_deny_all.py",
    "test_fetching.py",
    "test_group_changes.py",
    "test_kafkas_answers.py",
    "test_kafkas_settings.py",
    "test_producing.py",
    "test_quotas.py",
    "test_refusals.py",
    "test_repeated_requests.py",
    "test_share_groups.py",
    "test_stated_limits.py",
    "test_strange_names.py",
    "test_streams_groups.py",
    "test_transactions.py",
    "test_versions.py",
)

NO_GROUP_ID = ErrorCode.GROUP_AUTHORIZATION_FAILED if SWITCHED_ON else ErrorCode.INVALID_REQUEST
"""The error for an empty group id, which belongs to the root."""

OFFSETS_TOPIC = () if SWITCHED_ON else ("__consumer_offsets",)
"""The topic with the offsets of groups, if clients see it."""

_OPERATORS = (27, 34, 43, 45, 55, 57, 64)
OUTSIDE_APIS = frozenset(map(ApiKey, (*_OPERATORS, 50, 51) if SWITCHED_ON else ()))
"""No rule of a namespace gives a right to these: they are the operator's, or about the tenant's users."""

_INTERNAL = "a namespace has no internal topics"
_TOKENS = "rights on users and tokens come from the tenant's roles, and not from a namespace's ACLs"
_DISK_SIZE = "a tenant is not told the disk's size"

EXCLUDED = {
    **{
        f"test_each_api_version_answers_as_expected[{ApiKey(key).name}-": "the API is the operator's"
        for key in _OPERATORS
    },
    **{
        f"test_each_api_version_answers_as_expected[DESCRIBE_LOG_DIRS-{version}]": _DISK_SIZE
        for version in (4, 5)
    },
    "test_operator_can_abort_a_transaction_but_not_commit": "WriteTxnMarkers is the operator's",
    "test_each_api_works_with_exactly_its_permission[cedar-": "the root's policies do not hold in a tenant",
    "test_token_for_another_owner_needs_create_tokens": _TOKENS,
    "test_describe_delegation_token_shows_only_tokens": _TOKENS,
    "test_clients_cannot_write_to_internal_topics": _INTERNAL,
    "test_overlong_transactional_id_and_weaker": _INTERNAL,
    "test_broker_configs_describe_its_listeners": "tenants read a fixed list of the broker's settings",
    "test_address_over_its_connection_rate": "a namespace is unknown before the login",
    "test_connection_that_gets_no_turn": "a namespace is unknown before the login",
    "test_producers_above_their_address_connection_rate": "a namespace is unknown before the login",
    "test_admin_request_past_a_limit_gets_the_documented_status[name of a key]": "keys are the operator's",
}
"""The tests that cannot hold in a namespace, by the beginning of their names, and why."""


def for_the_admin_api(account):
    """Only the Kafka listeners are bound to the namespace, so elsewhere a login has to name it."""
    return replace(account, user=f"{account.user}@acme/prod") if SWITCHED_ON else account


def runs(item):
    """Whether the test uses the fixture that the switch changes."""
    return item.path.name in DATA_TESTS and "broker" in item.fixturenames + _on_demand(item)


def exclusion(item):
    return next((reason for start, reason in EXCLUDED.items() if item.name.startswith(start)), None)


def _on_demand(item):
    return ["broker"] if "either" in item.fixturenames and item.callspec.params["either"] == "plain" else []
