"""Every API that is offered has a row that states its rule, and nothing else is offered."""

import sys
from typing import Any

import pytest

from rivven.api import handler_catalogue
from rivven.api.handler_catalogue import build_table
from rivven.api.permissions import Each, Filter, Open, Reach, Require, Self_, Split
from rivven.protocol.api import APIS, TELEMETRY_APIS, ApiKey
from rivven.protocol.messages import REQUESTS, RESPONSES
from tests.architecture.source import REQUEST_PATH, select
from tests.unit.api.calling import Handlers


@pytest.fixture
def table() -> Any:
    return build_table(Handlers())  # type: ignore[arg-type]


def test_api_table_and_version_ranges_list_the_same_apis(table: Any) -> None:
    assert set(table.rows) == set(APIS)


def test_only_apis_needed_for_login_are_open_before_authentication(table: Any) -> None:
    opened = {key for key, row in table.rows.items() if any(isinstance(rule, Open) for rule in row.rules)}
    assert opened == {ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE}
    for row in table.rows.values():
        kinds = Self_ if row.key in TELEMETRY_APIS else Open | Filter | Each | Require | Split
        assert all(isinstance(rule, kinds) for rule in row.rules)


def test_exactly_the_expected_kafka_apis_are_scoped_to_namespace_tenant_or_operator(table):
    keys = {reach: {key for key, row in table.rows.items() if row.reach is reach} for reach in Reach}
    assert keys[Reach.NAMESPACE] == {29, 30, 31, 48, 49}
    assert keys[Reach.TENANT] == {38, 39, 40, 41, 50, 51}
    assert keys[Reach.OPERATOR] == {27, 34, 43, 45, 55, 57, 64}


def test_api_table_declares_every_permission_rule_that_a_handler_can_apply(table):
    stated = {id(rule) for row in table.rows.values() for rule in row.rules}
    for name in select(*REQUEST_PATH).keys() & sys.modules.keys():
        members = vars(sys.modules[name])
        assert not [key for key, value in members.items() if type(value) is Each and id(value) not in stated]


def test_every_api_can_build_an_error_response(table: Any) -> None:
    """With an empty request of any version, so that the answer can be written."""
    from rivven.protocol.codec import write_response

    for key, row in table.rows.items():
        for version in (APIS[key].decodable_from, APIS[key].max):
            answer = row.failure(REQUESTS[key](), version, -1)
            assert isinstance(answer, RESPONSES[key])
            write_response(key, version, answer)


def test_advertised_api_without_a_registered_handler_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handler_catalogue, "_cluster_rows", lambda handlers: [])
    with pytest.raises(ValueError, match="DESCRIBE_CLUSTER"):
        build_table(Handlers())  # type: ignore[arg-type]
