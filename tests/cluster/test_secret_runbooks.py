"""Rotating the cluster's secret and the shared secrets, as the manual has it, on real nodes."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import pytest

from rivven.keys.secret_list import SHARED
from rivven.peers.certificates import node_name
from rivven_client.admin.http import path
from rivven_client.failures import ClientFailed
from tests.cluster.joining import secret_file
from tests.cluster.machines import CONFIG, JOIN, Site
from tests.cluster.processes import Machine
from tests.cluster.rounds import ROUNDS, Rounds
from tests.shipped import trail
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import api_of, make_tenant, rivven_as
from tests.unit.peers.nodes import Authority

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

LEAKS = Path(__file__).parents[2] / "docs/secure/leaks.md"


@pytest.mark.nightly
def test_runbook_rotates_twice_from_secret_b_and_no_former_secret_admits_a_node(tmp_path):
    with Site(tmp_path) as site:
        shutil.copy(tmp_path / "secret-a", tmp_path / "secret-b")  # As the runbook of 0.6.0 leaves it.
        site.configure("secret: file:/etc/rivven/secret-b")
        site.found()
        for number in Rounds(site):
            assert "admits nobody" in site.follows("Rotate the secret")
            said = site.follows("Rotate the shared secrets", LEAKS)
            assert "token-hash: rotated on nodes [1, 2, 3]" in said
            (tmp_path / "secret-old").rename(tmp_path / f"secret-former-{number}")
            (tmp_path / "secret-b").unlink(missing_ok=True)

        machine = site.machines[4]
        config = Path(machine.adapted(CONFIG))
        current = config.read_text()
        for number in ROUNDS:
            config.write_text(current.replace("secret-a", f"secret-former-{number}"))
            assert "another cluster secret" in site.types(f"{JOIN} # on 4", code=17)
        config.write_text(current)
        site.types(f"{JOIN} # on 4")
        in_use = site.nodes("secret_ids")[1][0]
        assert f"rotate-shared --leaked {in_use}" in site.types(
            "rivven cluster drain 4\nrivven cluster remove 4 --yes"
        )


def run(cluster, line, code=0):
    done = rivven_as(cluster[1], None, "cluster", *line.replace("file:", "").split())
    assert done.returncode == code, done.stdout + done.stderr
    return done


def verdicts(cluster, options, code):
    nodes = json.loads(run(cluster, f"check-secret {options} -o json", code).stdout)["nodes"]
    return {node["id"]: (node["verdict"], " ".join(node["problems"])) for node in nodes}


def rotate(cluster, old, new):
    for uses, accepts in ((old, new), (new, old), (new, None)):
        for node_id in cluster.nodes:
            cluster.change(node_id, secret=uses, accepted_secret=accepts)
        run(
            cluster,
            f"check-secret --uses {uses} " + (f"--accepts {accepts}" if accepts else f"--refuses {old}"),
        )


def stored(node):
    return {file.stem: file.read_bytes() for file in node.data.glob("*.key") if file.stem != "peer"}


def accepted(node, token, route):
    try:
        api_of(node, token=token).get(route)
    except ClientFailed as failure:
        assert failure.kind.name == "AUTHENTICATION"
        return False
    return True


@pytest.mark.slow
def test_shared_secrets_are_rotated_only_once_every_member_refuses_the_leaked_secret(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        old, new = cluster.sections[1]["secret"], secret_file(tmp_path / "next")
        with make_tenant(cluster[1], "acme").admin(None) as admin:
            exchanged = admin.exchange_token("acme")["access_token"]
        namespaces = path("tenants", "acme", "namespaces")
        api_token = api_of(cluster[1]).post("/v1/tokens", {"name": "t", "ttl_ms": 3_600_000})["token"]
        cluster.until(lambda: "token-signing" in stored(cluster[3]))
        stolen = stored(cluster[3])
        assert accepted(cluster[3], exchanged, namespaces)

        assert "is not named" in run(cluster, "rotate-shared --yes", 16).stderr
        assert "still admits a node" in run(cluster, f"rotate-shared --leaked {old} --yes", 16).stderr
        assert "no member has dropped" in run(cluster, f"rotate-shared --leaked {'0' * 16} --yes", 16).stderr
        with pytest.raises(ClientFailed, match="nothing was rotated"):
            api_of(cluster[1]).post("/v1/cluster/shared-secrets/rotate", {})
        assert "the same secret" in run(cluster, f"check-secret --uses {old} --refuses {old}", 16).stderr
        assert verdicts(cluster, f"--uses {new} --refuses {old} --within 0", 17)[2][0] == "differs"

        rotate(cluster, old, new)
        leak = f"rotate-shared --leaked {old}"
        cluster.change(3, secret=old)  # The running node ignores this, and its next start would not.
        found = verdicts(cluster, f"--uses {new} --refuses {old} --within 0", 17)
        assert found[2] == ("proven", "") and "after a restart" in found[3][1]
        assert "node 3: after a restart" in run(cluster, f"{leak} --yes", 16).stderr
        cluster.change(3, secret=new)
        cluster[3].kill()
        assert verdicts(cluster, f"--uses {new} --within 0", 17)[3][0] == "not_proven"
        assert "node 3: it is down" in run(cluster, f"{leak} --yes", 16).stderr
        cluster[3].start()
        run(cluster, f"check-secret --uses {new}")

        assert "token-signing: would be rotated" in run(cluster, f"{leak} --dry-run").stdout
        assert "Add --yes" in run(cluster, leak, 2).stderr
        assert "only these" in run(cluster, f"{leak} --also backup-sealing --yes", 16).stderr
        assert stored(cluster[1]) == stolen

        result = json.loads(run(cluster, f"{leak} --yes -o json").stdout)
        states = {each["name"]: each["state"] for each in result["secrets"]}
        assert states == dict.fromkeys((each.name for each in SHARED), "unused") | {
            "token-signing": "rotated",
            "scram-decoy": "rotated",
            "token-hash": "old_key_kept",
        }
        for node in cluster.nodes.values():
            assert all(value != stolen[name] for name, value in stored(node).items())
            assert not accepted(node, exchanged, namespaces)
            assert accepted(node, api_token, "/v1/cluster")
        event = trail.wait_for(cluster[1], lambda event: "old_key_kept" in json.dumps(event))
        assert re.search(r'"rotated": \["token-signing", "scram-decoy"\]', json.dumps(event))

        assert "1 API tokens log in only by SCRAM" in run(cluster, f"{leak} --also token-hash --yes").stdout
        for node in cluster.nodes.values():
            assert stolen["token-hash"] not in stored(node)["token-hash"]
            assert not accepted(node, api_token, "/v1/cluster")


@pytest.mark.nightly
def test_node_that_cannot_save_a_new_secret_is_named_and_the_command_fails(tmp_path):
    cluster = ShippedCluster(tmp_path)
    cluster.patch(1, "import rivven.http.admin.keys.shared_secrets as route\nroute.CONFIRM_SECONDS = 3")
    with cluster:
        cluster.until(lambda: stored(cluster[3]) == stored(cluster[1]))
        (blocked := cluster[3].data / "scram-decoy.key").unlink()
        blocked.mkdir()
        said = run(cluster, f"rotate-shared --leaked {'0' * 16} --force --yes", 9).stdout
        assert "scram-decoy: NOT CONFIRMED" in said and "nodes [3] have not confirmed" in said
        assert "token-hash: rotated on nodes [1, 2, 3]" in said


@pytest.mark.nightly
def test_every_process_of_a_machine_is_checked_and_gets_the_new_secrets(tmp_path):
    cluster = ShippedCluster(tmp_path, 1)
    machine = Machine(cluster[1], alone=False)
    cluster.change(1, listener={"bind": f"127.0.0.1:{machine.port + 2}"})
    with machine.with_count(2):
        old, new = cluster.sections[1]["secret"], secret_file(tmp_path / "next")
        rotate(cluster, old, new)
        assert "rotated on nodes [1, 1001]" in run(cluster, f"rotate-shared --leaked {old} --yes").stdout


@pytest.mark.nightly
def test_processes_without_a_section_cluster_have_no_cluster_secret_to_name(tmp_path):
    with Machine(ShippedBroker(tmp_path)).with_count(2) as broker:
        assert "rotated on nodes [1, 1001]" in run({1: broker}, "rotate-shared --yes").stdout


@pytest.mark.nightly
def test_with_the_operators_authority_a_valid_certificate_and_the_old_secret_admit_no_node(tmp_path):
    authority, cluster = Authority(), ShippedCluster(tmp_path, 2)
    for node_id in cluster.nodes:
        cluster.change(node_id, tls=authority.issue(tmp_path, node_name(node_id)))
    with cluster:
        old = cluster.sections[1]["secret"]
        rotate(cluster, old, secret_file(tmp_path / "next"))
        with pytest.raises(BrokerDidNotStart, match="same cluster secret"):
            cluster.add(3, tls=authority.issue(tmp_path, node_name(3)), secret=old).start()
