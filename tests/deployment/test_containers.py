"""The recipes of docs/start/containers.md, with the real broker and aiokafka, but without an engine."""

from __future__ import annotations

import asyncio
import gc
import json
import shutil
import signal
import ssl
import subprocess
import sys
import warnings
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.errors import KafkaError

from rivven.app.container import prepare_volume
from rivven.config.container import container_profile
from rivven_cli.container_health import check_health
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.main import run
from rivven_client.profile import read_pairs
from tests.architecture.source import ROOT
from tests.deployment.containers import (
    PAGE,
    READY,
    Container,
    Recipe,
    compose_recipes,
    docker_run_recipe,
    generic_container_recipe,
    github_recipe,
    gitlab_recipe,
    instruction,
    on_the_host,
    on_the_network,
    page_block,
    resolve_only,
)
from tests.deployment.programs import required
from tests.dev.runbook import Operator
from tests.shipped.command import RIVVEN, execute, is_stopped, spawn
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

FILE = "/etc/rivven/rivven.yaml"
WITHOUT_HTTP = """
insecure: true
data_dir: {data_dir}
listeners: [{{name: clients, protocol: plaintext, bind: "127.0.0.1:0", allowed_cidrs: [10.0.0.0/8]}}]
metrics: {{enabled: false}}
"""


def options_from(folder: Path, cwd: Path = Path()) -> dict:
    """The settings of a client file, as aiokafka names them."""
    settings = read_pairs(folder / "client.properties")
    return {
        "bootstrap_servers": settings["bootstrap.servers"].split(","),
        "security_protocol": settings["security.protocol"],
        "sasl_mechanism": settings["sasl.mechanism"],
        "sasl_plain_username": settings["sasl.username"],
        "sasl_plain_password": settings["sasl.password"],
        "ssl_context": ssl.create_default_context(cafile=cwd / settings["ssl.ca.location"]),
    }


def round_trip(topic: str, options: dict, replicas: int = 1) -> None:
    """Creates a topic with a partition for each replica, and writes and reads a record in each."""

    async def exchange() -> None:
        admin = AIOKafkaAdminClient(**options)
        try:
            await admin.start()
            created = await admin.create_topics([NewTopic(topic, replicas, replicas)])
            assert created.topic_errors[0][1] == 0, created
        finally:
            await admin.close()
        partitions = [TopicPartition(topic, number) for number in range(replicas)]
        async with AIOKafkaProducer(**options, enable_idempotence=True) as producer:
            for each in partitions:
                await producer.send_and_wait(topic, b"hello", partition=each.partition)
        async with AIOKafkaConsumer(**options, auto_offset_reset="earliest") as consumer:
            consumer.assign(partitions)
            assert [(await consumer.getone()).value for _ in partitions] == [b"hello"] * replicas

    asyncio.run(asyncio.wait_for(exchange(), 90))


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    [recipe] = compose_recipes("compose.yaml")
    recipe.variables |= {"KAFKA_NUM_PARTITIONS": "7", "KAFKA_SSL_KEY_PASSWORD": "not-for-the-log"}
    with Container(tmp_path_factory.mktemp("container"), recipe) as container:
        yield container


def test_page_shows_the_compose_files_and_its_docker_run_line_equals_the_first():
    single, cluster = [
        (ROOT / "deploy" / name).read_text() for name in ("compose.yaml", "compose-cluster.yaml")
    ]
    assert single in PAGE and cluster in PAGE
    assert len(single.splitlines()) <= 10
    assert [docker_run_recipe()] == compose_recipes("compose.yaml")
    assert gitlab_recipe().variables["HEALTHCHECK_TCP_PORT"] in instruction("EXPOSE").split()


@pytest.mark.slow
def test_other_container_works_with_the_clients_folder_and_is_refused_without_its_password(
    broker, monkeypatch
):
    resolve_only(monkeypatch, on_the_network(broker))
    options = options_from(broker.clients)
    round_trip("from-a-container", options)
    with warnings.catch_warnings():
        # aiokafka can leave a refused connection open, which would fail the test that happens to collect it.
        warnings.simplefilter("ignore", ResourceWarning)
        with pytest.raises(KafkaError):
            round_trip("refused", options | {"sasl_plain_password": "wrong"})
        with pytest.raises(KafkaError):
            round_trip("refused", {"bootstrap_servers": options["bootstrap_servers"]})
        gc.collect()


