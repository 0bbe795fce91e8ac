"""Rollouts and recovery, typed from the guides against real controllers, with encrypted records."""

from __future__ import annotations

import base64
import json
import re
import shutil
import signal
import sys
import time
from uuid import UUID

import pytest
import yaml

from tests.deployment.controllers import MISSING, kubernetes, reachable_from_pods, world
from tests.deployment.programs import run
from tests.deployment.sites import OPERATE, OVERLAY, PROFILE, SECRETS
from tests.dev.runbook import blocks
from tests.features.tiered_storage.seaweed import Seaweed
from tests.shipped.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.no_fork, pytest.mark.timeout(1200)]


def section(heading, page="kubernetes-recovery.md"):
    return [text for _, text in blocks(OPERATE / page, heading)]


VALUES, INSTALL, CREDENTIALS = section("Install with Helm", "kubernetes.md")
[SAVE_KEYRINGS] = section("Keys and backups", "kubernetes.md")
[UPGRADE] = section("Upgrade", "kubernetes.md")
[REPAIRING_UPGRADE] = section("Upgrade while pods are down", "kubernetes.md")
BUCKET_SECRET, BUCKET_VALUES, SAVE_SECRETS, SAVE_CERTIFICATE = section("Back up to a bucket")

ORDERS = {"apply": {"resources": {"topics": [{"name": "orders", "partitions": 3}]}}}
OUTSIDE = {"listeners": {"external": {"type": "NodePort", "addresses": ["kafka.example.com"]}}}
PODS = ["rivven-0", "rivven-1", "rivven-2"]
ERASED_TOPICS = {
    "people": "",
    "readings": "--set remote.storage.enable=true",
    "profiles": "--set cleanup.policy=compact --set delete.retention.ms=0",
}

CLIENT = """
import json, sys
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
settings, topic, values = json.loads(sys.argv[1]), sys.argv[2], sys.argv[3:]
def note(error, record):
    assert not error, error
    print(record.partition(), record.offset(), (record.value() or b"").decode())
if values:
    producer = Producer(settings | {"enable.idempotence": True})
    partitions = len(producer.list_topics(topic, 60).topics[topic].partitions)
    for number, value in enumerate(values):
        producer.produce(topic, value, partition=number % partitions, on_delivery=note)
    sys.exit(producer.flush(90))
consumer = Consumer(settings | {"group.id": "unused", "enable.partition.eof": True})
unread = set(consumer.list_topics(topic, 60).topics[topic].partitions)
consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in unread])
while unread:
    if (record := consumer.poll(90)).error():
        unread.discard(record.partition())
    else:
        note(None, record)
"""
"""Writes the values, or reads the whole topic. It prints each record's partition, offset and value."""


class Ledger:
    """The records that librdkafka has had acknowledged."""

    def __init__(self, topic="orders", **settings):
        self.topic, self.settings, self.records = topic, settings, []

    def ask(self, cluster, *values):
        settings = {
            "bootstrap.servers": "rivven:9092",
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": "ca.crt",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": "admin",
            "sasl.password": (cluster.desk / "admin.password").read_text(),
        }
        command = [sys.executable, "-c", CLIENT, json.dumps(settings | self.settings), self.topic, *values]
        return run(*cluster.client(*command), cwd=cluster.desk, timeout=200).splitlines()

    def write(self, cluster, count=60):
        self.records += self.ask(cluster, *(f"record-{len(self.records) + n}" for n in range(count)))

    def check(self, cluster):
        """The cluster takes more, and has every record at its offset."""
        self.write(cluster)
        assert sorted(self.ask(cluster)) == sorted(self.records)


def merged(base, more):
    both = {
        key: merged(base[key], more[key]) for key in base.keys() & more.keys() if isinstance(base[key], dict)
    }
    return base | more | both


def write_values(cluster, *parts):
    values = yaml.safe_load(VALUES)
    for part in parts:
        values = merged(values, part)
    (cluster.desk / "values.yaml").write_text(yaml.safe_dump(values))


def install(cluster, *parts):
    write_values(cluster, *parts)
    cluster.types(INSTALL + CREDENTIALS)


