"""Profiles and new client files name several running nodes, although the operator has named only one."""

import json
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Producer

from rivven_cli.exits import Exit
from rivven_client.profile import read_pairs
from tests.cli.in_process import Terminal, run_command
from tests.shipped.broker import ShippedBroker
from tests.shipped.ports import free_port
from tests.shipped.relay import Relay
from tests.shipped.tenants import make_tenant

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(240)]


@pytest.fixture(autouse=True)
def own_folders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


def rivven(line, code=Exit.OK):
    return json.loads(run_command([*line.split(), "--timeout", "60", "-o", "json"], code).out)


def ports(addresses):
    return {int(address.rpartition(":")[2]) for address in addresses.split(",")}


def client_ports(cluster):
    return ports(cluster.connection().bootstrap)


def admin_ports(cluster):
    return ports(",".join(cluster[key].admin_url() for key in cluster.running))


def outdated(rows):
    return [row for row in rows if row["code"] == "PROFILE_OUTDATED"]


def test_every_new_client_file_works_while_the_operators_node_is_down(cluster):
    operator, topic = Terminal(cluster[1]), cluster.create_topic()
    operator("user create shop --generate --client-file user")
    operator(f"acl create --principal user:shop --resource topic:{topic} --action produce --allow")
    operator("auth token create --name app --client-file token --client-format java")
    operator("tenant create globex --admin alice --client-dir globex")
    Terminal(cluster[1], make_tenant(cluster[1], "acme").account())(
        "user create bob --generate --client-file bob"
    )
    for file in ("user", "token", "globex/client.properties", "bob"):
        assert ports(read_pairs(Path(file))["bootstrap.servers"].replace("\\", "")) == client_ports(cluster)
    assert ports(read_pairs(Path("globex/admin.properties"))["admin.url"]) == admin_ports(cluster)

    assert cluster[1].stop() == 0
    errors = []
    with closing(Producer(dict(read_pairs(Path("user"))))) as producer:
        producer.produce(topic, b"one", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0
    assert errors == [None]


def test_new_profile_names_all_nodes_and_keeps_what_was_typed(cluster):
    login = cluster[2].connection().librdkafka_file(Path("login"))
    typed = f"127.0.0.1:{free_port()},{cluster[2].connection().bootstrap}"
    stored = rivven(f"profile create new --from {login} --bootstrap-server {typed}")["settings"]
    assert stored["bootstrap.servers"].startswith(f"{typed},")
    assert ports(stored["bootstrap.servers"]) == client_ports(cluster) | ports(typed)


def test_doctor_names_an_outdated_profile_until_it_is_refreshed(cluster, tmp_path):
    node, file = cluster[1], tmp_path / "rivven/profiles.yaml"
    login, own = node.connection().librdkafka_file(Path("login")), node.ready["listeners"]["sasl_ssl"]
    rivven(f"profile create old --from {login} --bootstrap-server {own} --admin-url {node.admin_url()} --use")
    [note] = outdated(rivven("doctor"))
    assert "only one of 3" in note["found"] and "rivven profile refresh old" in note["cure"]

    gone = f"127.0.0.1:{free_port()}"
    file.write_text(file.read_text().replace(f"{own}\n", f"{own},{gone}  # mine\n"))
    [note] = outdated(rivven("doctor", Exit.UNREACHABLE))
    assert gone in note["found"]

    before = file.read_text()
    planned = rivven("profile refresh old --dry-run")["changed"]
    assert file.read_text() == before
    assert rivven("profile refresh old")["changed"].keys() == planned.keys()
    [stored] = json.loads(run_command(["profile", "list", "-o", "json"]).out)
    assert ports(stored["servers"]) == client_ports(cluster)
    assert ports(stored["admin_url"]) == admin_ports(cluster)
    assert "# mine" in file.read_text()
    assert not outdated(rivven("doctor"))
    assert not rivven("profile refresh old")["changed"]


def test_refresh_keeps_a_load_balancer_and_takes_a_typed_node_if_nothing_answers(cluster):
    node = cluster[1]
    login, own = node.connection().librdkafka_file(Path("login")), node.ready["listeners"]["sasl_ssl"]
    with Relay(f"https://{own}") as relay:
        balancer = relay.url.removeprefix("http://")
        rivven(
            f"profile create far --from {login} --bootstrap-server {balancer} --admin-url {node.admin_url()}"
        )
        assert not outdated(rivven("--profile far doctor"))
        servers = rivven("profile refresh far --dry-run")["changed"]["bootstrap.servers"]
        assert servers.startswith(f"{balancer},")
        assert ports(servers) == client_ports(cluster) | ports(balancer)
    run_command(["profile", "refresh", "far"], Exit.UNREACHABLE)
    servers = rivven(f"profile refresh far --bootstrap-server {own}")["changed"]["bootstrap.servers"]
    assert ports(servers) == client_ports(cluster)


def test_without_tls_no_advertised_address_takes_the_place_of_the_typed_one(tmp_path):
    """The first address names the host to which a command sends the password for the Admin API."""
    with ShippedBroker(tmp_path / "node", protocols=("sasl_ssl", "sasl_plaintext")) as node:
        connection = node.connection("sasl_plaintext")
        login, advertised = connection.librdkafka_file(Path("login")), connection.bootstrap
        both = f"localhost:{free_port()},{advertised}"  # As `create` has stored it, while the first answered.
        rivven(f"profile create open --from {login} --bootstrap-server {both} --admin-url= --use")

        assert not rivven("profile refresh open")["changed"]
        rivven(f"user create shop --generate --client-file shop --admin-url {node.admin_url()}")
        assert read_pairs(Path("shop"))["bootstrap.servers"] == both

        [note] = outdated(rivven("doctor", Exit.UNREACHABLE))
        assert "refresh open --bootstrap-server" in note["cure"]
        changed = rivven(f"profile refresh open --bootstrap-server {advertised}")["changed"]
        assert changed == {"bootstrap.servers": advertised}
