"""Tokens, decoys, revocations and lost passwords with several nodes."""

import json
import signal

import pytest

from rivven.core.start_failures import ExitCode
from rivven.peers.secret import new_secret
from rivven.types import Operation, ResourceType
from tests.cli.in_process import Terminal
from tests.conformance.bearer import put
from tests.conformance.client import Client, fresh
from tests.conformance.keys_commands import KeysCommand
from tests.conformance.scram import challenge, scram_hash
from tests.conformance.web import web_of
from tests.shipped import trail
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.connection import Account
from tests.shipped.on_disk import holding
from tests.shipped.ports import free_port

pytestmark = pytest.mark.cluster


def issue(node, **fields):
    answer = web_of(node).post("/v1/tokens", {"name": "test", **fields})
    assert answer.status == 201, answer.text
    return answer.json


def admits(node, token):
    return web_of(node).with_token(token["token"]).get("/v1/whoami").status == 200


def assert_admitted(cluster, *tokens):
    for node in map(cluster.nodes.get, cluster.running):
        cluster.until(lambda node=node: all(admits(node, token) for token in tokens), "tokens that work")


def decoys(cluster):
    return {challenge(cluster[key], "nobody") for key in cluster.running}


def reset(node):
    return execute(
        [RIVVEN, "server", "reset-password", "--config", node.config_path, "--user", "admin", "-o", "json"]
    )


@pytest.mark.medium
def test_api_tokens_revocations_and_scram_salts_of_unknown_users_are_the_same_on_all_nodes(tmp_path):
    cluster = ShippedCluster(tmp_path, 2)
    cluster[1].change(cluster=None)
    with cluster[1] as alone:
        old, decoy = issue(alone), challenge(alone, "nobody")
    cluster.change(1)
    with cluster:
        assert admits(cluster[2], old)
        assert decoys(cluster) == {decoy}
        key = (alone.data / "token-hash.key").read_bytes()
        assert holding(alone.data, key) == ["token-hash.key"]
        for name in ("token-hash", "token-hash", "token-hash", "scram-decoy"):
            assert web_of(cluster[2]).post(f"/v1/keys/secrets/{name}/rotate", {}).status == 201
        assert_admitted(cluster, old, issue(cluster[2]))
        [renewed] = cluster.until(lambda: len(found := decoys(cluster)) == 1 and found, "the same decoy")
        assert renewed != decoy

        with cluster.client(2) as admin:
            user = admin.create_user()
        with cluster.client(2, user) as session:
            assert web_of(alone).ask("DELETE", f"/v1/users/{user.user}").status < 300
            assert session.is_closed()


@pytest.mark.slow
def test_tokens_outlive_every_change_of_the_cluster_secret(tmp_path):
    def secret(name):
        (tmp_path / name).write_text(new_secret())
        return f"file:{tmp_path / name}"

    with ShippedCluster(tmp_path, 2) as cluster:
        KeysCommand(cluster[2])("rotate", "--secret", "token-hash")
        token, old, new = issue(cluster[2]), cluster.sections[1]["secret"], secret("new")
        for used, accepted in [(old, new), (new, old), (new, None)]:
            for key in (1, 2):
                cluster.change(key, secret=used, accepted_secret=accepted)
                cluster[key].kill()
                if key == 2:  # So that only the seal can bring the key back.
                    (cluster[2].data / "token-hash.key").unlink()
                cluster.start(key)
            assert_admitted(cluster, token)
        unrelated = secret("unrelated")
        for key in (2, 1):
            cluster[key].stop()
            cluster.change(key, secret=unrelated)
        cluster.add(3, secret=unrelated)
        cluster.start()
        assert_admitted(cluster, token)


