"""docs/operate/kubernetes.md, on the rendered pods and jobs, while a client writes."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from rivven.identity.passwords import hash_password
from rivven.peers.secret import Secret, new_secret
from rivven.protocol.scram import ScramMechanism
from tests.architecture.source import ROOT
from tests.cluster.machines import until
from tests.deployment.pods import CHECKOUT, openshift_ids, stop
from tests.deployment.programs import by_name, program, required, run
from tests.deployment.releases import INSIDE, OUTSIDE, HookFailed, release_in
from tests.deployment.sites import section
from tests.shipped.earlier import SECOND_RELEASE, export

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.no_fork, pytest.mark.timeout(900)]

PAGE = "kubernetes.md"
VALUES, INSTALL, CREDENTIALS = section("Install with Helm", PAGE)
EXTERNAL, CHECKED_UPGRADE, FROM_OUTSIDE = section("Clients outside Kubernetes", PAGE)
UPGRADE = CHECKED_UPGRADE.partition("\n")[2]
FIVE, GROW, _, SHRINK = section("Grow and shrink", PAGE)
TOPICS = "apply: {resources: {topics: [{name: ledger, partitions: 6}]}}"

WRITER = """
import itertools, json, select, sys
from confluent_kafka import Producer
producer = Producer(json.loads(sys.argv[1]) | {"enable.idempotence": True, "reconnect.backoff.max.ms": 500})
def note(error, message):
    print("" if error else message.value().decode(), flush=True)
for number in itertools.count():
    if select.select([sys.stdin], [], [], 0.05)[0]:
        sys.exit(producer.flush(90))
    producer.produce("ledger", f"{sys.argv[2]}-{number}", str(number), on_delivery=note)
    producer.poll(0)
