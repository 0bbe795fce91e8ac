"""The snapshot and the watch of the metadata, and what a single node says about clusters."""

from __future__ import annotations

import pytest

from rivven.types import CLUSTER_NAME, Operation, Permission, ResourceType
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker


def watch_from_now(web):
    return f"/v1/metadata/changes?since={web.get('/v1/metadata').json['metadata']['index']}"


def test_metadata_watch_delivers_changes_in_order_and_without_secrets(broker, admin):
    web = web_of(broker)
    watch = watch_from_now(web)
    assert web.get(f"{watch}&wait=0").json["items"] == []
    topic, user = admin.create_topic(retention_ms="5000"), admin.create_user().user
    assert web.post("/v1/tokens", {"name": user, "ttl_ms": 60_000}).status == 201
    admin.allow(user, Operation.READ, ResourceType.TOPIC, topic)
    created, *passwords, rule = items = web.get(watch).json["items"]
    assert (created["name"], created["configs"]) == (topic, {"retention.ms": "5000"})
    assert [set(item) for item in passwords] == [{"kind", "user", "mechanism"}] * 2
    assert (rule["kind"], rule["operation"], rule["principal"]) == ("acl", "READ", f"User:{user}")
    snapshot = web.get("/v1/metadata").json["items"]
    assert [item for item in snapshot if user in str(item) or topic in str(item)] == items


def test_metadata_snapshot_is_refused_if_one_topic_is_hidden_from_the_caller(broker, admin, user):
    caller, _ = web_of(broker).as_user(user), admin.create_topic()
    for kind, name in ((ResourceType.CLUSTER, CLUSTER_NAME), (ResourceType.TOPIC, "*")):
        for operation in (Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS):
            assert caller.get("/v1/metadata").status == 403
            admin.allow(user.user, operation, kind, name)
    watch, hidden = watch_from_now(caller), admin.create_topic()
    assert caller.get(watch).status == 200
    admin.allow(user.user, Operation.DESCRIBE, ResourceType.TOPIC, hidden, permission=Permission.DENY)
    assert {caller.get(path).status for path in (watch, "/v1/metadata", "/v1/cluster/rebalance")} == {403}


@pytest.mark.medium
def test_metadata_watch_cannot_resume_across_the_restart_of_a_single_node(own_directory):
    with ShippedBroker(own_directory / "broker") as broker:
        watch = watch_from_now(web_of(broker))
        broker.restart()
        assert web_of(broker).get(watch).status == 410


def test_single_node_reports_itself_unclustered_and_refuses_cluster_operations(broker, admin):
    web, replicas = web_of(broker), f"topics/{admin.create_topic()}/replicas"
    found = web.get("/v1/cluster").json
    assert (found["clustered"], found["whole"], len(found["nodes"])) == (False, True, 1)
    assert web.get("/v1/cluster/rebalance").json == {"items": []}
    assert web.post(f"/v1/cluster/{replicas}", {"replicas": 1}).json == {"items": []}
    for path, body in (
        ("nodes/1/drain", {}),
        ("upgrade", {}),
        ("elections", {}),
        (replicas, {"replicas": 3}),
    ):
        answer = web.post(f"/v1/cluster/{path}", body)
        assert (answer.status, "single node" in answer.json["detail"]) == (422, True)
