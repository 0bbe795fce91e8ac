"""A node's audit trail is saved or warned of when the node leaves, and searches name what they lack."""

import json
import os
import shutil
import signal
import stat
from datetime import UTC, datetime

import pytest

from rivven_client.admin import rest
from rivven_client.audit.chain import time_text
from tests.conformance.web import web_of
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, make_tenant, rivven_as

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


class Operator:
    """Types commands at the first node."""

    def __init__(self, cluster):
        self.cluster = cluster

    def __call__(self, *words, code=0):
        done = rivven_as(self.cluster[1], None, *map(str, words))
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def trails(self):
        return web_of(self.cluster[1]).get("/v1/audit/trails").json["items"]

    def await_trails(self, count):
        self.cluster.until(lambda: len(self.trails()) == count)

    def await_down(self, node):
        def states():
            return {
                each["id"]: each["state"] for each in web_of(self.cluster[1]).get("/v1/cluster").json["nodes"]
            }

        self.cluster.until(lambda: states()[node] == "down")


def record_at(node, name):
    """Only the node that is asked records the change with its name."""
    permissions = [{"resource": "topic:x", "actions": ["describe"]}]
    assert web_of(node).post("/v1/roles", {"name": name, "permissions": permissions}).status == 200


def now():
    return time_text(datetime.now(UTC))


def wipe(node):
    shutil.rmtree(node.data)


@pytest.mark.slow
def test_events_of_a_removed_node_are_found_and_verified_in_its_saved_trail(tmp_path, caplog):
    saved, roles = tmp_path / "saved", ("--type", "role_change", "--result", "success")
    with ShippedCluster(tmp_path, 4) as cluster:
        rivven = Operator(cluster)
        rivven.await_trails(4)
        assert web_of(cluster[4]).post("/v1/keys/signing/audit/rotate", {}).status == 201
        record_at(cluster[4], "early")
        assert "empty but for its audit trail" in rivven("cluster", "drain", 4).stdout
        assert "node 4 was not saved" in rivven("cluster", "remove", 4, "--dry-run").stderr
        rivven("audit", "save", saved, "--node", 4)
        assert "node 4 is missing from" in rivven("audit", "verify", saved).stderr, "the node goes on writing"

        record_at(cluster[4], "late")
        assert "only that node's disk has later lines" in rivven("cluster", "remove", 4, "--yes").stderr
        said = rivven("audit", "save", saved, "--from", cluster[4].data / "audit")
        assert "node 4 is saved to its end" in said.stdout
        wipe(cluster[4])

        (folder,) = saved.iterdir()
        assert {path.name for path in folder.iterdir()} == {"audit.log", "audit.trails.json", "signing.pub"}
        assert not any(stat.S_IMODE(path.stat().st_mode) & 0o077 for path in (saved, *saved.rglob("*")))
        found = rivven("audit", "search", saved, *roles)
        assert "role:early" in found.stdout and "role:late" in found.stdout
        assert [f"node {node} is missing" in found.stderr for node in (1, 2, 3, 4)] == [
            True,
            True,
            True,
            False,
        ]
        running = [cluster[node].data / "audit" for node in (1, 2, 3)]
        assert rivven("audit", "verify", saved, *running).stderr == ""
        assert "node 4 is missing" in rivven("audit", "search", *running, *roles).stderr

        remote = rivven("audit", "search", "--remote", *roles)
        assert "role:early" not in remote.stdout
        assert "node 4 is missing" in remote.stderr and str(folder) in remote.stderr
        assert rivven("audit", "search", "--remote", *roles, "--since", now()).stderr == ""
        (lack,) = json.loads(rivven("audit", "verify", "--remote", "-o", "json").stdout)["left_out"]
        assert (lack["node"], lack["reason"]) == (4, "the node was removed")
        assert "was removed" in rivven("audit", "search", "--remote", "--node", 4, code=13).stderr
        with admin_of(cluster[1]) as admin:
            admin.audit()
        assert "node 4 is missing" in caplog.text