@pytest.mark.slow
def test_host_works_with_its_copy_of_the_clients_folder(broker, monkeypatch, tmp_path):
    shutil.copytree(broker.clients, tmp_path / "clients")
    resolve_only(monkeypatch, on_the_host(broker))
    round_trip("from-the-host", options_from(tmp_path / "clients/host", cwd=tmp_path))


@pytest.mark.slow
def test_librdkafka_on_the_host_reads_its_copy_when_another_address_is_advertised(tmp_path):
    container = Container(tmp_path / "container", docker_run_recipe())
    container.variables["RIVVEN_LISTENERS__0__ADVERTISED"] = f"127.0.0.1:{container.ports[9092]}"
    with container:
        shutil.copytree(container.clients, tmp_path / "clients")
        command = [RIVVEN, "--command-config", "clients/host/client.properties"]
        execute([*command, "topic", "create", "orders"], cwd=tmp_path, check=True)
        execute([*command, "produce", "orders", "one"], cwd=tmp_path, check=True)


@pytest.mark.nightly
def test_kcat_on_the_host_prints_what_the_page_shows(tmp_path):
    required("kcat")
    container = Container(tmp_path / "container", docker_run_recipe())
    container.variables["RIVVEN_LISTENERS__0__ADVERTISED"] = f"127.0.0.1:{container.ports[9092]}"
    with container:
        shutil.copytree(container.clients, tmp_path / "clients")
        Operator(tmp_path).types(page_block("console", "kcat"))


@pytest.mark.slow
@pytest.mark.parametrize(("folder", "host"), [("", "rivven"), ("host", "127.0.0.1")])
def test_console_and_admin_api_answer_at_the_url_in_the_clients_folder(broker, monkeypatch, folder, host):
    port = broker.ports[9094]
    resolve_only(monkeypatch, {(host, port): port})
    url = read_pairs(broker.clients / folder / "admin.properties")["admin.url"]
    options = options_from(broker.clients)
    login = (options["sasl_plain_username"], options["sasl_plain_password"])
    with httpx.Client(base_url=url, verify=options["ssl_context"], trust_env=False, timeout=60) as client:
        assert "<html" in client.get("/console/").text
        assert client.get("/v1/topics", auth=login).status_code == 200
        assert client.get("/v1/topics").status_code == 401


@pytest.mark.slow
def test_command_inside_the_container_finds_its_login(broker):
    done = broker.exec("topic", "create", "from-inside")
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_clients_folder_is_readable_by_any_user_and_has_no_key(broker):
    files = [path for path in broker.clients.rglob("*") if path.is_file()]
    names = {".gitignore", "ca.crt", "client.properties", "client-java.properties", "admin.properties"}
    assert {path.name for path in files} == names
    assert all(path.stat().st_mode & 0o777 == 0o644 for path in files)
    assert not any("PRIVATE KEY" in path.read_text() for path in files)


@pytest.mark.slow
def test_log_names_kafka_variables_and_shows_no_password(broker):
    log = until(lambda: "KAFKA_SSL_KEY_PASSWORD" in (text := broker.log.read_text()) and text)
    assert "KAFKA_NUM_PARTITIONS does not configure Rivven: use RIVVEN_BROKER__NUM_PARTITIONS" in log
    assert "not-for-the-log" not in log
    assert options_from(broker.clients)["sasl_plain_password"] not in log


@pytest.mark.slow
def test_health_check_passes_for_a_serving_broker_and_fails_for_a_frozen_one(broker, monkeypatch):
    until(lambda: broker.health().returncode == 0)
    monkeypatch.setattr("rivven_cli.container_health.ANSWER_SECONDS", 0.2)
    broker.process.send_signal(signal.SIGSTOP)
    try:
        until(lambda: is_stopped(broker.process.pid))
        with pytest.raises(CommandFailed, match="does not answer"):
            check_health(broker.health_file, broker.process.pid)
    finally:
        broker.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize(
    ("words", "is_broker"), [("server", True), ("cluster join a:1", True), ("connect run", False)]
)
def test_health_check_before_any_ready_line_fails_only_where_a_broker_starts(tmp_path, words, is_broker):
    command = [sys.executable, "-S", "-c", "print(flush=True); input()", *words.split()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
        try:
            first.stdout.readline()
            if is_broker:
                with pytest.raises(CommandFailed, match="not ready"):
                    check_health(tmp_path / "ready.json", first.pid)
            else:
                assert "runs no broker" in check_health(tmp_path / "ready.json", first.pid)
        finally:
            first.kill()


@pytest.mark.slow
def test_second_container_on_a_running_brokers_volume_is_refused_and_changes_no_client_file(broker):
    def client_files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in broker.clients.rglob("*") if path.is_file()}

    before = client_files()
    second = Container(broker.root, Recipe("kafka", {"RIVVEN_DEV_HOST": "kafka"}, {})).run_to_its_end()
    assert "in use by another process" in second.stderr
    assert client_files() == before
    assert (broker.volume / "data/dev/ca.crt").read_bytes() == before[broker.clients / "ca.crt"]


