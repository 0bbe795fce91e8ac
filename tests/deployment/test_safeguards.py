"""The guides for Helm and kustomize have the safeguards of `rivven setup`, and lose no audit trail."""

from __future__ import annotations

import functools
import json
import os
import re
import shutil

import pytest
import yaml

from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.load import load
from tests.deployment.chart_sites import INSTALL, PAGE, ChartSite
from tests.deployment.pods import stop
from tests.deployment.programs import run
from tests.deployment.sites import FIRST_START, OPERATE, OVERLAY, PROFILE, WITHOUT_SAFEGUARDS, Site, section
from tests.shipped.command import RIVVEN, execute

pytestmark = [pytest.mark.interop, pytest.mark.timeout(900)]  # The first run may install Helm.

_, _, SAVE_TRAILS, SHRINK = section("Grow and shrink", PAGE)

NOT_COMPARED = {
    # Paths and addresses.
    "admin.bind",
    "auth.users_file",
    "cluster.join",
    "cluster.listener.advertised",
    "cluster.listener.bind",
    "cluster.secret",
    "listeners.0.advertised",
    "listeners.0.bind",
    "listeners.0.name",
    "server.tls.cert_path",
    "server.tls.key_path",
    "storage.encryption.key_directory",
    # It protects nothing.
    "broker.num.partitions",
    # A pod has no file that outlasts its claims. The first one founds only if all the others are empty too.
    "node.cluster_id_file",
}
"""Every other key that `rivven setup` writes must have the same effect in the pods."""

CLIENT = """
import json, sys
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

settings, action, topic = json.load(sys.stdin), sys.argv[1], sys.argv[2]
if action == "create":
    admin = AdminClient(settings)
    admin.create_topics([NewTopic(topic, 1)])[topic].result(60)
elif action == "delete":
    admin = AdminClient(settings)
    admin.delete_topics([topic])[topic].result(60)
elif action == "write":
    producer = Producer(settings | {"topic.metadata.propagation.max.ms": int(sys.argv[4])})
    def report(error, _):
        print(error.name() if error else "stored")
    producer.produce(topic, sys.argv[3], on_delivery=report)
    producer.flush(60)
elif action == "read":
    with Consumer(settings | {"group.id": "readers", "enable.auto.commit": False}) as consumer:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        print(consumer.poll(60).value().decode())
"""
RECORD = "a card number that no disk may show"


def keys_of(tree, prefix=()):
    """The path of each value. The names of broker settings have dots of their own."""
    if isinstance(tree, list) and all(isinstance(item, dict) for item in tree):
        tree = dict(enumerate(tree))
    if not isinstance(tree, dict):
        return [prefix]
    return [path for key, value in tree.items() for path in keys_of(value, (*prefix, key))]


def in_effect(config, path):
    match path:
        case ("broker", name):
            return str(config.broker.get(name, BROKER_SETTINGS[name].default)).lower()
        case ("listeners", index, "sasl"):
            return set(config.listeners[index].sasl or config.auth.mechanism)
        case ("listeners", index, name):
            return getattr(config.listeners[index], name)
    return functools.reduce(getattr, path, config)


def config_of(site, name):
    """What the broker of a pod would load."""
    pod = site.pods[name]
    pod.localised = lambda text: text
    [volume] = [each["configMap"]["name"] for each in pod.spec["volumes"] if each["name"] == "config"]
    file_name = os.path.basename(pod.container["args"][-1]).replace("$(POD_NAME)", name)
    (site.directory / file_name).write_text(site.data[volume][file_name])
    return load(site.directory / file_name, pod.environment())


@pytest.fixture(scope="module")
def differences_from_setup(tmp_path_factory):
    directory = tmp_path_factory.mktemp("setup")
    variables = os.environ | {"XDG_CONFIG_HOME": str(directory)}
    execute(
        [RIVVEN, "setup", "192.0.2.1", "192.0.2.2", "192.0.2.3"], cwd=directory, env=variables, check=True
    )
    file = directory / "rivven-setup/node-1/etc/rivven.yaml"
    wanted = load(file, {})
    paths = {".".join(map(str, path)): path for path in keys_of(yaml.safe_load(file.read_text()))}

    def differences(site):
        site.apply()
        config = config_of(site, min(site.pods))
        return {
            key
            for key, path in paths.items()
            if key not in NOT_COMPARED and in_effect(config, path) != in_effect(wanted, path)
        }

    return differences


@pytest.mark.slow
@pytest.mark.parametrize("guide", [ChartSite, Site], ids=["helm", "kustomize"])
def test_guide_renders_every_safeguard_that_setup_writes(differences_from_setup, guide, tmp_path):
    site = guide(tmp_path)
    assert differences_from_setup(site) == set()
    pod = site.pods[min(site.pods)]
    [keys] = [mount["mountPath"] for mount in pod.container["volumeMounts"] if mount["name"] == "keys"]
    assert str(config_of(site, pod.name).storage.encryption.key_directory) == f"{keys}/keys"
    assert set(pod.claims) == {"data", "keys"}


@pytest.mark.slow
def test_defaults_of_the_chart_and_the_manifests_turn_on_no_safeguard(differences_from_setup, tmp_path):
    off = {
        "broker.auto.create.topics.enable",
        "broker.delete.topic.grace.ms",
        "data_governance.protect_masks",
        "server.tls.min_version",
        "storage.encryption.enabled",
    }
    assert differences_from_setup(ChartSite(tmp_path, config={})) >= off
    assert differences_from_setup(Site(tmp_path, overlay=WITHOUT_SAFEGUARDS)) >= off