@pytest.mark.slow
def test_api_tokens_are_revoked_once_their_owner_is_in_no_nodes_users_file(tmp_path):
    def write(key, *names):
        users = {name: {"password_hash": scram_hash("Pass-word 42!")} for name in names}
        (tmp_path / "next").write_text(json.dumps({"users": users}))
        path = (tmp_path / "next").rename(tmp_path / f"users-{key}")
        return {"auth": {"users_file": str(path), "removal_grace_secs": 1}}

    def state(token):
        return web_of(cluster[1]).get(f"/v1/tokens/{token['info']['id']}").json["state"]

    files = {1: write(1, "fred"), 2: write(2, "fred", "anna")}
    with ShippedCluster(tmp_path, 2, extra=files.get) as cluster:
        fred, anna = (issue(cluster[2], owner=f"User:{name}") for name in ("fred", "anna"))
        write(2)
        cluster.until(lambda: state(anna) == "revoked")
        assert admits(cluster[1], fred)
        assert not admits(cluster[2], fred)
        cluster[1].kill()
        write(1)
        cluster.start()
        cluster.until(lambda: state(fred) == "revoked")


@pytest.mark.slow
def test_one_nodes_users_file_cannot_revoke_tokens_by_disabling_their_owner(tmp_path):
    def write(key, **enabled):
        users = {name: {"enabled": enabled.get(name, True)} for name in ("fred", "anna")}
        put(tmp_path / f"users-{key}", json.dumps({"users": users}))
        return {"auth": {"users_file": str(tmp_path / f"users-{key}")}}

    files = {1: write(1), 2: write(2, fred=False, anna=False)}
    with ShippedCluster(tmp_path, 2, extra=files.get) as cluster:
        fred, anna = (issue(cluster[1], owner=f"User:{name}") for name in ("fred", "anna"))
        write(1, anna=False)
        web = web_of(cluster[2])
        cluster.until(lambda: web.get(f"/v1/tokens/{anna['info']['id']}").json.get("state") == "revoked")
        assert admits(cluster[1], fred)
        assert not admits(cluster[2], fred)
        write(2)
        assert_admitted(cluster, fred)
        assert not admits(cluster[2], anna)


@pytest.mark.slow
def test_node_that_was_stopped_learns_of_a_leaver_and_takes_a_new_password_for_none(tmp_path):
    def write(**passwords):
        users = {name: {"password_hash": hashes[password]} for name, password in passwords.items()}
        put(tmp_path / "users", json.dumps({"users": users}))

    def status_as(node, name):
        return web_of(node).as_user(Account(name, new)).get("/v1/users").status

    old, new = "The old pass-word 1", "The new pass-word 2"
    hashes = {password: scram_hash(password) for password in (old, new)}
    write(fay=old, gil=old)
    extra = {"auth": {"users_file": str(tmp_path / "users"), "removal_grace_secs": 3600}}
    with ShippedCluster(tmp_path, extra=extra) as cluster:
        members = {"members": ["user:fay", "user:gil"]}
        assert web_of(cluster[1]).post("/v1/roles/admin/members", members).status < 300
        fay, gil = (issue(cluster[1], owner=f"User:{name}") for name in ("fay", "gil"))
        assert_admitted(cluster, fay, gil)
        cluster[3].stop()
        write(gil=new)
        cluster.until(lambda: not admits(cluster[1], fay) and not admits(cluster[2], fay))
        write(fay=new, gil=new)
        cluster.start()
        assert not admits(cluster[3], fay)
        assert_admitted(cluster, gil)
        assert cluster[3].logs("user:fay has left its file")
        for node in cluster.nodes.values():
            cluster.until(lambda node=node: status_as(node, "fay") != 401)
            assert (status_as(node, "fay"), status_as(node, "gil"), admits(node, fay)) == (403, 200, False)
        for node in cluster.nodes.values():
            node.stop()
            node.change(auth=extra["auth"] | {"removal_grace_secs": 1})
        cluster.start()
        path = f"/v1/tokens/{fay['info']['id']}"
        cluster.until(lambda: web_of(cluster[3]).get(path).json.get("state") == "revoked")
        assert_admitted(cluster, gil)


