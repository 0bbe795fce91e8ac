"""Three encrypted nodes with tenants, a transform, a bridge, a bucket and erasures, as a release leaves them.

`python -m tests.golden.released.features COMMIT` writes the archive with the code of that commit. It holds
the nodes' directories after a kill, the directory of the bridge's source, and the objects of the bucket.
"""

import json
import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from rivven_client.admin.http import path
from tests.conformance.client import Client
from tests.durability.transacting import AnyNode
from tests.features.data_rules.canary import CARDS, make_reader, order
from tests.features.tiered_storage.backups import FEW_PARTITIONS, SCHEMA, commit, topic_id, wait_for_backup
from tests.features.tiered_storage.seaweed import Seaweed
from tests.features.tiered_storage.tiered import QUICK, TIERED, produce, segments
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.features.transforms.runners import CommittedReader, transform_runner
from tests.golden.released import unfinished
from tests.golden.released.sites import (
    CLUSTER_SECRET,
    HERE,
    initialise,
    program_with_clock,
    write_archive,
    write_node_key,
)
from tests.shipped.broker import ADMIN, ShippedBroker, unpack
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import execute
from tests.shipped.connection import Account
from tests.shipped.earlier import program_of
from tests.shipped.erasures import NO_WAIT, wait_for_order
from tests.shipped.tenants import ShippedTenant, admin_of, api_of, make_tenant

SOURCE_ADDRESS = "127.0.0.1:9871"
"""The bridge has stored it. It lies below the ports that other tests take."""

PREFIX = "released/"
TENANTS = ("acme", "globex")
OLD = [b"old record %d " % number * 20 for number in range(300)]
PEOPLE = [unfinished.ERASED_BY_RELEASE, *OLD[:100], unfinished.ERASED_AFTER_UPGRADE, *OLD[100:]]
TOKENS = CARDS | {"name": "tokens", "config": {"fields": ["card"], "mask_patterns": {"card": "{token}"}}}

# S3 refuses a client whose clock is wrong, so the nodes run on today's, and nothing may expire.
FOR_EVER = {"log.retention.ms": -1, "offsets.retention.minutes": 2**31 - 1}
ENCRYPTED = {"encryption": {"enabled": True}}


class Features:
    """The configured cluster and the source of its bridge. Neither runs yet."""

    def __init__(self, directory, seaweed, settings=None):
        self.directory, self.seaweed, self.notes = directory, seaweed, {}
        remote = seaweed.settings(prefix=PREFIX, backup=True, backup_interval=0.5)
        self.cluster = ShippedCluster(
            directory,
            settings=FEW_PARTITIONS | QUICK | FOR_EVER | (settings or {}),
            extra={"storage": ENCRYPTED | {"remote": remote}},
        )
        self.cluster.secret_path.write_bytes(CLUSTER_SECRET)
        listener = {"name": "sasl_plaintext", "protocol": "sasl_plaintext", "bind": SOURCE_ADDRESS}
        self.source = ShippedBroker(
            directory / "source", settings=FOR_EVER, extra={"storage": ENCRYPTED, "listeners": [listener]}
        )
        execute(["rm", "-rf", *self.stored()], check=True)

    def stored(self):
        return sorted(self.directory.glob("*/broker-data*"))

    @contextmanager
    def running(self):
        self.source.admin = Account(ADMIN, self.notes["source password"])
        for node_id, node in self.cluster.nodes.items():
            node.admin = Account(ADMIN, self.notes["password"])
            write_node_key(node.data, node_id)
        with self.source, self.cluster:
            yield self

    def tenant(self, name, node_id=1):
        return ShippedTenant(self.cluster[node_id], name, "alice", self.notes[name]["password"])

    def unpack(self, commit):
        self.commit = commit
        for part in HERE.glob(f"{commit}-features*.tar.xz"):
            with tarfile.open(part) as archive:
                unpack(archive, self.directory)
        self.notes = json.loads((self.directory / "notes.json").read_text())
        for key in self.seaweed.keys(PREFIX):  # The metadata names the prefix, so all tests share it.
            self.seaweed.delete(key)
        for key, file in self.notes["objects"].items():
            self.seaweed.write(PREFIX + key, (self.directory / "bucket" / file).read_bytes())
        addresses = [section["listener"]["bind"] for section in self.cluster.sections.values()]
        self.cluster.change(1, join=addresses[1:])  # The stored addresses are those of another day.
        # The consent lasts a year, so the source's clock goes on from the day of writing.
        self.source.program = program_with_clock(self.source.directory, self.notes["ended_ns"])
        self.source.change(server={}, admin={"enabled": False})
        return self

    def source_client(self):
        return Client(self.source.connection("sasl_plaintext"))

    @contextmanager
    def transforming(self):
        """Runs `rivven connect`, and yields a reader of the transform's output."""
        with ExitStack() as stack:
            runner = stack.enter_context(transform_runner(self.cluster[1], self.directory / "runner"))
            yield stack.enter_context(CommittedReader(self.cluster.connection(), "cleaned"))
            assert runner.stop() == 0, runner.logged()


