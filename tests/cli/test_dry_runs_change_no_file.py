"""Generated from the command tree: a command takes nothing away, or has a dry run that changes no file.

A refusal changes no file either. So each dry run gets a stage: a place where the real command would act.
"""

import hashlib
import os
import re
import shlex
import socket
import time
from contextlib import chdir
from typing import NamedTuple

import click
import pytest

from rivven.cluster.metadata.nodes import LEVELS
from rivven.cluster.metadata.partition_state import NO_LEADER
from rivven_cli.main import cli, run
from rivven_client import People
from tests.conformance.client import Client
from tests.conformance.sharing import REJECT, TAKES_LETTERS, Sharer, send_dead_letters
from tests.conformance.transactional import Transactional
from tests.features.erasure.restoring import certificate_after, copy_disk, restore_disk
from tests.features.tiered_storage.backups import (
    FEW_PARTITIONS,
    backed_up,
    flipped,
    key_store,
    wait_for_backup,
)
from tests.features.tiered_storage.conftest import seaweed as seaweed
from tests.features.transforms.modules import import_module
from tests.shipped.broker import ShippedBroker
from tests.shipped.clocks import WallClock
from tests.shipped.cluster import ShippedCluster
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of, api_of, make_tenant
from tests.shipped.waiting import until


def walk(group, path=""):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if not command.hidden and isinstance(command, click.Group):
            yield from walk(command, f"{path}{name} ")
        elif not command.hidden:
            yield f"{path}{name}", any("--dry-run" in each.opts for each in command.params)


HAS_DRY_RUN = dict(walk(cli))

READS = r".*\b(list|describe|status|check|verify|test|usage)"
TAKES_NOTHING_AWAY = {
    "": "produce consume query demo export completion version doctor top connect whoami setup",
    "server": "health init reload reset-password",  # The password is already lost.
    "topic": "export exports import imports",
    "schema": "compatibility contexts create diff mode versions",
    "profile": "create use",
    "config": "defaults sample unit",
    "debug": "bundle",
    "debug log-level": "alter reset",
    "bench": "connections fetch latency produce",
    "log": "dump",
    "rules": "history scan",
    "cache": "create get put",
    "transform": "create logs",
    "wasm": "import key keygen sign trust vendors",
    "user": "create enable",
    "auth": "clear-refusals hash-password try-login",
    "auth token": "create",
    "role": "create grant",
    "authz": "denials explain replay who-can",
    "policy": "schema",
    "tenant": "alter create initialize recover-admin resume",
    "tenant issuer": "create",
    "namespace": "alter create",
    "rbac": "create grant",
    "quota": "alter",
    "cluster": "check-restart check-secret dev join prepare-secret secret",
    "bridge": "allow alter consents export pause resume",
    "tls": "expiry init-ca inspect issue renew verify-config",
    "keys": "certificate certificates export-public-key init passphrase reencrypt rewrap rotate"
    " verify-certificate",
    "erase": "certificate export-public-key",
    "audit": "download save export report search tail",
    "remote": "init-folder import-folder",  # An import deletes only what its own unfinished run has left.
}

FILES = {
    "s.avsc": '"string"',
    "apply.yaml": "topics: [{name: applied}]",
    "rules.yaml": "rules: [{name: m, topics: [t], type: MaskField, config: {fields: [a]}}]",
    "second.yaml": "rules: [{name: o, topics: [t], type: MaskField, config: {fields: [c]}}]",
    "more.yaml": "rules: [{name: n, topics: [t], type: MaskField, config: {fields: [b]}}]",
}
POLICY = "r stream.subscribe stream:acme/prod/t"
SETUP = f"""topic create t i o plain gone; produce plain v; topic delete gone --yes
consume plain --group g --from-beginning --exit-at-end; schema create s s.avsc; rules create -f rules.yaml
rules create -f second.yaml
cache create c --ttl 1h; cache put c k v; transform create m --input-topic i --output-topic o
user create u --generate --group staff; auth token create --name k; role create r --permission topic:t:consume
role grant r user:u; acl create --principal user:u --resource topic:t --action consume --allow
quota alter --user u request_percentage=5; bridge allow b --topics t
topic create erasable --set erasure.enable=true --set cleanup.policy=compact; produce erasable v --key k
role create erasers --permission topic:erasable:erase --grant user:admin; erase erasable --key k --yes
profile create p --from client.properties
tls init-ca --cn CA --dir ca; tls issue --cn client --profile client --dir ca
@prod rbac create {POLICY}; @prod rbac grant r user:u; @prod topic create t
@prod topic export t --to acme/dev
@dev topic import acme/prod/t
@prod tenant issuer create acme {{issuer}} --audience a"""

