"""A running broker's refusals reach the client with their codes."""

from collections.abc import Callable
from typing import Any

import pytest

from rivven_client import ClientFailed
from rivven_client.admin import rest
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import api_of

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("codes")).unharmed() as broker:
        yield broker


def failure_of(call: Callable[..., Any], *arguments: Any, **named: Any) -> ClientFailed:
    with pytest.raises(ClientFailed) as raised:
        call(*arguments, **named)
    return raised.value


def test_admin_api_sends_codes_for_unknown_routes_methods_and_fields(broker):
    api = api_of(broker)
    assert web_of(broker).get("/v1/nothing").json["code"] == "NO_SUCH_ROUTE"
    assert failure_of(api.get, "/v1/nothing").code == "NO_SUCH_ROUTE"
    assert "too old for this dry run" in failure_of(api.dry_run().post, "/v1/nothing", {}).reason
    assert failure_of(api.delete, "/v1/whoami").code == "METHOD_NOT_ALLOWED"
    assert failure_of(rest.remote_status, api).code == "NO_BUCKET"

    unknown = failure_of(rest.audit_events, api, query={"colour": "red"})
    assert unknown.code == "INVALID_FIELDS"
    assert unknown.fields == {"query.colour": "UNKNOWN_FIELD"}


def test_denial_error_names_the_missing_right_in_its_facts(broker):
    with Client(broker.connection()) as admin:
        user = admin.create_user()
    problem = web_of(broker).as_user(user).get("/v1/users").json
    assert problem["code"] == "RIGHT_MISSING"
    assert problem["detail"].endswith("{operation} on {resource}".format(**problem["facts"]))