def fill_tenant(features, name):
    """Both tenants use the same names. Returns what a test needs to log in."""
    tenant = make_tenant(features.cluster[1], name, quotas={"topics": 50})
    with tenant.admin() as admin, Client(tenant.connection()) as client:
        admin.create_topic("masked-orders", partitions=1)
        admin.apply_data_rules([TOKENS])
        admin.register_schema("invoices-value", SCHEMA)
        reader = make_reader(client, admin, realm=f"{name}/prod")
    produce(tenant.connection(), "masked-orders", [order(number, name.encode()) for number in (1, 2)])
    commit(tenant.connection(), "billing", "masked-orders", 1)
    with CommittedReader(features.cluster.connection(account=reader), "masked-orders") as masked:
        features.cluster.until(lambda: len(masked.values()) == 2)
        shown = [value.decode() for value in masked.values()]
    return {"password": tenant.password, "reader": [reader.user, reader.password], "masked": shown}


def fill_transform(features, admin):
    for topic in ("raw", "cleaned"):
        features.cluster.create_topic(name=topic)
    import_module(admin, guests.drop(b"noise"), "clean")
    admin.deploy_transform("clean", input="raw", outputs=["cleaned"], start="earliest")
    produce(features.cluster.connection(), "raw", [b"first", b"noise", b"second"])
    with features.transforming() as output:
        features.cluster.until(lambda: output.values() == [b"first", b"second"])


def fill_bridge(features, admin):
    """The mirror inherits a mask. Returns the login of a reader who may not lift it."""
    source = api_of(features.source)
    source.put(path("rules"), {"rules": [CARDS]})
    with features.source_client() as client:
        client.produced(client.create_topic("masked-copies"), order(1), order(2))
        assert client.commit("shipping", "masked-copies", 1) == 0
    body = {"name": "copies", "topics": ["masked-copies"], "unmask": ["cards"]}
    consent = source.post(path("bridge-consents"), body)
    account = Account(f"rivven-token:{consent['token_id']}", consent["kafka_password"])
    login = features.source.connection("sasl_plaintext", account)
    file = login.librdkafka_file(features.directory / "source.properties")
    admin.create_bridge("copies", file, topics=["masked-copies"], groups=["shipping"])
    copied = {"lag": 0, "copied_groups": 1}
    features.cluster.until(lambda: copied.items() <= admin.bridge_status("copies").items())
    with features.cluster.client(1) as client:
        reader = make_reader(client, admin)
    return [reader.user, reader.password]


def fill_tiered_topic(features, name, values, **settings):
    """At least the first half of the values ends up in the bucket alone."""
    cluster = features.cluster
    cluster.create_topic(name=name, **TIERED, **settings)
    produce(cluster.connection(), name, values)
    tiered = topic_id(cluster[1], name)

    def first_local_offset():
        return min(min(segments(node, tiered), default=0) for node in cluster.nodes.values())

    cluster.until(lambda: first_local_offset() > len(values) // 2)


def fill_people(features):
    """Both orders are about records in the bucket. The second has started, and waits for a killed node."""
    cluster, api = features.cluster, api_of(features.cluster[1])

    def kill_a_follower():
        wait_for_backup(cluster[1])
        cluster[2 if cluster.quorum().leader_id == 3 else 3].kill()

    fill_tiered_topic(features, "people", PEOPLE, erasure_enable="true")
    with AnyNode([node.connection() for node in cluster.nodes.values()]) as client:
        notes = unfinished.fill_erasures(api, client, "people", kill_a_follower)
    wait_for_order(api, notes["open"], lambda order: order["state"] == "running")
    return notes


def write(commit, program, directory, seaweed):
    features = Features(directory, seaweed, NO_WAIT)
    cluster, notes = features.cluster, features.notes
    for broker in (features.source, *cluster.nodes.values()):
        broker.program = program
    notes["password"] = initialise(cluster[1], program)
    notes["source password"] = initialise(features.source, program)
    with features.running(), admin_of(cluster[1]) as admin:
        fill_transform(features, admin)
        notes["reader"] = fill_bridge(features, admin)
        fill_tiered_topic(features, "tiered", OLD)
        for name in TENANTS:
            notes[name] = fill_tenant(features, name)
        notes["erasures"] = fill_people(features)
    (directory / "bucket").mkdir()
    notes["objects"] = {}
    for number, key in enumerate(seaweed.keys(PREFIX)):
        notes["objects"][key.removeprefix(PREFIX)] = str(number)
        (directory / "bucket" / str(number)).write_bytes(seaweed.read(key))
    (directory / "notes.json").write_text(json.dumps(notes | {"ended_ns": time.time_ns()}))
    # Encrypted data does not compress, and one archive would exceed the repository's bound on a file.
    write_archive(f"{commit}-features", directory, (*features.stored(), directory / "notes.json"))
    write_archive(f"{commit}-features-bucket", directory, [directory / "bucket"])


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place, Seaweed(Path(place, "seaweed")) as server:
        write(sys.argv[1], program_of(sys.argv[1], Path(place)), Path(place, "features"), server)