CASES = {
    "topic add-partitions": "t 3",
    "topic alter": "t --set retention.ms=5",
    "topic create": "new",
    "topic delete": "plain",
    "topic purge": "gone",
    "topic restore": "gone",
    "topic trim": "plain --all",
    "topic unexport": "@prod t --to acme/dev",
    "topic unimport": "@dev t",
    "queue create": "jobs",
    "group alter": "g --set consumer.session.timeout.ms=50000",
    "group delete": "g",
    "group reset-offsets": "g --topic plain --to-earliest",
    "schema delete": "s",
    "profile delete": "p",
    "profile refresh": "p --admin-url https://localhost:1",
    "apply": "-f apply.yaml --name set",
    "cluster alter": "--set log.retention.ms=5",
    "cluster rotate-shared": "",
    "rules apply": "-f more.yaml",
    "rules create": "-f more.yaml",
    "rules delete": "m",
    "rules rollback": "1",
    "cache delete": "c",
    "cache remove": "c k",
    "transaction delete": "idle",
    "transform delete": "m",
    "wasm delete": "n --version 1",
    "wasm distrust": "{vendor}",
    "wasm revoke": "n",
    "source delete": "s",
    "user delete": "u",
    "user demote": "admin",
    "user disable": "u",
    "user groups": "u --remove staff",
    "user passwd": "u",
    "auth token revoke": "k",
    "auth token rotate": "k",
    "session delete": "--principal user:admin",
    "revocation create": "--serial 0b --issuer CN=X",
    "revocation delete": "{revocation}",
    "role delete": "r",
    "role revoke": "r user:u",
    "acl create": "--principal user:u --resource topic:t --action consume --deny",
    "acl delete": "--principal user:u",
    "tenant delete": "acme",
    "tenant erase": "acme",
    "tenant rotate-key": "@prod acme --now",
    "tenant suspend": "acme",
    "namespace delete": "acme/dev",
    "rbac delete": f"@prod {POLICY}",
    "rbac revoke": "@prod r user:u",
    "quota delete": "--user u request_percentage",
    "bridge revoke": "b",
    "keys shred": "--topic plain",
    "erase records": "erasable --key k",
    "erase cancel": "{order}",
    "tls crl": "--dir ca --revoke ca/client.crt",
}
"""The arguments with which each command would change something. `@prod` is a tenant's login."""


class Case(NamedTuple):
    arguments: str
    says: str
    """A pattern for what the dry run prints. It fits only if the command has found something to do."""


WITH_UNFINISHED_WORK = {
    "group redrive": Case("workers --topic work", r"sent\W+1\b"),
    "transaction abort": Case("open", "would abort"),
    "tenant issuer delete": Case("@prod acme {issuer}", "would delete issuer"),
}
WITH_A_SOURCE = {
    "schema import": Case(
        "--from {source_url}/registry --from-ca {source_ca} --from-user admin --from-password-file password",
        "Would copy 1 of 1 versions",
    ),
    "bridge create": Case("second --from {login} --topics unmirrored", "would create the bridge second"),
    "bridge delete": Case("first", "would delete the bridge first"),
    "bridge promote": Case("first", "would promote the bridge first, whose lag is 0"),
}
IN_TROUBLE = {
    "keys start-over": Case("--topic keyless", "would give up the records of keyless"),
    "erase tombstones": Case("{order}", "would write 1 tombstones"),
    "erase reapply": Case("erased.json --public-key erasure.pub", "would erase 1 records"),
    "cluster trust-clock": Case("1", "would go by the clock of node 1"),
}
WITH_A_NEW_PROVIDER = {"keys move": Case("", "would move node 1")}
AFTER_A_DISK_FAULT = {
    "log repair": Case("{data}", "would give up 1 part"),
    "cluster restore": Case("--config {new_config} --keyring {keyring}", "topics can be restored"),
}
IN_A_CLUSTER = {
    "cluster admit": Case("5", "node 5 would be admitted"),
    "cluster drain": Case("1", r"node 1 would be draining; [1-9]\d* replicas have to move"),
    "cluster elect": Case("--topic leaderless --unclean", "1 partitions would have a new leader"),
    "cluster rebalance": Case("", r"[1-9]\d* partitions would move"),
    "cluster recover": Case("--config {stopped_config}", "Node 4 becomes the only voter"),
    "cluster remove": Case("4 --force", "node 4 would be removed"),
    "cluster replace": Case("4 --force", "node 4 would be replaced"),
    "cluster shrink": Case("--to 3", r"nodes \[4, 5\] would be drained and removed"),
    "cluster upgrade": Case("", f"would be at level {LEVELS[1]}"),
}


