"""Routine requests take little of an audit trail, and a user whose share is used up can take access away."""

import random
from collections import Counter

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from rivven.audit.repeated_change_counts import WRITTEN_FIRST
from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, Permission, ResourceType
from rivven_client.failures import ClientFailed
from tests.conformance import delegation
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import make_tenant, rivven_as
from tests.shipped.trail import events, log_of, rivven_audit

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

ROUNDS = 30


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("routine")) as running:
        yield running


def test_purges_and_repeats_are_counted_in_both_trails_and_survive_a_stop(broker):
    tenant = make_tenant(broker, "shop")
    purger, api, whole = AdminClient(tenant.connection().librdkafka()), tenant.api(), tenant.api(None)
    with Client(tenant.connection()) as client, tenant.admin() as admin:
        client.produced(client.create_topic("steps"), *[b"x"] * ROUNDS)
        for offset in range(1, ROUNDS + 1):
            for purged in purger.delete_records([TopicPartition("steps", 0, offset)]).values():
                assert purged.result().low_watermark == offset
            assert client.try_create_topic("steps").error_code == ErrorCode.TOPIC_ALREADY_EXISTS
            client.allow("alice", Operation.READ, ResourceType.TOPIC, "steps")
            admin.set_quota({"user": "alice"}, producer_byte_rate=1 << 30)
            api.post("/registry/subjects/steps-value/versions", {"schema": '"string"'})
            whole.post("/v1/tenants/shop/token/exchange", {})
    broker.restart()
    rivven_audit("verify", log_of(broker).parent)
    whole = tenant.api(None)
    assert whole.get("/v1/audit/verification")["findings"] == []
    for trail in events(broker), whole.get("/v1/audit/events", {"limit": 1000})["items"]:
        counts = [event for event in trail if "addresses" in event.get("details", {})]
        for kind in (
            "records_delete",
            "topic_create",
            "acl_change",
            "quota_change",
            "schema_change",
            "token_change",
        ):
            written = Counter(event["result"] for event in trail if event["event_type"] == kind)["intent"]
            counted = sum(event["details"]["count"] for event in counts if event["event_type"] == kind)
            assert written + counted == ROUNDS + (kind == "topic_create"), kind
            assert counted > written, kind
        *_, purge = (event for event in counts if event["event_type"] == "records_delete")
        assert (purge["principal"], purge["resource"]) == ("user:alice", "topic:steps")
        assert purge["details"]["log_starts"] == [f"0:{ROUNDS}"]


def test_renewals_are_counted_for_each_token(broker):
    with Client(broker.connection()) as client:
        often, once = delegation.made(client), delegation.made(client)
        for token in [*[often] * ROUNDS, once]:
            request = m.RenewDelegationTokenRequest(hmac=token.hmac, renew_period_ms=3_600_000)
            assert client.call(ApiKey.RENEW_DELEGATION_TOKEN, 2, request).error_code == 0
    broker.restart()
    renewals = [each for each in events(broker) if (each["action"], each["result"]) == ("renew", "success")]

    def counts(token):
        return [each["details"].get("count", 1) for each in renewals if token.token_id in each["resource"]]

    assert counts(often) == [*[1] * WRITTEN_FIRST, ROUNDS - WRITTEN_FIRST]
    assert counts(once) == [1]


def test_used_up_share_is_reported_and_refuses_no_revocation(broker):
    tenant = make_tenant(broker, "acme", audit_bytes=32 << 20)
    api = tenant.api(None)
    api.post("/v1/users", {"name": "eve", "password": "Pass-word 42!"})
    with Client(tenant.connection()) as client:
        client.allow("eve", Operation.READ, ResourceType.TOPIC, "pay")
        for _ in range(200):
            request = m.DeleteTopicsRequest(topic_names=[random.randbytes(100).hex() for _ in range(100)])
            if (
                client.call(ApiKey.DELETE_TOPICS, 5, request).responses[0].error_code
                == ErrorCode.POLICY_VIOLATION
            ):
                break
        assert broker.metric("rivven_audit_share_used_ratio") >= 1
        with pytest.raises(ClientFailed, match="the change was not made"):
            api.post("/v1/users", {"name": "bob", "password": "Pass-word 42!"})
        client.revoke_all("eve")
        client.allow("eve", Operation.READ, ResourceType.TOPIC, "pay", permission=Permission.DENY)
    api.put("/v1/users/eve/password", {"password": "Pass-word 43!"})
    api.patch("/v1/users/eve", {"enabled": False})
    api.delete("/v1/users/eve")
    asked = {"type": "user_change", "action": "delete", "resource": "user:eve", "result": "success"}
    broker.until(lambda: api.get("/v1/audit/events", asked)["items"])
    for account in None, tenant.account(None):
        assert "user:alice of tenant acme" in rivven_as(broker, account, "doctor", "-o", "json").stdout
    assert make_tenant(broker, "other").api(None).get("/v1/audit/shares")["items"] == []


def test_search_of_the_last_minutes_says_that_counts_are_still_open(broker):
    search = "audit", "search", "--remote", "--since", "10m"
    assert "audit report" in rivven_as(broker, None, *search, check=True).stderr
    assert "audit report" not in rivven_as(broker, None, *search, "--result", "denied", check=True).stderr