@pytest.mark.slow
def test_renamed_container_keeps_its_password_and_data_under_a_new_authority(tmp_path, monkeypatch):
    with Container(tmp_path, docker_run_recipe()) as first:
        before = options_from(first.clients)
        assert first.exec("topic", "create", "kept").returncode == 0
    with Container(tmp_path, Recipe("kafka", {"RIVVEN_DEV_HOST": "kafka"}, {})) as renamed:
        until(lambda: "clients need the new" in renamed.log.read_text())
        assert "kept" in renamed.exec("topic", "list").stdout
        resolve_only(monkeypatch, on_the_network(renamed))
        after = options_from(renamed.clients)
        assert after["sasl_plain_password"] == before["sasl_plain_password"]
        round_trip("renamed", after)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("recipe", "place", "address"),
    [
        (github_recipe, on_the_host, "127.0.0.1:9092"),
        (gitlab_recipe, on_the_network, "rivven:19092"),
        (generic_container_recipe, on_the_host, "127.0.0.1:29092"),
    ],
)
def test_ci_recipe_serves_a_client_that_knows_only_the_address(tmp_path, monkeypatch, recipe, place, address):
    with Container(tmp_path, recipe()) as service:
        resolve_only(monkeypatch, place(service))
        round_trip("plain", {"bootstrap_servers": address})
        assert "plain" in service.exec("topic", "list").stdout
        assert read_pairs(service.clients / "client.properties")["security.protocol"] == "PLAINTEXT"
        until(lambda: "anybody who reaches a listener may do everything" in service.log.read_text())


@pytest.mark.slow
@pytest.mark.parametrize("data_dir", ["data", "."])
def test_configured_broker_is_healthy_and_its_volume_refuses_to_start_without_its_file(tmp_path, data_dir):
    configured = Container(tmp_path, Recipe("rivven", {}, {}))
    file = configured.path(FILE)
    file.parent.mkdir(parents=True)
    file.write_text(WITHOUT_HTTP.format(data_dir=configured.volume / data_dir))
    with configured:
        assert configured.health().returncode == 0
    assert "has ended" in configured.health().stderr
    assert not configured.clients.exists()
    stored = sorted(configured.volume.rglob("*"))

    development = Container(tmp_path, docker_run_recipe())
    with_both = development.run_to_its_end()
    assert with_both.returncode == Exit.CONFIG and "remove RIVVEN_DEV_HOST" in with_both.stderr
    file.unlink()
    assert configured.run_to_its_end().returncode == Exit.CONFIG
    without_file = development.run_to_its_end()
    assert without_file.returncode == Exit.CONFIG and "has a configuration file" in without_file.stderr
    assert sorted(configured.volume.rglob("*")) == stored


@pytest.mark.slow
def test_development_data_that_a_configured_broker_has_served_refuses_to_start_without_its_file(tmp_path):
    with Container(tmp_path, docker_run_recipe()):
        pass
    configured = Container(tmp_path, Recipe("rivven", {}, {}))
    file = configured.path(FILE)
    file.parent.mkdir(parents=True)
    file.write_text(WITHOUT_HTTP.format(data_dir=configured.volume / "data"))
    with configured:
        assert (configured.volume / "data" / "dev").is_dir()
    file.unlink()
    refused = Container(tmp_path, docker_run_recipe()).run_to_its_end()
    assert refused.returncode == Exit.CONFIG and "has a configuration file" in refused.stderr