def test_every_destructive_command_has_a_dry_run_with_a_test_case():
    harmless = {
        f"{noun} {verb}".strip() for noun, verbs in TAKES_NOTHING_AWAY.items() for verb in verbs.split()
    }
    lacking = {path for path, has in HAS_DRY_RUN.items() if not has and not re.fullmatch(READS, path)}
    assert lacking == harmless
    tested = {*CASES, *WITH_UNFINISHED_WORK, *WITH_A_SOURCE, *IN_TROUBLE, *AFTER_A_DISK_FAULT, *IN_A_CLUSTER}
    tested |= WITH_A_NEW_PROVIDER.keys()
    assert {path for path, has in HAS_DRY_RUN.items() if has} == tested


RESTLESS = ("audit", "durable-ends", "log-checkpoint")
"""What changes in a running broker's data directory anyway: the audit trail, and the checkpoints of logs."""

NO_PERIODIC_AUDIT_HEAD = "import rivven.app.audit.auditing\nrivven.app.audit.auditing.PERIOD_SECONDS = 3600"
"""Otherwise a broker stores its audit trail's head in the metadata every minute, perhaps during a dry run."""


class Stage:
    """A broker that has just started, and the folder in which one types. All files below it are watched."""

    def __init__(self, broker, folder):
        self.broker, self.folder = broker, folder
        self.names = {}
        """The values of the placeholders in a line."""
        with Client(broker.connection()) as client:
            offsets = str(client.topic_id("__consumer_offsets"))
        trails = [each.name for each in broker.data.glob("partitions/*") if offsets not in each.name]
        self.restless = [*trails, broker.log.name, *RESTLESS]
        """Parts of the names of the files that are not watched, because they hear of every login."""
        broker.connection().librdkafka_file(folder / "client.properties")

    def type(self, line):
        words = shlex.split(line.format_map(self.names))
        login = next((word for word in words if word.startswith("@")), "client")
        target = ["--command-config", f"{login}.properties", "--admin-url", self.broker.admin_url()]
        with chdir(self.folder), pytest.MonkeyPatch.context() as patch:
            patch.setenv("XDG_CONFIG_HOME", str(self.folder / "home"))
            return run([*target, "--timeout", "60", *(word for word in words if word[0] != "@")])

    def prepare(self, lines):
        for line in re.split("[;\n]", lines):
            assert self.type(line) == 0, line

    def contents(self):
        """The digest of each file that is not restless, by name."""
        found = {}
        for folder, _, names in os.walk(self.folder):
            for path in (self.folder / folder / name for name in names):
                name = str(path.relative_to(self.folder))
                if path.is_file() and not any(part in name for part in self.restless):
                    try:
                        found[name] = hashlib.sha256(path.read_bytes()).digest()
                    except FileNotFoundError:
                        continue
        return found

    def settle(self):
        """Wait until the brokers have finished what the preparation has set off."""

        def is_still():
            before = self.contents()
            time.sleep(2)
            return self.contents() == before

        until(is_still)

    def changed_by(self, line):
        """Returns the exit code, and the files that changed meanwhile."""
        before = self.contents()
        code = self.type(line)
        after = self.contents()
        return code, {name for name in before | after if before.get(name) != after.get(name)}