"""


def settings(release, host):
    return {
        "bootstrap.servers": "kafka.example.com:31092" if host == OUTSIDE else "rivven:9092",
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": "ca.crt",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "admin",
        "sasl.password": (release.directory / "admin.password").read_text(),
    }


def read(release, topic, host=OUTSIDE):
    options = [f"-X{name}={value}" for name, value in settings(release, host).items()]
    return release.run(host, required("kcat"), *options, "-C", "-t", topic, "-e", "-q").split()


@contextmanager
def ledger(release, host=OUTSIDE):
    """Records are acknowledged before, during and after the block. All must be there, each once."""
    mark = os.urandom(4).hex()
    file, command = (
        release.directory / mark,
        [sys.executable, "-c", WRITER, json.dumps(settings(release, host))],
    )

    def grows():
        before = len(file.read_text().split())
        until(lambda: len(file.read_text().split()) > before + 10)

    with (
        file.open("w") as out,
        release.client(host, *command, mark, stdin=subprocess.PIPE, stdout=out) as writer,
    ):
        try:
            grows()
            yield
            grows()
            writer.stdin.close()
            assert writer.wait(120) == 0
        finally:
            writer.kill()
    found = [value for value in read(release, "ledger", host) if value.startswith(mark)]
    assert sorted(found) == sorted(file.read_text().splitlines())


def status(release, nodes):
    line = f"kubectl exec rivven-1 -- rivven cluster status --wait --nodes {nodes} -o json"
    found = json.loads(release.types(line if nodes > 1 else line.replace("rivven-1", "rivven-0")))
    assert [node["id"] for node in found["nodes"]] == list(range(1, nodes + 1))
    return found


def lose_volumes(release, index):
    pod = release.pods[index]
    pod.signal(signal.SIGKILL)
    pod.process.wait()
    for volume in pod.claims.values():
        shutil.rmtree(volume)


@pytest.fixture
def release(tmp_path):
    with release_in(tmp_path) as release:
        yield release


@pytest.fixture
def three(release):
    release.write_values(VALUES, EXTERNAL, TOPICS)
    release.types(INSTALL + CREDENTIALS)
    return release


def test_following_the_helm_guide_an_external_clients_record_survives_losing_the_first_pods_volume(three):
    assert three.types(FROM_OUTSIDE) == "from outside\n"
    three.types("rivven topic create plain --set encryption.enabled=false\nrivven produce plain readable")
    with ledger(three):
        lose_volumes(three, 0)
        three.roll_out()
    assert read(three, "orders") == ["from", "outside"]
    logs = [file.read_bytes() for file in three.directory.glob("data-rivven-0/data/partitions/*/*.log")]
    assert any(b"readable" in log for log in logs)
    assert not any(b"from outside" in log for log in logs)


def test_helm_cluster_rotates_its_secret_twice_and_restarts_pods_only_the_first_time(three):
    _, switch, steps = section("Rotate the cluster's secret", PAGE)
    upgrade = switch.partition("\n")[2].replace("\\\n", "").replace("--reuse-values --wait", "-f values.yaml")
    files = {}

    def give(secret, accepted):
        three.data["rivven-rotated"] = {"secret": files[secret], "accepted": files[accepted]}
        for pod in three.pods.values():
            pod.refresh()

    with ledger(three):
        for is_first in (True, False):
            files["old"] = three.types("kubectl exec rivven-0 -- cat /etc/rivven-cluster/secret")
            files["new"] = new_secret()
            before = [pod.pid for pod in three.pods.values()]
            give("old", "old")
            three.types(f"{upgrade}kubectl rollout status statefulset/rivven")
            assert ([pod.pid for pod in three.pods.values()] != before) == is_first
            for secret, accepted, options in re.findall(
                r"give secret-(\w+) secret-(\w+) && check ([^&]+)", steps
            ):
                give(secret, accepted)
                ids = re.sub(r"\$(\w+)", lambda name: Secret(files[name[1]]).id, options.strip())
                said = three.types(f"kubectl exec rivven-0 -- rivven cluster check-secret {ids}")
            assert f"{Secret(files['old']).id} admits nobody" in said


def test_helm_cluster_grows_from_three_to_five_nodes_rolls_and_shrinks(three):
    with ledger(three):
        before = [pod.pid for pod in three.pods.values()]
        three.change_values(FIVE)
        three.types(GROW)
        assert [pod.pid for pod in three.pods.values()][:3] == before, "growing restarts no pod"
        copies = [node["copies"] for node in status(three, 5)["nodes"]]
        assert all(copies)

        three.change_values("podLabels: {rolled: once}")
        three.types(CHECKED_UPGRADE)
        assert not set(before) & {pod.pid for pod in three.pods.values()}
        assert "no node has a higher id than 5" in three.jobs["rivven-drain"].log.read_text()
        assert [node["copies"] for node in status(three, 5)["nodes"]] == copies, "a roll drains nothing"

        three.change_values("replicaCount: 2")
        with pytest.raises(HookFailed, match="only 2 nodes would stay, and topics have 3 replicas"):
            three.types(SHRINK)
        assert not any(node["draining"] for node in status(three, 5)["nodes"])

        shrink, wait, delete_claims = SHRINK.splitlines()
        three.change_values("replicaCount: 3")
        three.types(f"{shrink}\n{wait}")
        assert len(three.pods) == 3 and all(node["voter"] for node in status(three, 3)["nodes"])

    three.write_values(VALUES, EXTERNAL, "{podLabels: {rolled: once}, replicaCount: 4}")
    three.types(shrink)
    assert three.pods[3].process.wait(90) == 17
    assert "was removed from the cluster" in three.pods[3].log.read_text()
    three.types(f"{delete_claims}\nkubectl rollout status statefulset/rivven")
    status(three, 4)


def test_helm_upgrade_replaces_no_pod_whose_broker_would_not_start_again(release):
    release.write_values(VALUES, "{replicaCount: 1, restartCheck: {enabled: true}}")
    release.types(INSTALL)
    upgrade = "helm upgrade rivven k8s/chart -f values.yaml --set podLabels.rolled=once"
    [identity] = release.directory.glob("data-rivven-0/**/identity.json")
    aside = identity.rename(identity.with_name("aside"))
    with pytest.raises(HookFailed, match="do not restart node 1"):
        release.types(upgrade)
    aside.rename(identity)
    release.types(upgrade)
    assert "would_start" in release.jobs["rivven-guard"].log.read_text()
    release.roll_out()
    stop(release.pods[0])
    release.types(upgrade.replace("once", "twice"))  # An upgrade must be able to mend a broker that is down.


def test_first_pod_on_a_new_volume_waits_while_the_other_pods_are_down(three):
    cluster_id = status(three, 3)["cluster_id"]
    with ledger(three):
        lose_volumes(three, 2)
        three.roll_out()
        status(three, 3)
        stop(three.pods[1], three.pods[2])
        lose_volumes(three, 0)
        founder = three.create(0)
        until(lambda: founder.log.read_text().count("waiting to join") >= 2)
        assert not (founder.claims["data"] / "data/identity.json").exists()
        three.roll_out()
        assert status(three, 3)["cluster_id"] == cluster_id


def test_helm_release_grows_from_one_node_into_three_racks(release):
    release.zones = {
        f"rivven-{index}": {"topology.kubernetes.io/zone": zone} for index, zone in enumerate("ab")
    }
    release.write_values(VALUES, EXTERNAL, TOPICS, "{replicaCount: 1, rack: {enabled: true}}")
    first = run(
        program("helm"), "template", "rivven", ROOT / "k8s/chart", "-f", release.directory / "values.yaml"
    )
    release.run_hooks(by_name(first), "pre-upgrade")  # Argo CD does so before its first sync.
    assert "nothing is installed" in release.jobs["rivven-drain"].log.read_text()
    release.types(INSTALL + CREDENTIALS)
    with ledger(release):
        release.change_values("replicaCount: 3")
        release.types(GROW)
        release.types("kubectl exec rivven-0 -- rivven topic alter ledger --replication-factor 3")
        assert [node["rack"] for node in status(release, 3)["nodes"]] == ["a", "b", None]
        lose_volumes(release, 0)
        release.roll_out()


def test_helm_release_on_openshift_starts_under_any_uid_and_keeps_its_data_when_the_uid_changes(release):
    release.write_values(VALUES, EXTERNAL, TOPICS, "{replicaCount: 1, openshift: true}")
    release.ids = openshift_ids()
    release.types(INSTALL + CREDENTIALS + FROM_OUTSIDE)
    assert (release.directory / "keys-rivven-0/keys").stat().st_uid == release.ids["runAsUser"]
    release.ids = openshift_ids()
    release.types(UPGRADE + "kubectl exec rivven-0 -- rivven keys rotate")
    assert os.stat(f"/proc/{release.pods[0].pid}").st_uid == release.ids["runAsUser"]
    release.types("rivven produce orders again")
    assert read(release, "orders") == ["from", "outside", "again"]


def test_helm_release_of_the_first_chart_version_is_upgraded_and_scaled_with_its_data(release):
    old = release.directory / SECOND_RELEASE
    if not export(SECOND_RELEASE, old):
        pytest.skip(f"this checkout lacks the history with commit {SECOND_RELEASE}")
    made = by_name(run(program("helm"), "template", "rivven", ROOT / "k8s/chart", "--set=layout=cluster"))
    for name in ("rivven-certificate", "rivven-admin"):
        release.store(made[f"Secret/{name}"])
    release.types(CREDENTIALS)
    hashed = hash_password(
        release.data["rivven-admin"]["password"], ScramMechanism.SCRAM_SHA_512, os.urandom, 4096
    )
    release.data["rivven-tls"] = release.data.pop("rivven-certificate")
    release.data["rivven-users"] = {"users.yaml": json.dumps({"users": {"admin": {"password_hash": hashed}}})}
    release.image = CHECKOUT | {
        "Files": CHECKOUT["Files"] | {"/opt/released": old},
        "Env": [*CHECKOUT["Env"], "PYTHONPATH=/opt/released"],
        "Entrypoint": ["python", "-P", "-m", "rivven"],
    }
    release.write_values("config: {broker: {auto.create.topics.enable: true}}")
    release.types(f"helm install rivven {old}/k8s/chart -f values.yaml")
    with ledger(release, INSIDE):
        release.image = CHECKOUT
        release.types(UPGRADE)
        release.write_values(
            "{layout: cluster, keys: {enabled: false}, tls: {existingSecret: rivven-tls}}",
            "{users: {existingSecret: rivven-users}, admin: {existingSecret: rivven-admin}}",
        )
        to_cluster = section("A standalone release", PAGE)[-1]
        release.types(to_cluster.replace("values.yaml", "values.yaml --set drain.enabled=false"))
        release.change_values("replicaCount: 3")
        release.types(GROW)
        status(release, 3)


def test_encryption_keys_of_a_standalone_helm_release_can_be_moved_to_a_separate_volume(release):
    made = by_name(run(program("helm"), "template", "rivven", ROOT / "k8s/chart", "--set=layout=cluster"))
    for name in ("rivven-certificate", "rivven-admin"):
        release.store(made[f"Secret/{name}"])
    release.data["shop"] = {"password": f"Pw1-{os.urandom(16).hex()}"}

    def upgrade(keys, **encryption):
        values = {
            "layout": "standalone",
            "tls": {"existingSecret": "rivven-certificate"},
            "admin": {"existingSecret": "rivven-admin"},
            "keys": {"enabled": keys},
            "config": {"storage": {"encryption": {"enabled": True} | encryption}},
        }
        release.write_values(json.dumps(values), *section("Topics and users as values", PAGE))
        release.types(UPGRADE)

    upgrade(keys=False)
    release.types(CREDENTIALS + "kubectl exec rivven-0 -- rivven produce orders sealed")
    release.types("kubectl delete statefulset rivven --cascade=orphan")
    upgrade(keys=True, key_directory="/var/lib/rivven/data-keys")
    release.types(section("A standalone release", PAGE)[0])
    upgrade(keys=True)
    shutil.rmtree(release.directory / "data-rivven-0/data-keys")
    assert read(release, "orders", INSIDE) == ["sealed"]
    assert "no changes" in release.jobs["rivven-apply"].log.read_text()