@pytest.mark.slow
def test_revocation_names_the_same_users_session_on_another_node_and_a_token_that_others_made(tmp_path):
    authority = ClientAuthority(tmp_path / "clients")
    cluster = ShippedCluster(tmp_path, 2)
    for node in cluster.nodes.values():
        main = {"name": "sasl_ssl", "bind": f"127.0.0.1:{free_port()}", "protocol": "sasl_ssl"}
        services = {"name": "ssl", "bind": "127.0.0.1:0", "protocol": "ssl"}
        node.change(
            listeners=[main, services | {"tls": authority.required_by(cluster[1].directory)}],
            auth={"mtls_mapping": {"type": "common_name", "prefix": "x509:"}},
        )
    stolen, other = authority.issue("shop"), authority.issue("shop")
    with (
        cluster,
        Client(cluster[1].connection("ssl").with_certificate(stolen)) as thief,
        Client(cluster[2].connection("ssl").with_certificate(other)) as shop,
    ):
        assert thief.metadata().brokers and shop.metadata().brokers
        token = issue(cluster[1], owner="User:x509:shop")
        lines = Terminal(cluster[1])(f"revocation create --serial {stolen.serial}").err.splitlines()
        assert any(
            line.startswith("rivven: warning: the session 2/") and "x509:shop" in line for line in lines
        )
        assert any(line.startswith(f"rivven: warning: the token {token['info']['id']}") for line in lines)
        assert thief.is_closed()
        assert shop.metadata().brokers


@pytest.mark.nightly
def test_user_deletion_that_arrives_in_a_snapshot_ends_its_sessions(tmp_path):
    with ShippedCluster(tmp_path, 2) as cluster:
        with cluster.client(2) as admin:
            user = admin.create_user()
        with cluster.client(2, user) as session, cluster.client(1) as admin, cluster.client(2) as other:
            cluster[2].signal(signal.SIGSTOP)
            cluster.until(lambda: len(cluster.metadata(1).brokers) == 1)
            for _ in range(300):  # More than Raft sends without an answer.
                admin.allow(fresh(), Operation.READ, ResourceType.TOPIC, "orders")
            assert web_of(cluster[1]).ask("DELETE", f"/v1/users/{user.user}").status < 300
            cluster.add(3, join=cluster.sections[2]["join"]).start()  # The leader makes a snapshot for it.
            cluster[2].signal(signal.SIGCONT)
            assert session.is_closed(60)
            assert other.metadata().brokers, "the session of an unchanged user goes on"


@pytest.mark.slow
def test_lost_password_can_be_reset_offline_on_one_stopped_cluster_node(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        node = cluster[3]
        assert reset(node).returncode == ExitCode.DATA_DIRECTORY
        node.stop()
        with cluster.client(1) as session:
            done = reset(node)
            assert done.returncode == 0, done.stderr
            assert session.is_closed()
        for each in cluster.nodes.values():
            each.admin = Account("admin", json.loads(done.stdout)["password"])
        cluster.start()
        cluster.wait_whole()
        recorded = [event["result"] for event in trail.events(node) if event["action"] == "reset-password"]
        assert recorded == ["intent", "success"]


@pytest.mark.nightly
def test_offline_password_reset_enables_a_disabled_administrator_on_all_nodes_but_not_its_tokens(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        token = issue(cluster[1])
        assert web_of(cluster[1]).ask("PATCH", "/v1/users/admin", {"enabled": False}).status == 200
        cluster[3].stop()
        done = reset(cluster[3])
        assert done.returncode == 0 and "is now enabled" in done.stderr, done.stderr
        for each in cluster.nodes.values():
            each.admin = Account("admin", json.loads(done.stdout)["password"])
        cluster.start()
        assert_admitted(cluster, issue(cluster[3]))
        assert not any(admits(node, token) for node in cluster.nodes.values())


@pytest.mark.nightly
def test_offline_password_reset_is_refused_without_a_majority_of_voters(tmp_path):
    with ShippedCluster(tmp_path, 2) as cluster:
        cluster[2].stop()
        cluster[1].stop()
        done = reset(cluster[2])
        assert (done.returncode, done.stdout) == (ExitCode.CLUSTER, "")
        assert "most voters cannot be reached" in done.stderr
        cluster.start()
        cluster.wait_whole()