def rivven(cluster, line, pod="rivven-0"):
    return cluster.types(f"kubectl exec {pod} -- rivven {line}")


def replicas(cluster, topic="orders"):
    described = json.loads(rivven(cluster, f"topic describe {topic} -o json"))
    return {len(partition["in_sync"]) for partition in described["partitions"]}


def jobs_since(cluster, count):
    return {pod.labels["job-name"] for pod in cluster.started[count:] if "job-name" in pod.labels}


def assert_no_route(cluster, *pods):
    services = cluster.plane.objects("services")
    routes = {route for service in services for route in cluster.endpoints(service)}
    assert {port for pod, port in routes if pod in pods} <= {"peers"}


def answers(cluster, address, port):
    """Whether a client of another pod gets as far as a handshake of TLS."""
    code = f"import ssl\ntry: print(ssl.get_server_certificate(('{address}', {port}), timeout=30))\n"
    return "CERTIFICATE" in run(*cluster.client(sys.executable, "-c", f"{code}except OSError: pass"))


@pytest.fixture
def network():
    with world() as network:
        yield network


@pytest.fixture
def cluster(network, tmp_path):
    with kubernetes(network, tmp_path / "cluster", tmp_path / "desk") as cluster:
        yield cluster


@pytest.fixture
def bucket(network, tmp_path):
    with Seaweed(tmp_path / "bucket") as bucket, reachable_from_pods(network, bucket.port):
        yield bucket


def install_with_backup(cluster, bucket):
    (cluster.desk / "reader").mkdir()
    for folder, user in ((cluster.desk, "writer"), (cluster.desk / "reader", "reader")):
        (folder / "access_key_id").write_text(user)
        (folder / "secret_access_key").write_text(bucket.secret)
    cluster.types(BUCKET_SECRET)
    remote = {"endpoint_url": bucket.url, "backup_interval": "2s"}
    own = {"config": {"storage": {"remote": remote}, "broker": {"erasure.wait.ms": 0}}}
    install(cluster, yaml.safe_load(BUCKET_VALUES), own, ORDERS, OUTSIDE)
    cluster.types(SAVE_SECRETS + SAVE_KEYRINGS)


def wait_for_backup(cluster):
    now = time.time() * 1000
    until(lambda: (json.loads(rivven(cluster, "remote status -o json"))["complete_ms"] or 0) > now, 200)


def objects(bucket):
    return {key: bucket.read(key) for key in bucket.keys("prod/") if "/probe/" not in key}


def erase(cluster, topics):
    """Erases the key 4711, and saves the certificate as the guide does."""
    order = re.search(r"order (\w{32})", rivven(cluster, f"erase {topics} --key 4711 --yes"))[1]
    if "profiles" in topics:
        until(lambda: rivven(cluster, f"erase tombstones {order} --yes; echo $?").endswith("\n0\n"))
        # Compaction removes a tombstone only once another record follows it.
        until(lambda: rivven(cluster, "produce profiles --key 1 kept") and is_complete(cluster, order), 200)
    until(lambda: is_complete(cluster, order), 200)
    cluster.types(SAVE_CERTIFICATE.replace("ORDER", order))
    return order


def is_complete(cluster, order):
    return json.loads(rivven(cluster, f"erase describe {order} -o json"))["state"] == "complete"


def ordered(cluster, block):
    """The column `ORDERED` of the block's dry run, by the certificates' names."""
    return dict(re.findall(r"(\w{32})\.json +- +0 +0 +(\d+) +\d+ +0\n", cluster.types(block)))


def read_as_application(cluster, topic):
    """The values that a user with the right to consume gets."""
    lines = Ledger(topic, **{"sasl.username": "reader"}).ask(cluster)
    return {value for line in lines for value in line.split()[2:]}


