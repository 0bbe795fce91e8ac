"""One broker for all tests of this folder, with `/rest` on the Admin API's port and a port of `rest.bind`."""

import pytest

from tests.features.rest.door import PAGE, Door
from tests.shipped.broker import NO_RETENTION_CHECK, ShippedBroker

QUICK_LOGINS = {"auth": {"scram": {"iterations": 4096}}}


@pytest.fixture(scope="session")
def door(tmp_path_factory):
    extra = QUICK_LOGINS | {"rest": {"bind": "127.0.0.1:0", "allowed_origins": [PAGE]}}
    extra["tenants"] = {"issuer_networks": ["127.0.0.1/32"]}
    broker = ShippedBroker(tmp_path_factory.mktemp("rest"), settings=NO_RETENTION_CHECK, extra=extra)
    with broker.unharmed():
        yield Door(broker)


@pytest.fixture
def web(door):
    """An HTTP client under `/rest`, with the administrator's token."""
    with door.client() as client:
        yield client
