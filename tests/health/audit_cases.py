"""Audit trails that grow too fast, that a user floods, or that hold a valid token."""

import random
from base64 import b64encode

from rivven.audit.trail_read_jobs import TOKENS_MAX
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cli.in_process import QUICK_LOGINS, Terminal
from tests.conformance.client import Client
from tests.health.stage import proves
from tests.health.tenancy import broker_with_tenant, found_for
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.registry import user_with
from tests.shipped.tenants import api_of, make_tenant
from tests.shipped.trail import append_unredacted, grow

MIB = 1 << 20

SMALL_VOLUME = """
from rivven.log.files import OsFiles
OsFiles.free_bytes = lambda files, path: 600 << 20
"""
TIME_FOR_ONE_PAGE = """
from rivven.http.admin.audit import audit_health_checks
audit_health_checks._SPARE_SHARE = 1
"""


@proves("AUDIT_FILLS_DISK", "AUDIT_PARTLY_SEARCHED")
def trail_without_a_bound(stage):
    unbounded = {"retention": {"max_bytes": None}, "rotation": {"compress": False}}
    broker = PlainLoginBroker(stage.directory, extra=QUICK_LOGINS | {"audit": unbounded})
    with broker:
        assert broker.stop() == 0
        # So many strings that may be secrets end a page of the search, as 32 MiB of lines would.
        append_unredacted(broker, [b64encode(random.randbytes(32)).decode() for _ in range(TOKENS_MAX)])
        grow(broker, 8, MIB)
        broker.patch(SMALL_VOLUME + TIME_FOR_ONE_PAGE).start()
        filling, _ = stage.see(broker)
        assert "would fill its volume in" in filling.text
        assert not found_for(broker, None, "AUDIT_EXPOSES_NO_TOKEN"), "only a whole search can say so"
        broker.change(audit={"retention": {"max_bytes": 64 * MIB}})
        broker.patch(SMALL_VOLUME).restart()
        stage.see_gone(broker)


@proves("AUDIT_EXPOSES_TOKEN", "AUDIT_EXPOSES_NO_TOKEN")
def token_in_an_old_line(stage):
    broker, tenant = stage.shared(broker_with_tenant)
    made = api_of(broker).post("/v1/tokens", {"name": "leaked"})
    observer = user_with(broker, {"cluster": ["describe"]})
    assert broker.stop() == 0
    append_unredacted(broker, [made["token"]])
    broker.start()
    [finding] = stage.see(broker, "AUDIT_EXPOSES_TOKEN")
    assert finding.text == f"API token {made['info']['id']}"
    for reader in observer, tenant.account():
        assert not found_for(broker, reader, "AUDIT_EXPOSES_TOKEN")
    assert found_for(broker, tenant.account(), "AUDIT_EXPOSES_NO_TOKEN"), "it gets its own trail searched"
    Terminal(broker)(f"auth token revoke {made['info']['id']} --yes")
    stage.see_gone(broker, "AUDIT_EXPOSES_TOKEN")
    stage.see(broker, "AUDIT_EXPOSES_NO_TOKEN")


@proves("AUDIT_SHARE_LOW")
def flood_of_changes(stage):
    broker, bystander = stage.shared(broker_with_tenant)
    tenant = make_tenant(broker, "flooded", audit_bytes=32 * MIB)
    api = api_of(broker)
    with Client(tenant.connection()) as client:

        def is_low_after_more_changes():
            names = [random.randbytes(100).hex() for _ in range(100)]
            client.call(ApiKey.DELETE_TOPICS, 5, m.DeleteTopicsRequest(topic_names=names))
            return api.get("/v1/audit/shares")["items"]

        broker.until(is_low_after_more_changes)
    [finding] = stage.see(broker)
    assert "user:alice of tenant flooded" in finding.text
    assert found_for(broker, tenant.account(), "AUDIT_SHARE_LOW")
    for reader in bystander.account(), user_with(broker, {"cluster": ["describe"]}):
        assert not found_for(broker, reader, "AUDIT_SHARE_LOW")
    Terminal(broker)("tenant alter flooded --audit-bytes 1GiB")
    stage.see_gone(broker)