class ClusterStage(Stage):
    """Watches the metadata of the running nodes instead of their journals. Of a stopped node, all is watched.

    A dry run adds a journal entry that changes nothing, to make sure that it judges by the newest metadata.
    The file `member` notes how far the journal is applied.
    """

    def __init__(self, cluster):
        super().__init__(cluster[1], cluster.directory)
        self.api = api_of(cluster[1])
        self.restless = []
        for node in (cluster[node_id] for node_id in cluster.running):
            paths = [node.data / name for name in (*RESTLESS, "quorum.journal", "member")]
            self.restless += [str(path.relative_to(self.folder)) for path in (node.log, *paths)]

    def contents(self):
        nodes = self.api.get("/v1/cluster")["nodes"]
        return super().contents() | {
            "the metadata": self.api.get("/v1/metadata")["items"],
            "the members": [(node["id"], node["state"], node["fingerprint"]) for node in nodes],
        }


def check(stage, command, case, capsys):
    capsys.readouterr()
    code, changed = stage.changed_by(f"{command} {case.arguments} --dry-run")
    printed = capsys.readouterr()
    assert code == 0, printed.err
    assert re.search(case.says, printed.out)
    assert not changed


# -- one healthy broker --------------------------------------------------------------------------------------


def leave_work_unfinished(broker):
    """The group `workers` has a dead letter. Of two transactional ids, `open` is in a transaction."""
    with Client(broker.connection()) as client:
        client.create_topic("work")
        client.create_topic("dlq.work", **TAKES_LETTERS)
        assert send_dead_letters(client, "workers", "dlq.work") == 0
        client.produced("work", b"job")
        worker = Sharer(client, "work", "workers")
        assert worker.wait() and worker.acknowledge((0, 0, REJECT)) == 0
        broker.until(lambda: client.values("dlq.work"))
        # A member that timed out would change the offsets log during some dry run.
        assert worker.beat(member_epoch=-1).error_code == 0
        client.create_topic("pending")
        assert Transactional(client, "idle").init() == 0
        producer = Transactional(client, "open")
        assert producer.init() == producer.send("pending", b"v") == 0


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    """A broker with something for most commands to take away."""
    extra = {
        "storage": {"encryption": {"enabled": True}},
        "auth": {"scram": {"iterations": 4096}},
        "authorization": {"authorizers": ["acl", "rbac"]},
        "tenants": {"issuer_networks": ["127.0.0.1/32"]},
    }
    folder, settings = tmp_path_factory.mktemp("stage"), {"delete.topic.grace.ms": 3_600_000}
    made = PlainLoginBroker(folder, settings=settings, extra=extra)
    with (
        made.patch(NO_PERIODIC_AUDIT_HEAD).unharmed() as broker,
        Client(broker.connection()),  # It is the session that `session delete` would end.
        socket.socket() as issuer,
    ):
        issuer.bind(("127.0.0.1", 0))  # The issuer need not answer, but its port must be nobody else's.
        acme = make_tenant(broker, "acme", ("prod", "dev"))
        stage = Stage(broker, folder)
        for namespace in ("prod", "dev"):
            acme.connection(namespace).librdkafka_file(folder / f"@{namespace}.properties")
        for name, text in FILES.items():
            (folder / name).write_text(text)
        with admin_of(broker) as admin:
            for name in ("m", "n"):
                import_module(admin, b"\0asm\1\0\0\0", name)
        api = api_of(broker)
        api.post("/v1/sources/s/reports", {"runner": "r", "state": "stopped"})
        revoked = {"kind": "certificate-serial", "value": "0a", "issuer": "CN=X"}
        stage.names = {
            "vendor": next(api.listing("/v1/wasm/vendors"))["key_id"],
            "revocation": api.post("/v1/revocations", revoked)["id"],
            "issuer": f"https://127.0.0.1:{issuer.getsockname()[1]}",
        }
        leave_work_unfinished(broker)
        stage.prepare(SETUP)
        stage.names["order"] = api.get("/v1/erasures")["items"][0]["id"]
        yield stage


@pytest.mark.slow
@pytest.mark.parametrize("command", CASES)
def test_a_dry_run_changes_no_file(stage, command, capsys):
    check(stage, command, Case(CASES[command], says=r"\w"), capsys)


@pytest.mark.slow
@pytest.mark.parametrize("command", WITH_UNFINISHED_WORK)
def test_cli_dry_run_against_unfinished_operations_changes_no_file(stage, command, capsys):
    check(stage, command, WITH_UNFINISHED_WORK[command], capsys)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line", ["user create other --generate", "group reset-offsets g --topic plain --to-earliest --yes"]
)
def test_dry_run_test_harness_detects_the_file_changes_of_a_real_run(stage, line):
    code, changed = stage.changed_by(line)
    assert code == 0 and changed