def test_lost_kubernetes_cluster_is_restored_from_what_the_guide_keeps(network, bucket, tmp_path):
    first, dry_run, restore, start, repeat, check, close, stop, turn_off, finish, reopen = section(
        "Restore a lost cluster"
    )
    orders, people = Ledger(), Ledger("people")
    with kubernetes(network, tmp_path / "old", tmp_path / "old-desk") as old:
        install_with_backup(old, bucket)
        for topic, settings in ERASED_TOPICS.items():
            rivven(old, f"topic create {topic} --set erasure.enable=true {settings}")
            rivven(old, f"produce {topic} --key 4711 forgotten")
            rivven(old, f"produce {topic} --key 1 kept")
        rights = "--permission 'topic:*:erase' --permission 'topic:*:consume'"
        rivven(old, f"role create erasers {rights} --grant user:admin")
        old.types("kubectl exec -i rivven-0 -- rivven user create reader --password-file - < admin.password")
        rights = "--permission 'topic:*:consume' --permission 'group:*:join'"
        rivven(old, f"role create readers {rights} --grant user:reader")
        rivven(old, "user create mallory --generate")
        orders.write(old)
        people.records.append("0 1 kept")
        people.write(old)
        wait_for_backup(old)
        backup = objects(bucket)
        plain, late = erase(old, "people"), erase(old, "readings profiles")
        with pytest.raises(AssertionError, match="no such order"):  # It leaves no file that stops `reapply`.
            old.types(SAVE_CERTIFICATE.replace("ORDER", "0" * 32))
        rivven(old, "user delete mallory --yes")
    # The erasure and the deletion have not reached the backup.
    for key in bucket.keys("prod/"):
        bucket.delete(key)
    for key, content in backup.items():
        bucket.write(key, content)
    assert not any(b"record-1" in content for content in backup.values())

    desk = tmp_path / "desk"
    desk.mkdir()
    kept = ["values.yaml", "secrets.yaml", "keyrings", "certificates", "erasure.pub"]
    run("cp", "-a", *kept, "ca.crt", "admin.password", desk, cwd=old.desk)  # The clients have the last two.
    values = yaml.safe_load((desk / "values.yaml").read_text())
    del values["config"]["broker"]["erasure.wait.ms"]  # The new cluster has the default of a day.
    (desk / "values.yaml").write_text(yaml.safe_dump(values))
    for folder in (old.directory, old.desk):
        shutil.rmtree(folder)
    with kubernetes(network, tmp_path / "new", desk) as new:
        create_secrets, _, install_in_the_mode = first.partition(" &&\n")
        new.types(f"{create_secrets}\n{INSTALL}")
        until(lambda: "foreign_prefix" in rivven(new, "remote status -o json"))
        Ledger().write(new)
        new.types(SAVE_KEYRINGS)  # A scheduled job would, and must not replace the saved ones.
        new.types("helm uninstall rivven --wait\nkubectl delete pvc --all")
        assert objects(bucket) == backup, "an empty cluster takes over nothing"

        before = len(new.started)
        for block in (install_in_the_mode, dry_run, restore, start, start):
            new.types(block.replace("3 topics", "... topics"))
        assert "mallory" in rivven(new, "user list")
        assert "forgotten" in rivven(new, "consume people --from-beginning --exit-at-end")
        assert_no_route(new, *PODS)
        assert not any(answers(new, new.pod("rivven-0").address, port) for port in (9092, 9094, 9095))
        new.types(repeat)
        until(lambda: ordered(new, check) == {plain: "0", late: "2"})
        assert "forgotten" not in rivven(new, "consume people --from-beginning --exit-at-end")
        for topic in ("readings", "profiles"):
            assert "forgotten" in rivven(new, f"consume {topic} --from-beginning --exit-at-end")
        new.types(close + close.replace("readings", "profiles"))
        new.types(stop)
        assert not jobs_since(new, before)
        new.types(turn_off)
        assert jobs_since(new, before) == {"rivven-check"}
        assert all(answers(new, new.pod("rivven-0").address, port) for port in (9092, 9094, 9095))
        assert "mallory" not in rivven(new, "user list")
        assert "kept" in read_as_application(new, "people")
        assert not read_as_application(new, "readings") and not read_as_application(new, "profiles")
        placed = {len(each["topics"]): each["id"] for each in json.loads(rivven(new, "erase list -o json"))}
        until(lambda: ordered(new, finish.replace("ORDER", placed[2])) == {plain: "0", late: "0"}, 200)
        new.types(reopen + reopen.replace("readings", "profiles"))
        for topic in ERASED_TOPICS:
            assert read_as_application(new, topic) & {"kept", "forgotten"} == {"kept"}
        # The certificates of both clusters verify with what the guide has saved.
        until(lambda: is_complete(new, placed[1]), 200)
        new.types(SAVE_CERTIFICATE.replace("ORDER", placed[1]))
        assert len(ordered(new, finish.partition("\n")[2])) == 3
        orders.check(new)
        people.check(new)
        assert replicas(new) == {3}
        wait_for_backup(new)