def librdkafka(pod, *words):
    """It runs in the pod, where the names of the other pods resolve."""
    site = pod.site
    is_chart = isinstance(site, ChartSite)
    password = (
        site.data["rivven-admin"]["password"]
        if is_chart
        else (site.directory / "site/admin.password").read_text()
    )
    settings = {
        "bootstrap.servers": pod.localised(
            "rivven.default.svc.cluster.local:9092" if is_chart else "rivven:9092"
        ),
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": "/etc/rivven-tls/ca.crt",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "admin",
        "sasl.password": password,
    }
    return run(*pod.inside(["python", "-c", CLIENT, *words]), input=json.dumps(settings), timeout=200).strip()


def write(pod, topic):
    librdkafka(pod, "create", topic)
    assert librdkafka(pod, "write", topic, RECORD, "60000") == "stored"


def readable_on(site):
    """The pods whose volumes show the record."""
    return {
        pod.name
        for pod in site.pods.values()
        for volume in pod.claims.values()
        for file in volume.rglob("*")
        if file.is_file() and RECORD.encode() in file.read_bytes()
    }


def check_safeguards(pod):
    write(pod, "orders")
    assert librdkafka(pod, "write", "odrers", RECORD, "0") == "UNKNOWN_TOPIC_OR_PART"
    librdkafka(pod, "delete", "orders")
    listed = pod.execute("rivven topic list")
    assert "orders" not in listed and "odrers" not in listed
    pod.execute("rivven topic restore orders")
    assert librdkafka(pod, "read", "orders") == RECORD
    stop(*pod.site.pods.values())
    assert readable_on(pod.site) == set()
    assert all((each.claims["keys"] / "keys/keyring").exists() for each in pod.site.pods.values())


@pytest.mark.slow
@pytest.mark.cluster
def test_pods_of_the_helm_guide_store_no_plaintext_create_no_mistyped_topic_and_undo_a_deletion(tmp_path):
    with ChartSite(tmp_path) as site:
        site.types(INSTALL)
        site.types(*section("Keys and backups", PAGE))
        for name in site.pods:
            saved = tmp_path / f"keyrings/{name}-uid/keyring"
            assert saved.read_bytes() == (tmp_path / f"keys-{name}/keys/keyring").read_bytes()
            assert saved.stat().st_mode & 0o077 == 0
        check_safeguards(site.pods["rivven-0"])


@pytest.mark.nightly
@pytest.mark.cluster
def test_helm_release_that_gets_the_safeguards_encrypts_its_old_records_and_cannot_go_back(tmp_path):
    with ChartSite(tmp_path, config={}) as site:
        site.types(INSTALL)
        pod = site.pods["rivven-0"]
        write(pod, "older")
        assert readable_on(site) == set(site.pods)
        site.write_values()
        site.types(*section("Add the safeguards to a release", PAGE))
        assert librdkafka(pod, "read", "older") == RECORD
        check_safeguards(pod)

        site.roll_out()
        stop(pod)
        site.write_values(config={})
        site.apply()
        pod.start()
        assert pod.process.wait(90) != 0
        assert "storage.encryption.enabled is true on node" in pod.log.read_text()


@pytest.mark.nightly
@pytest.mark.cluster
def test_kustomize_site_that_gets_the_safeguards_encrypts_its_old_records(tmp_path):
    replace_pods, encrypt = section("Add the safeguards")
    with Site(tmp_path, overlay=WITHOUT_SAFEGUARDS) as site:
        site.types(FIRST_START + PROFILE)
        pod = site.pods["rivven-2"]
        write(pod, "older")
        assert readable_on(site) == set(site.pods)
        site.overlay.write_text(OVERLAY)
        site.types(replace_pods + PROFILE + encrypt)
        assert librdkafka(pod, "read", "older") == RECORD
        check_safeguards(pod)


@pytest.mark.nightly
@pytest.mark.cluster
def test_encrypted_pod_of_the_helm_guide_rejoins_after_losing_both_claims(tmp_path):
    with ChartSite(tmp_path) as site:
        site.types(INSTALL)
        lost = site.pods["rivven-0"]
        write(lost, "orders")
        stop(lost)
        for volume in lost.claims.values():
            shutil.rmtree(volume)
        site.types(INSTALL.partition("\n")[2])
        assert librdkafka(lost, "read", "orders") == RECORD


def pods_whose_claims_are_deleted():
    return set(re.findall(r"\bdata-(rivven-\d+)", SHRINK))


@pytest.mark.slow
def test_helm_guide_names_the_nodes_whose_claims_it_deletes(tmp_path):
    site = ChartSite(tmp_path, replicaCount=5)
    site.apply()
    [remaining] = re.findall(r"set `replicaCount: (\d+)` in", (OPERATE / PAGE).read_text())
    assert pods_whose_claims_are_deleted() == set(list(site.pods)[int(remaining) :])
    deleted = {config_of(site, name).node.id for name in pods_whose_claims_are_deleted()}
    assert deleted and {int(node) for node in re.findall(r"--node (\d+)", SAVE_TRAILS)} == deleted


@pytest.mark.nightly
@pytest.mark.cluster
def test_helm_guide_brings_the_trails_of_the_leaving_pods_to_the_operators_machine(tmp_path):
    with ChartSite(tmp_path, replicaCount=5) as site:
        site.types(INSTALL.replace("--wait", "--wait --nodes 5") + SAVE_TRAILS)
        saved = [log.read_bytes() for log in tmp_path.glob("trails/*/audit.log")]
        assert len(saved) == len(pods_whose_claims_are_deleted())
        for name in pods_whose_claims_are_deleted():
            trail = (site.pods[name].volume / "data/audit/audit.log").read_bytes()
            assert any(copy and trail.startswith(copy) for copy in saved)
        assert not (site.pods["rivven-0"].volume / "trails").exists()