@pytest.mark.slow
@pytest.mark.parametrize("command", WITH_A_NEW_PROVIDER)
def test_dry_run_of_a_move_creates_no_keyring(stage, command, capsys):
    moving = {"file": {"path": str(stage.folder / "new" / "keyring")}, "previous": {"key_source": "file"}}
    stage.broker.change(storage={"encryption": {"enabled": True, **moving}})
    try:
        check(stage, command, WITH_A_NEW_PROVIDER[command], capsys)
    finally:
        stage.broker.change(storage={"encryption": {"enabled": True}})


# -- a broker and its source ---------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def bridged(tmp_path_factory):
    """The bridge `first` has caught up, and the source has a schema. The files of both are watched."""
    folder = tmp_path_factory.mktemp("bridged")
    with (
        ShippedBroker(folder / "source").unharmed() as source,
        ShippedBroker(folder / "target").unharmed() as target,
    ):
        at_source, stage = Stage(source, source.directory), Stage(target, folder)
        stage.restless += at_source.restless
        (source.directory / "s.avsc").write_text(FILES["s.avsc"])
        at_source.prepare(
            "topic create mirrored unmirrored; produce mirrored v; schema create unmirrored-value s.avsc\n"
            "bridge allow b --topics * --client-dir login"
        )
        (folder / "password").touch(0o600)
        (folder / "password").write_text(source.admin.password)
        stage.names = {
            "source_url": source.admin_url(),
            "source_ca": source.pki.ca,
            "login": source.directory / "login/client.properties",
        }
        stage.prepare("bridge create first --from {login} --topics mirrored")
        target.until(lambda: api_of(target).get("/v1/bridges/first")["lag"] == 0)
        stage.settle()
        yield stage


@pytest.mark.nightly
@pytest.mark.parametrize("command", WITH_A_SOURCE)
def test_cli_dry_run_of_bridge_commands_changes_no_file_on_source_or_target(bridged, command, capsys):
    check(bridged, command, WITH_A_SOURCE[command], capsys)


# -- a broker that waits for its operator --------------------------------------------------------------------


def bring_an_erased_record_back(stage):
    """Leaves the certificate and its public key in the stage's folder."""
    stage.prepare(
        "topic create back --set erasure.enable=true --set message.timestamp.type=LogAppendTime\n"
        "produce back v --key k; role create back --permission topic:back:erase --grant user:admin"
    )
    copy_disk(stage.broker)
    with admin_of(stage.broker) as admin:
        [order] = admin.erase(admin.find_records(["back"], People(keys=["k"]), dead_letters=False))
        (stage.folder / "erased.json").write_bytes(certificate_after(admin, order))
        (stage.folder / "erasure.pub").write_text(admin.erasure_key())
    restore_disk(stage.broker)


@pytest.fixture(scope="module")
def troubled(tmp_path_factory):
    """A topic has lost its keys, a restore has brought an erased record back, an erasure needs tombstones,
    and the clock has leaped.
    """
    folder, encrypted = tmp_path_factory.mktemp("troubled"), {"storage": {"encryption": {"enabled": True}}}
    broker = ShippedBroker(folder, settings={"erasure.wait.ms": 0}, extra=encrypted)
    clock = WallClock(broker)
    with broker.unharmed():
        stage = Stage(broker, folder)
        bring_an_erased_record_back(stage)
        stage.prepare("topic create keyless; produce keyless v")
        with Client(broker.connection()) as client:
            keys = key_store(broker) / f"topics/{client.topic_id('keyless')}.keys"
        assert broker.stop() == 0
        keys.unlink()
        broker.start()

        stage.prepare(
            "topic create people --set erasure.enable=true --set cleanup.policy=compact\n"
            """produce people '{{"who": "ann"}}' --key k\n"""
            "role create erasers --permission topic:people:erase --grant user:admin\n"
            "erase people --field who=ann --yes"
        )
        api = api_of(broker)
        order = stage.names["order"] = api.get("/v1/erasures")["items"][0]["id"]
        broker.until(lambda: api.get(f"/v1/erasures/{order}")["state"] == "needs_tombstones")

        clock.set(2 * 3600)
        broker.until((broker.data / "clock-hold").exists)
        stage.settle()
        yield stage


