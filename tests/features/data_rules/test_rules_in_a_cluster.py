"""Rules on data reach every node."""

from __future__ import annotations

import json

import pytest

from rivven.errors import ErrorCode
from tests.conformance.client import batch
from tests.conformance.web import web_of
from tests.shipped.cluster import ShippedCluster
from tests.shipped.registry import RegistryHttp, record
from tests.shipped.tenants import admin_of

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(240)]

RULES = [
    {"name": "valid", "topics": ["*"], "type": "Validate", "config": {"action": "reject"}},
    {
        "name": "cards",
        "topics": ["*"],
        "type": "MaskField",
        "config": {"when": "write", "except": ["id"], "mask_patterns": {"card": "{token}"}},
    },
]


def test_every_node_has_the_data_rules_when_apply_returns(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        topics = {node: cluster.create_topic(replicas=[[node]]) for node in cluster.nodes}
        follower = next(node for node in cluster.nodes if node != cluster.quorum().leader_id)
        with admin_of(cluster[follower]) as admin:
            assert admin.apply_data_rules(RULES)["unheard_nodes"] == []
            stored = set()
            for node, topic in topics.items():
                with cluster.client(node) as client:
                    assert client.produce(topic, batch(b"{")).error_code == ErrorCode.INVALID_RECORD
                    client.produced(topic, b'{"id":1,"card":"4111"}')
                    stored.update(client.values(topic))
                assert web_of(cluster[node]).get("/v1/rules").json == {"revision": 1, "rules": RULES}
                assert admin.try_data_rules(topic)["records"][0]["seen"]["value"].encode() in stored
            [value] = stored  # All nodes make the same token.
            assert len(json.loads(value)["card"]) == 26

            topic = topics[follower]
            with RegistryHttp(cluster[follower % 3 + 1]) as registry, cluster.client(follower) as client:
                schema_id = registry.register(f"{topic}-value", record("id"))
                client.produced(topic, b"\0" + schema_id.to_bytes(4, "big") + b"\x02a")

            down = follower % 3 + 1
            cluster[down].stop()
            assert admin.apply_data_rules([])["unheard_nodes"] == [down]