@pytest.mark.nightly
def test_every_way_of_leaving_warns_and_a_reused_id_gets_a_trail_of_its_own(tmp_path):
    saved = tmp_path / "saved"
    with ShippedCluster(tmp_path) as cluster:
        rivven = Operator(cluster)
        acme = make_tenant(cluster[1], "acme")
        before = now()
        for count, name in enumerate(("first", "second"), 4):
            cluster.add(4)
            cluster.start(4)
            rivven.await_trails(count)
            record_at(cluster[4], name)
            rest.audit_events(acme.api().at(cluster[4].admin_url()))
            said = rivven("cluster", "shrink", "--to", 3, "--save-trail", saved, "--yes", "-o", "json")
            assert "only the disk of node 4" in json.loads(said.stdout)["warnings"][0]
            assert cluster[4].wait(60) == 17
        found = rivven("audit", "search", saved, "--type", "role_change").stdout
        assert "role:first" in found and "role:second" in found and len(list(saved.iterdir())) == 2
        assert rivven("audit", "search", "--remote").stderr.count("node 4 is missing") == 2
        assert "node 4" not in rivven("audit", "search", "--remote", "--until", before).stderr
        of_tenant = acme.rivven("audit", "verify")
        assert (of_tenant.returncode, of_tenant.stderr) == (0, "") and "node-4" in of_tenant.stdout
        acme.rivven("audit", "download", str(tmp_path / "own"))
        assert "node 4 is missing" in rivven("audit", "verify", tmp_path / "own/node-1").stderr
        assert rivven("audit", "verify", tmp_path / "own").stderr == ""

        cluster.add(4)
        cluster.start(4)
        rivven.await_trails(6)
        cluster[4].kill()
        rivven.await_down(4)
        rivven("audit", "search", "--remote", "--until", before)
        rivven("cluster", "remove", 4, "--force", "--save-trail", saved, "--yes", code=10)
        cut = tmp_path / "cut"
        shutil.copytree(cluster[4].data / "audit", cut)
        (cut / "audit.log").write_bytes((cut / "audit.log").read_bytes().splitlines(keepends=True)[0])
        assert "is not intact" in rivven("audit", "save", tmp_path / "bad", "--from", cut, code=7).stderr
        answer = web_of(cluster[1]).post("/v1/cluster/nodes/4/remove", {"force": True})
        assert answer.status == 204 and "node 4 was not saved" in answer.headers["rivven-warning"]
        cluster.until(lambda: "node 4 was not saved" in cluster[2].logged())


@pytest.mark.nightly
def test_replaced_disk_is_named_unless_it_returns(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        rivven = Operator(cluster)
        rivven.await_trails(3)

        def members():
            return [
                each["member"] for each in rivven.trails() if (each["node"], each["state"]) == (3, "member")
            ]

        cluster[3].stop()
        rivven.await_down(3)
        assert "node 3 was not saved" in rivven("cluster", "replace", 3, "--yes").stderr
        assert "node 3 is missing" in rivven("audit", "search", "--remote").stderr
        cluster.start(3)
        cluster.until(members)
        assert rivven("audit", "verify", "--remote").stderr == ""

        cluster[3].kill()
        rivven.await_down(3)
        with (cluster[3].data / "audit/audit.log").open("ab") as log:
            log.write(b'{"timestamp":"20')
        assert (
            "to its end"
            in rivven("audit", "save", tmp_path / "saved", "--from", cluster[3].data / "audit").stdout
        )
        assert rivven("cluster", "replace", 3, "--dry-run").stderr == ""
        wipe(cluster[3])
        cluster.change(3, lost_disk="replace")
        cluster.start(3)
        rivven.await_trails(4)
        assert "the node's disk was replaced; it was saved in" in rivven("audit", "verify", "--remote").stderr


@pytest.mark.nightly
def test_copy_counts_as_whole_only_if_no_later_line_can_exist(tmp_path):
    with ShippedCluster(tmp_path, 4) as cluster:
        rivven, disk = Operator(cluster), cluster[4].data / "audit"
        rivven.await_trails(4)
        rivven("cluster", "drain", 4)

        def is_whole(name, source):
            said = rivven("audit", "save", tmp_path / name, "--from", source, "-o", "json")
            return json.loads(said.stdout)["trails"][0]["whole"]

        def is_named(name):
            return "node 4 is missing" in rivven("audit", "verify", tmp_path / name).stderr

        os.kill(cluster[4].pid, signal.SIGSTOP)
        rivven.await_down(4)
        assert not is_whole("frozen", disk), "it only seems to be down"
        os.kill(cluster[4].pid, signal.SIGCONT)

        cluster[4].stop()
        assert is_whole("stopped", disk)
        cluster.start(4)
        assert is_named("stopped"), "a member can start again"

        rivven("cluster", "remove", 4, "--save-trail", tmp_path / "early", "--yes")
        cluster[4].wait(60)
        assert not is_whole("again", *(tmp_path / "early").iterdir()), "a copy of a copy has no more lines"
        assert is_named("again") and rivven.trails()[-1]["unsaved"]

        assert is_whole("last", disk) and not is_named("last")
        (log,) = tmp_path.glob("last/*/audit.log")
        log.write_bytes(b"".join(log.read_bytes().splitlines(keepends=True)[:-1]))
        assert is_named("last"), "the copy has lost a line since it was saved"
