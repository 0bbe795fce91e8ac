"""Over HTTPS, Confluent's Java client opens a connection for each request, and leaves it idle."""

from base64 import b64encode
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from urllib.parse import urlsplit

import pytest

from rivven.http.admin.server import CONNECTIONS_PER_PEER_MAX
from tests.shipped.broker import ShippedBroker
from tests.shipped.pki import https_context
from tests.shipped.tenants import make_tenant

pytestmark = pytest.mark.slow


def test_tenant_that_shares_its_address_is_not_refused_for_idle_connections(tmp_path):
    with ShippedBroker(tmp_path).unharmed() as broker, ExitStack() as idle:
        context, port = https_context(broker.pki.ca), urlsplit(broker.admin_url()).port

        def ask(account):
            connection = HTTPSConnection("localhost", port, context=context, timeout=60)
            login = b64encode(f"{account.user}:{account.password}".encode()).decode()
            idle.enter_context(closing(connection))
            connection.request("GET", "/registry/subjects", headers={"Authorization": f"Basic {login}"})
            with connection.getresponse() as answer:
                assert (answer.status, answer.read()) == (200, b"[]")
                return answer.getheader("Connection")

        tenants = [make_tenant(broker, name).account("prod") for name in ("acme", "zeta")]
        assert ask(broker.admin) is None
        for number in range(CONNECTIONS_PER_PEER_MAX):
            ask(tenants[number > 100])
        assert ask(broker.admin) is None, "others keep their connections until half are in use"
