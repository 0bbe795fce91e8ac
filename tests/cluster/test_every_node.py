"""A command for all nodes never takes one node's answer for another's, and fails if one is missing."""

import json

import pytest

from rivven_cli.exits import Exit
from rivven_client import ClientFailed, FailureCode
from rivven_client.admin import rest
from tests.cli.in_process import run_command
from tests.conformance.client import Client
from tests.shipped.cluster import ShippedCluster
from tests.shipped.relay import Relay
from tests.shipped.tenants import api_of

pytestmark = [pytest.mark.slow, pytest.mark.cluster, pytest.mark.timeout(300)]


def test_commands_ask_each_node_once_or_fail(tmp_path):
    cluster = ShippedCluster(tmp_path, 2)
    first, second = cluster.nodes.values()

    def rivven(url, words, code=Exit.OK):
        login = first.connection().librdkafka_file(tmp_path / "login.properties")
        where = ["--command-config", str(login), "--admin-url", url, "--timeout", "60"]
        return run_command([*where, *words.split(), "-o", "json"], code)

    def nodes_with_session(url, code=Exit.OK):
        with cluster.client(2):
            listed = json.loads(rivven(url, "session list", code).out)
        return {live["id"].partition("/")[0] for live in listed}

    with cluster:
        cluster.until(lambda: not any(rest.list_sessions(api_of(first))))
        with Relay(first.admin_url(), second.admin_url()) as balancer:
            balanced = balancer.url.replace("http:", "https:")
            for _ in range(2):
                assert nodes_with_session(balanced) == {"2"}
                rest.whoami(api_of(first).at(balanced))  # The next command begins at the other node.
        with pytest.raises(ClientFailed) as refused:
            rest.create_user(api_of(first).for_node(2), body={"name": "astray"})
        assert refused.value.code == FailureCode.WRONG_NODE
        assert "astray" not in [user["name"] for user in rest.list_users(api_of(first))]

        url = first.admin_url()
        with cluster.client(2) as admin:
            account = admin.create_user()
        with Client(second.connection(account=account)) as elsewhere:
            [ended] = json.loads(rivven(url, f"user disable {account.user}").out)["sessions_ended"]
            assert ended.startswith("2/")
            assert elsewhere.is_closed()

        def second_as_listed():
            return rest.cluster_status(api_of(first))["nodes"][1]

        second.end()
        cluster.until(lambda: second_as_listed()["state"] == "down")
        assert "node 2" in rivven(url, "session list", Exit.UNREACHABLE).err

        second.change(admin={"bind": "127.0.0.1:0", "advertised_url": url})
        cluster.start()
        cluster.until(lambda: second_as_listed()["admin"] == f"{url}/")
        for words in ("transaction list", "group list --streams", "audit search --remote"):
            said = rivven(url, words, Exit.UNREACHABLE)
            assert "node 2" in said.err and url in said.err
        assert said.out, "the events of the first node are shown all the same"
        # A URL that no node advertises gets five seconds, which a first login on a busy machine can exceed.
        rest.whoami(api_of(second))
        with cluster.client(1) as client:
            assert nodes_with_session(url, Exit.UNREACHABLE) == {"1"}
            assert nodes_with_session(f"{url},{second.admin_url()}") == {"1", "2"}
            number = max(int(live["id"]) for live in rest.list_sessions(api_of(first)))
            rivven(url, f"session delete 2/{number} --yes", Exit.UNREACHABLE)
            assert client.metadata().brokers
        rivven(url, "debug log-level list")
