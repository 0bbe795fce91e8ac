"""An explanation under a scope shows no permissions that the caller may not see."""

import pytest

from tests.cli.in_process import QUICK_LOGINS
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import user_with

pytestmark = pytest.mark.slow

QUESTION = "/v1/authz/explain?action=consume&resource=topic:wages&scope="


def test_scope_with_the_role_of_others_needs_describe_on_the_cluster(tmp_path):
    with ShippedBroker(tmp_path, extra=QUICK_LOGINS).unharmed() as broker:
        finance = user_with(broker, {"topic:wages": ["consume"]}).user  # Each role has its user's name.
        clerk = user_with(broker, {"topic:orders": ["consume"]})
        auditor = user_with(broker, {"cluster": ["describe"]})

        def status(account, scope):
            return web_of(broker).as_user(account).get(QUESTION + scope).status

        for scope in (f"role:{finance}", "role:missing", f"role:{clerk.user}&scope=role:{finance}"):
            assert (status(clerk, scope), status(auditor, scope)) == (403, 200)
        assert status(clerk, f"role:{clerk.user}") == status(clerk, "topic:wages:consume") == 200