def test_rehearsal_reads_every_record_and_cannot_touch_production(cluster, bucket):
    values, create, restore, read, delete = section("Rehearse a restore")
    install_with_backup(cluster, bucket)
    orders = Ledger()
    orders.write(cluster)
    wait_for_backup(cluster)
    production, owner = [cluster.pod(name) for name in PODS], bucket.read("prod/owner")
    (cluster.desk / "rehearsal.yaml").write_text(values)
    cluster.types(create)
    cluster.types(restore.replace("3 topics", "... topics"))
    printed = cluster.types(read)
    assert sorted(re.findall(r"record-\d+", printed)) == sorted(
        record.split()[2] for record in orders.records
    )

    def contents(namespace):
        items = cluster.plane.request("GET", f"/api/v1/namespaces/{namespace}/secrets")["items"]
        ignored = ("username", "secret_access_key")  # The test's two users of the bucket have one secret.
        return {text for item in items for key, text in item["data"].items() if key not in ignored}

    assert not contents("rehearsal") & contents("default")
    services = cluster.plane.request("GET", "/api/v1/namespaces/rehearsal/services")["items"]
    assert {service["spec"]["type"] for service in services} == {"ClusterIP"}
    assert not any(answers(cluster, cluster.pod("trial-0").address, port) for port in (9092, 9094, 9393))
    real = "rivven cluster restore --config /etc/rivven/trial-0.yaml --data-dir /var/lib/rivven/real --force"
    with pytest.raises(AssertionError, match=r"(?i)denied"):
        cluster.types(f"kubectl -n rehearsal exec trial-0 -- {real} --saved-keyrings /tmp/keyrings")
    cluster.types(delete)
    assert "trial" not in cluster.types("kubectl get pods,pvc --all-namespaces")
    orders.check(cluster)
    wait_for_backup(cluster)
    assert bucket.read("prod/owner") == owner and all(pod.running for pod in production)


def test_lost_majority_is_recovered_while_every_pod_is_broken(cluster):
    turn_on, dry_run, recover, turn_off, replace, elect = section("Recover a lost majority")
    install(cluster, ORDERS, {"restartCheck": {"enabled": True}})
    orders = Ledger()
    orders.write(cluster)
    rivven(cluster, "topic create single --partitions 3 --replication-factor 1")
    cluster_id = json.loads(rivven(cluster, "cluster status --wait -o json"))["cluster_id"]
    lost = [cluster.pod(name) for name in PODS[:2]]
    cluster.down = {pod.name for pod in lost}
    for name in PODS:
        cluster.pod(name).signal(signal.SIGKILL)
    for pod in lost:
        for claim in pod.claims.values():
            shutil.rmtree(claim)
    until(lambda: not cluster.endpoints("rivven"))

    before = len(cluster.started)
    cluster.types(turn_on)
    assert_no_route(cluster, *PODS)
    cluster.types(re.sub(r"entry \d+", "entry ...", dry_run))
    cluster.types(recover)
    cluster.down = set()  # The new claims are on other machines.
    with pytest.raises(AssertionError, match="No node can be drained"):
        cluster.types("helm upgrade rivven k8s/chart -f values.yaml --set replicaCount=1")
    assert not jobs_since(cluster, before)
    for block in (turn_off, replace, elect):
        cluster.types(block)
    assert json.loads(rivven(cluster, "cluster status -o json"))["cluster_id"] == cluster_id
    orders.check(cluster)
    Ledger("single").check(cluster)  # It has lost two partitions, and takes records again.
    assert replicas(cluster) == {3}
    cluster.types(UPGRADE)
    assert "no changes" in cluster.types("kubectl logs job/rivven-apply")