def test_image_command_without_its_file_names_our_variable_and_those_of_kafka(tmp_path, monkeypatch, capsys):
    missing = tmp_path / "rivven.yaml"
    monkeypatch.setattr("rivven_cli.commands.server.UNIT_CONFIG", missing)
    monkeypatch.setenv("KAFKA_NODE_ID", "1")
    try:
        assert run(["server", "--config", str(missing)]) == Exit.CONFIG
    finally:
        gc.enable()  # The command has turned it off for the start.
    said = capsys.readouterr().err
    assert "set RIVVEN_DEV_HOST" in said and "KAFKA_NODE_ID does not configure Rivven" in said


@pytest.mark.slow
def test_dev_flag_certificate_covers_an_advertised_name(tmp_path, monkeypatch):
    port, log = free_port(), tmp_path / "log"
    listener = {"name": "dev", "protocol": "tls", "bind": f"127.0.0.1:{port}", "advertised": f"kafka:{port}"}
    (tmp_path / "dev.yaml").write_text(json.dumps({"listeners": [listener]}))
    with log.open("w") as output:
        command = [str(RIVVEN), "server", "--dev", "--port", str(port), "--config", "dev.yaml"]
        process = spawn(command, output, cwd=tmp_path)
    try:
        until(lambda: READY in log.read_text(), why=log.read_text)
        resolve_only(monkeypatch, {("kafka", port): port, ("localhost", port): port})
        round_trip("named", options_from(tmp_path / "data/dev"))
    finally:
        process.kill()
        process.wait(60)


@pytest.mark.slow
@pytest.mark.cluster
def test_further_node_keeps_the_authority_of_a_first_node_that_has_more_names(tmp_path):
    def prepare_node(host: str, **more: str) -> None:
        variables = {"RIVVEN_DEV_HOST": host, "RIVVEN_DEV_NODES": "one,two"}
        variables["RIVVEN_DEV_CLIENTS"] = str(tmp_path / "clients")
        prepare_volume(container_profile(variables | more, tmp_path / "data"), tmp_path)

    prepare_node("two")  # It may start first, and needs a certificate then.
    assert (tmp_path / "data/dev/server.crt").exists()
    prepare_node("one", RIVVEN_ADMIN__NAMES="console.test")
    prepare_node("two")
    assert (tmp_path / "data/dev/ca.crt").read_bytes() == (tmp_path / "clients/ca.crt").read_bytes()


@pytest.mark.cluster
def test_each_node_of_the_compose_cluster_has_an_admin_url_for_the_host_and_for_containers(tmp_path):
    recipes, clients = compose_recipes("compose-cluster.yaml"), tmp_path / "clients"
    profiles = [
        container_profile(recipe.variables | {"RIVVEN_DEV_CLIENTS": str(clients)}, tmp_path / "data")
        for recipe in recipes
    ]
    ports = [profile.config.admin.address.port for profile in profiles]
    assert len(set(ports)) == 3
    prepare_volume(profiles[0], tmp_path)
    for recipe, port in zip(recipes, ports, strict=True):
        assert recipe.published[port] == port
        assert f"https://{recipe.name}:{port}" in (clients / "admin.properties").read_text()


@pytest.mark.nightly
@pytest.mark.cluster
@pytest.mark.timeout(600)
def test_three_nodes_start_together_twice_and_serve_containers_and_the_host(tmp_path, monkeypatch):
    nodes = [Container(tmp_path, recipe) for recipe in compose_recipes("compose-cluster.yaml")]
    peers = [f"127.0.0.1:{node.ports[9393]}" for node in nodes]
    for node, own in zip(nodes, peers, strict=True):  # The brokers cannot resolve each other's names here.
        node.variables |= {
            "RIVVEN_CLUSTER__JOIN": ",".join(peers),
            "RIVVEN_CLUSTER__LISTENER__ADVERTISED": own,
        }
    clients = nodes[0].clients
    for place, folder in [(on_the_network, clients), (on_the_host, clients / "host")]:
        with ExitStack() as running:
            for node in reversed(nodes):
                running.callback(node.stop)
                node.spawn()
            for node in nodes:
                node.wait_until_ready()
                until(lambda node=node: node.health().returncode == 0)
            resolve_only(monkeypatch, place(*nodes))
            options = options_from(folder, cwd=clients.parent)
            until(lambda options=options: asyncio.run(brokers_listed(options)) == 3)
            round_trip(place.__name__, options, replicas=3)


async def brokers_listed(options: dict) -> int:
    admin = AIOKafkaAdminClient(**options)
    try:
        await admin.start()
        return len((await admin.describe_cluster())["brokers"])
    finally:
        await admin.close()
