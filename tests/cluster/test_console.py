"""One node's console shows and changes what other nodes lead."""

from __future__ import annotations

import pytest

from rivven.types import Operation, ResourceType
from tests.conformance.transactional import Transactional
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.shipped import trail
from tests.shipped.cluster import ShippedCluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]


def test_console_on_one_node_shows_and_changes_partitions_led_by_other_nodes(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        cluster.wait_whole()
        topic, until = cluster.create_topic(replicas=[[1], [2], [3]]), cluster.until
        for index in range(3):
            with cluster.client(cluster.leader(topic, index)) as client:
                until(lambda index=index: not client.fetch(topic, 0, partition=index).error_code)
                client.produced(topic, b"a", b"b", partition=index, timestamps=[index + 1, index + 4])
        with cluster.client(2) as client:
            account = client.create_user()
            client.allow(account.user, Operation.READ, ResourceType.TOPIC, topic)
        admin, reader = Visitor(web_of(cluster[2])), Visitor(web_of(cluster[2]).as_user(account))
        until(lambda: admin.get(f"/topics/{topic}")["end"] == 6 and admin.get(f"/topics/{topic}")["bytes"])

        until(lambda: len(reader.ask("POST", f"/topics/{topic}/search").json.get("items", ())) == 6)
        assert reader.found(topic) == [(2, 1), (1, 1), (0, 1), (2, 0), (1, 0), (0, 0)]
        (event, *_) = admin.get("/audit", node=3, text='"consume"', principal=f"user:{account.user}")["items"]
        assert event in trail.events(cluster[3]) and event["listener"] == "admin"
        assert admin.get("/audit/verification", node=3)["findings"] == []
        assert "server.tls.cert_path" in admin.get("/expiries", node=3)["ends"]

        for group in "abcd":  # There is one in each partition of the offsets.
            reset = {"group": group, "topic": topic, "offsets": {0: 0, 1: 1, 2: 1}}
            until(lambda reset=reset: admin.ask("PUT", "/group/offsets", **reset).status == 204)
        until(lambda: [group["lag"] for group in admin.get("/groups")["items"]] == [4] * 4)
        until(
            lambda: any(
                admin.ask("GET", "/group", group=name).json.get("coordinator", 2) != 2 for name in "abcd"
            )
        )

        charts = admin.get("/history")
        stored = sum(cluster[node].metric("rivven_log_bytes") for node in (1, 2, 3))
        assert (
            not charts["silent"]
            and cluster[2].metric("rivven_log_bytes") < charts["charts"]["storage"][-1] <= stored
        )
        assert [
            disk["node"] for disk in admin.get("/disks")["items"] if disk["total"] >= disk["free"] > 0
        ] == [1, 2, 3]
        assert {reader.ask("GET", route).status for route in ("/history", "/disks", "/quotas")} == {403}
        written = cluster.create_topic(replicas=[[1]])
        with cluster.client(2) as client:
            names = (Transactional(client, f"tx-{number}") for number in range(100))
            name, node = next((each.name, node) for each in names if (node := each.coordinator()) != 2)
        with cluster.client(node) as client:
            producer = Transactional(client, name)
            assert not producer.init() and not producer.add(written)
            assert [(row["id"], row["coordinator"]) for row in admin.get("/transactions")["items"]] == [
                (name, node)
            ]
            assert reader.get("/transactions")["items"] == []
            assert reader.ask("POST", "/transactions/abort", id=name).status == 403
            admin.do("POST", "/transactions/abort", id=name)
            assert producer.add(written).name == "PRODUCER_FENCED"

        assert [group["name"] for group in admin.get("/groups", topic=topic, sort="lag")["items"]] == list(
            "abcd"
        )
        messages = f"/topics/{topic}/messages"
        assert reader.ask("POST", messages, value=None, partition=2).status == 403
        for index in range(3):
            assert admin.do("POST", messages, value={"text": "c"}, partition=index)["offset"] == 2
        admin.do("DELETE", messages, offsets=dict.fromkeys(range(3), 2))
        assert sorted(reader.found(topic)) == [(0, 2), (1, 2), (2, 2)]
        for group in "abcd":
            admin.do("DELETE", "/group", group=group)
        assert admin.get("/groups")["items"] == []

        settings = {each["name"]: each["value"] for each in admin.get("/broker-settings", node=3)["items"]}
        assert settings["node.id"] == "3"
        mask = {"name": "cards", "topics": [topic], "type": "MaskField", "config": {"fields": ["card"]}}
        until(lambda: web_of(cluster[2]).ask("PUT", "/v1/rules", {"rules": [mask]}).status == 200)
        # Each leader withholds its record from that reader, because it is not JSON.
        until(lambda: admin.found(topic, member=f"user:{account.user}") == [])
        assert len(admin.found(topic, member="user:admin")) == 3

        elsewhere = Visitor(web_of(cluster[3]).as_user(account))
        assert elsewhere.cookie["Cookie"].partition("=")[0] != reader.cookie["Cookie"].partition("=")[0]
        (session,) = admin.get("/sessions", node=3, text=account.user)["items"]
        admin.do("DELETE", f"/sessions/{session['id']}", node=3)
        assert (elsewhere.ask("GET", "/me").status, reader.ask("GET", "/me").status) == (401, 200)
        until(lambda: web_of(cluster[1]).ask("DELETE", f"/v1/users/{account.user}").status in (204, 404))
        until(lambda: reader.ask("GET", "/me").status == 401)

        cluster[3].kill()
        until(lambda: list(admin.do("POST", f"/topics/{topic}/search")["unavailable"]) == ["2"])
        until(lambda: [row["end"] for row in admin.get("/partitions", topic=topic)["items"]] == [3, 3, None])
        assert admin.get(f"/topics/{topic}")["end"] is None
        assert admin.ask("POST", messages, value=None, partition=2).status == 503
        assert admin.ask("GET", f"{messages}/plan", to="latest").status == 503
        assert admin.ask("GET", "/sessions", node=3).status == 503
        assert admin.get("/history")["silent"] == admin.get("/disks")["silent"] == [3]