def test_one_log_is_repaired_while_the_other_brokers_serve(cluster):
    turn_on, check, repair, turn_off = section("Check and repair a log")
    install(cluster, ORDERS)
    rivven(cluster, "topic create single --partitions 3 --replication-factor 1")
    orders, single = Ledger(), Ledger("single")
    orders.write(cluster)
    for _ in range(3):
        single.write(cluster, 3)  # A batch in each partition.
    described = json.loads(rivven(cluster, "topic describe single -o json"))
    [number] = [index for index, each in enumerate(described["partitions"]) if each["replicas"] == [2]]
    others = [cluster.pod(name) for name in ("rivven-0", "rivven-2")]

    cluster.types(turn_on)
    assert_no_route(cluster, "rivven-1")
    orders.check(cluster)
    folder = cluster.pod("rivven-1").claims["data"] / "data/partitions"
    topic_id = UUID(bytes=base64.urlsafe_b64decode(described["id"] + "=="))
    [log] = folder.glob(f"{topic_id}-{number}/*.log")
    content = bytearray(log.read_bytes())
    assert b"record-" not in content
    content[len(content) // 2] ^= 0xFF
    log.write_bytes(content)
    given_up = re.search(r"\.log +\d+ +(\d) +\1 ", cluster.types(check))[1]
    cluster.types(repair)
    cluster.types(turn_off)
    assert all(pod.running for pod in others)
    single.records = [record for record in single.records if not record.startswith(f"{number} {given_up} ")]
    single.check(cluster)
    orders.check(cluster)
    strategy = cluster.plane.request("GET", "statefulsets/rivven")["spec"]["updateStrategy"]
    assert strategy == {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}, "as Kubernetes made it"


def test_upgrades_roll_over_three_broken_pods_and_over_one(cluster):
    upgrade, delete, wait = REPAIRING_UPGRADE.splitlines()

    def advice(notes):
        assert "WARNING: a pod was not ready" in notes
        return re.search(r"kubectl -n default (delete pod .*)", notes)[1]

    write_values(cluster, {"image": {"tag": MISSING}, "configCheck": {"enabled": False}})
    cluster.types(INSTALL.splitlines()[0])
    until(lambda: len(cluster.started) == 3)
    write_values(cluster)
    assert f"kubectl {advice(cluster.types(upgrade))}" == delete
    until(
        lambda: (
            cluster.pod("rivven-2").running and "waiting to join" in cluster.pod("rivven-2").log.read_text()
        )
    )
    assert cluster.pod("rivven-1").container["image"].endswith(MISSING), "the rollout has stalled"
    cluster.types(f"{delete}\n{CREDENTIALS}")
    until(lambda: cluster.endpoints("rivven"), 200)
    rivven(cluster, "topic create orders --partitions 3", min(cluster.endpoints("rivven"))[0])
    cluster.types(wait)
    orders = Ledger()
    orders.write(cluster)
    rivven(cluster, "cluster status --wait")
    assert replicas(cluster) == {3}, "the first ready pod has made the topic"

    cluster.down = {"rivven-0"}
    cluster.pod("rivven-0").signal(signal.SIGKILL)
    until(lambda: cluster.plane.request("GET", "statefulsets/rivven")["status"]["readyReplicas"] == 2)
    orders.write(cluster)
    write_values(cluster, {"resources": {"limits": {"memory": "3Gi"}}})
    with pytest.raises(AssertionError, match="node 1"):
        cluster.types(UPGRADE.replace("rivven-0", "rivven-1").replace("--wait", "--wait --within 20s"))
    delete = advice(cluster.types(upgrade))
    assert delete == "delete pod rivven-0 --wait=false"
    cluster.types(f"kubectl {delete}")
    cluster.down = set()
    cluster.types(wait)
    orders.check(cluster)

    write_values(cluster)
    assert "WARNING" not in cluster.types(UPGRADE)
    orders.check(cluster)


def test_kafka_listener_requires_certificates_and_the_pod_becomes_ready(cluster):
    [values] = section("Require client certificates", "kubernetes.md")
    cluster.types(
        "rivven tls init-ca --cn Clients\nrivven tls issue --profile client --cn shop --name shop\n"
        "kubectl create secret generic client-ca --from-file=pki/ca.crt"
    )
    write_values(cluster, yaml.safe_load(values), {"replicaCount": 1}, ORDERS)
    cluster.types(INSTALL + CREDENTIALS)
    server = "rivven-0.rivven-nodes.default.svc.cluster.local:9096"
    certificate = {"ssl.certificate.location": "pki/shop.crt", "ssl.key.location": "pki/shop.key"}
    Ledger(**certificate, **{"bootstrap.servers": server}).check(cluster)
    with pytest.raises(AssertionError, match="certificate required"):
        rivven(cluster, f"--bootstrap-server {server} produce orders refused")


def test_standalone_broker_that_cannot_start_passes_through_the_mode(cluster):
    turn_on, _, _, turn_off = (
        block.replace("rivven-1", "rivven-0") for block in section("Check and repair a log")
    )
    install(cluster, ORDERS, {"replicaCount": 1, "layout": "standalone"})
    orders = Ledger()
    orders.write(cluster)
    identity = cluster.pod("rivven-0").claims["data"] / "data/identity.json"
    identity.rename(identity.parents[1] / "aside")
    cluster.pod("rivven-0").signal(signal.SIGKILL)
    until(lambda: not cluster.endpoints("rivven"))
    cluster.types(turn_on)
    assert_no_route(cluster, "rivven-0")
    cluster.types("kubectl exec rivven-0 -- mv /var/lib/rivven/aside /var/lib/rivven/data/identity.json")
    cluster.types(turn_off)
    orders.check(cluster)


def test_kustomize_component_recovers_a_lost_majority(cluster):
    turn_on, turn_off = section("With kustomize")
    _, _, recover, _, replace, elect = section("Recover a lost majority")
    start, *_, stop = (
        re.sub(r"rivven-0(?=\.yaml)", "rivven", block) for block in section("Restore a lost cluster")[3:8]
    )
    overlay = cluster.desk / "site/kustomization.yaml"
    overlay.parent.mkdir()
    usual = OVERLAY.replace("../k8s/cert-manager, ../k8s/monitoring, ", "")  # They need their operators.
    overlay.write_text(usual)
    names = " ".join(f"--san dns:rivven{suffix}" for suffix in ("", "-1", "-2", "-3"))
    cluster.types(f"""{SECRETS}
        rivven tls init-ca --cn Test
        rivven tls issue --cn rivven --name tls {names}
        kubectl create secret generic rivven-tls --from-file=pki/tls.crt,pki/tls.key,pki/ca.crt
        cp pki/ca.crt site/admin.password .
        kubectl apply -k site
        kubectl rollout status statefulset/rivven
        {PROFILE}""")
    rivven(cluster, "topic create orders --partitions 3", "rivven-2")
    orders = Ledger()
    orders.write(cluster)

    overlay.write_text(usual.replace("safeguards", "safeguards, ../k8s/diagnostic"))
    cluster.types(turn_on)
    assert_no_route(cluster, "rivven-1", "rivven-2", "rivven-3")
    cluster.types(recover.replace("rivven-2.yaml", "rivven.yaml").replace("rivven-0", "rivven-3"))
    profile = PROFILE.rpartition("kubectl")[0]
    cluster.types(start.replace("rivven-0", "rivven-2") + profile)
    rivven(cluster, "user create late --generate", "rivven-2")
    assert not any(answers(cluster, cluster.pod("rivven-2").address, port) for port in (9092, 9094))
    cluster.types(stop.replace("rivven-0", "rivven-2"))
    overlay.write_text(usual)
    cluster.types(turn_off + profile)
    cluster.types(replace.replace("replace 2", "replace 3") + elect)
    assert "late" in rivven(cluster, "user list", "rivven-2")
    orders.check(cluster)