@pytest.mark.nightly
@pytest.mark.parametrize("command", IN_TROUBLE)
def test_cli_dry_run_against_a_degraded_broker_changes_no_file(troubled, command, capsys):
    check(troubled, command, IN_TROUBLE[command], capsys)


# -- a stopped broker and its backup -------------------------------------------------------------------------


@pytest.fixture(scope="module")
def damaged(tmp_path_factory, seaweed):
    """A stopped broker has a damaged batch and a backup. A new one has only its configuration."""
    folder, remote = tmp_path_factory.mktemp("damaged"), seaweed.settings(backup=True, backup_interval=0.5)
    with ShippedBroker(folder / "old", settings=FEW_PARTITIONS, extra=backed_up(remote)).unharmed() as old:
        stage = Stage(old, folder)
        stage.prepare("topic create t; produce t v")
        with Client(old.connection()) as client:
            segment = old.data / f"partitions/{client.topic_id('t')}-0/{0:020d}.log"
        wait_for_backup(old)
    segment.write_bytes(flipped(segment.read_bytes(), -1))
    new = ShippedBroker(folder / "new", settings=FEW_PARTITIONS, extra=backed_up(remote))
    stage.restless = []  # No broker runs.
    stage.names = {"data": old.data, "new_config": new.config_path, "keyring": key_store(old) / "keyring"}
    return stage


@pytest.mark.nightly
@pytest.mark.parametrize("command", AFTER_A_DISK_FAULT)
def test_a_dry_run_after_a_disk_fault_changes_no_file_and_no_object(damaged, seaweed, command, capsys):
    def objects():
        return {key: seaweed.read(key) for key in seaweed.keys("")}

    before = objects()
    check(damaged, command, AFTER_A_DISK_FAULT[command], capsys)
    assert before and objects() == before


# -- a cluster -----------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def clustered(tmp_path_factory):
    """Nodes 1 to 3 run at a level that can be raised, and node 1 has more than its share of replicas.

    Node 4 has crashed with the only in-sync replica of `leaderless`. Node 5 waits for its admission.
    """
    cluster = ShippedCluster(tmp_path_factory.mktemp("clustered"))
    cluster.patch(1, f"from rivven.cluster.metadata import nodes\nnodes.LEVELS = (1, {LEVELS[1] - 1})")
    for node_id in (2, 3):
        cluster.patch(node_id, NO_PERIODIC_AUDIT_HEAD)
    with cluster:
        cluster.add(4).start()
        cluster.wait_whole()
        cluster.create_topic(name="crowded", replicas=[[1]] * 6)
        cluster.create_topic(name="leaderless", replicas=[[4, 1]], min_insync_replicas=1)
        assert cluster[1].stop() == 0
        cluster.until(lambda: cluster.partitions("leaderless")[0].isr_nodes == [4])
        cluster[4].kill()
        cluster.patch(1, NO_PERIODIC_AUDIT_HEAD)
        cluster.change(1, enrolment="approve")
        cluster.start(1)
        cluster.until(lambda: cluster.partitions("leaderless")[0].leader_id == NO_LEADER)

        cluster.add(5, join=[cluster.sections[1]["listener"]["bind"]]).spawn()
        api = api_of(cluster[1])
        cluster.until(lambda: any(node["state"] == "waiting" for node in api.get("/v1/cluster")["nodes"]))
        assert api.get("/v1/cluster")["level"] < LEVELS[1]
        stage = ClusterStage(cluster)
        stage.names = {"stopped_config": cluster[4].config_path}
        # Otherwise node 1 would get these leaderships back in the middle of some test.
        cluster.until(lambda: stage.type("cluster elect --topic __consumer_offsets") == 0)
        stage.settle()
        yield stage


@pytest.mark.nightly
@pytest.mark.cluster
@pytest.mark.parametrize("command", IN_A_CLUSTER)
def test_a_dry_run_in_a_cluster_changes_no_file_and_no_metadata(clustered, command, capsys):
    check(clustered, command, IN_A_CLUSTER[command], capsys)


@pytest.mark.nightly
@pytest.mark.cluster
def test_dry_run_check_in_a_cluster_detects_the_changes_of_a_real_run(clustered):
    code, changed = clustered.changed_by("user create other --generate")
    assert code == 0 and "the metadata" in changed
