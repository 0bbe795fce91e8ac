"""Rules on data reach every node, and wait for the last older one."""

from __future__ import annotations

import json

import pytest

from rivven.cluster.metadata.nodes import LEVELS
from rivven.errors import ErrorCode
from tests.conformance.client import batch
from tests.conformance.web import web_of
from tests.shipped.broker import ADMIN, RIVVEN
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import execute
from tests.shipped.connection import Account
from tests.shipped.earlier import SECOND_RELEASE, program_of
from tests.shipped.registry import RegistryHttp, record
from tests.shipped.tenants import admin_of, rivven_as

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


@pytest.mark.nightly
def test_data_rules_and_unmask_grants_are_refused_until_all_nodes_are_upgraded(tmp_path):
    cluster, released = ShippedCluster(tmp_path, 2), program_of(SECOND_RELEASE, tmp_path)
    older, newer = cluster[1], cluster[2]
    execute(["rm", "-r", *older.directory.glob("broker-data*")], check=True)
    init = ["server", "init", "--config", older.config_path, "--admin", ADMIN, "-o", "json"]
    password = json.loads(execute([released, *init], check=True).stdout)["password"]
    older.admin = newer.admin = Account(ADMIN, password)
    older.program = released
    (tmp_path / "rules.yaml").write_text(json.dumps({"rules": RULES}))
    apply = "rules", "apply", "-f", tmp_path / "rules.yaml"
    role = "role", "create", "billing", "--permission", "rule:cards:unmask"
    with cluster:
        refused = rivven_as(newer, None, *apply)
        assert refused.returncode and "an older version runs on node 1" in refused.stderr
        refused = rivven_as(older, None, *apply)
        assert refused.returncode and "older version" in refused.stderr
        assert rivven_as(newer, None, *role).returncode
        older.program = RIVVEN
        older.restart()
        cluster.until(lambda: " cluster upgrade`" in rivven_as(newer, None, *role).stderr)
        cluster.until(
            lambda: f"level {LEVELS[1]}" in rivven_as(newer, None, "cluster", "upgrade", "--yes").stdout
        )
        assert [rivven_as(newer, None, *words).returncode for words in (apply, role)] == [0, 0]
