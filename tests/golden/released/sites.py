"""The three installations whose directories a release leaves in archives, and what it stores in them.

`python -m tests.golden.released.sites COMMIT [KIND...]` writes the archives with the code of that commit.
They hold no signing key in the clear: the plain ones have no audit trail, and the keys of nodes and of
erasure certificates are put in afterwards. Passwords, tokens and keyrings were made for these tests alone.
"""

import base64
import json
import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec

from rivven.protocol import messages as m
from rivven.tls import pki
from rivven_client.admin import rest
from tests.conformance.client import batch
from tests.conformance.member import Member, classic_join
from tests.conformance.sharing import ACCEPT, REJECT, RELEASE, Sharer, configure, send_dead_letters
from tests.conformance.streaming import Thread, converge, internal, part
from tests.conformance.transactional import Transactional, settled, worst
from tests.durability.transacting import AnyNode
from tests.features.tiered_storage.tiered import alter
from tests.golden.released import access, unfinished
from tests.shipped.broker import ADMIN, ShippedBroker, unpack
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import execute
from tests.shipped.connection import Account, Connection
from tests.shipped.earlier import program_of, write_program
from tests.shipped.issuer import ScriptedIssuer
from tests.shipped.pki import make_pki
from tests.shipped.ports import free_ports
from tests.shipped.tenants import api_of
from tests.shipped.wal import WIDE, lose_unsynced, make_live

HERE = Path(__file__).parent
KINDS = ("one-killed", "two-processes", "three-encrypted")
PROTOCOL = "sasl_plaintext"
CLUSTER_SECRET = base64.b64encode(b"the secret of a test, 32 bytes..")
ERASURE_KEY = b"the erasure key of a test......."
TEN_MINUTES_MS = 600_000
SETTINGS = {
    f"group.{kind}.{bound}session.timeout.ms": TEN_MINUTES_MS
    for kind in ("consumer", "share", "streams")
    for bound in ("", "max.")
} | {"group.streams.initial.rebalance.delay.ms": 0, "delete.topic.grace.ms": 86_400_000}
SETTINGS |= unfinished.ERASURES_WAIT
SETTINGS["connection.failed.authentication.delay.ms"] = 0  # It would double with each revoked login.

BEFORE_ALL_ARCHIVES = datetime(2025, 1, 1, tzinfo=UTC)

# Transactions, their ids and grace periods end by the time of day, so the broker's clock goes on from the day
# of writing.
EARLIER_CLOCK = """
import time
true_ns = time.time_ns
time.time_ns = lambda: true_ns() - {behind_ns}
time.time = lambda: time.time_ns() / 1e9
"""

# After its start, a broker would hold the open erasure order for the order's whole wait once more.
SHORT_HOLD = """
import sys
if "server" in sys.orig_argv or sys.orig_argv[-1].startswith("node-"):
    from rivven.features.erasure import schedule
    schedule.HOLD_MS_MAX = 1000
"""

# The supervisor gives a new process an empty directory, so the key of that one cannot be put there before.
KEY_OF_THE_SECOND_PROCESS = """
import sys
from cryptography.hazmat.primitives.asymmetric import ec
if sys.orig_argv[-1] == "node-1001":
    ec.generate_private_key = lambda curve: ec.derive_private_key(1001, curve)
"""

SMALL_WRITE_AHEAD_LOG = """
from rivven.log import wal
wal.FILE_BYTES = 4 << 20
"""


class Site:
    """The configured brokers of one kind of installation. None of them runs yet."""

    def __init__(self, kind, directory):
        self.kind, self.directory, self.notes = kind, directory, {}
        self._configure()
        make_pki(self.brokers[0].pki.ca.parent, since=BEFORE_ALL_ARCHIVES)  # The brokers' clock is earlier.

    def _configure(self):
        kind, directory, extra = self.kind, self.directory, {}
        if kind == "three-encrypted":
            extra["storage"] = {"encryption": {"enabled": True}}
            self.cluster = cluster = ShippedCluster(
                directory, settings=SETTINGS, protocols=(PROTOCOL,), extra=extra
            )
            cluster.secret_path.write_bytes(CLUSTER_SECRET)
            self.brokers = list(cluster.nodes.values())
            self.homes = {key: node.data for key, node in cluster.nodes.items()}
            return
        extra["audit"] = {"enabled": False}
        broker = ShippedBroker(directory / "node-1", settings=SETTINGS, protocols=(PROTOCOL,), extra=extra)
        self.brokers, self.homes, self.cluster = [broker], {}, None
        if kind == "two-processes":
            port = free_ports(6)
            broker.change(
                listeners=[{"name": PROTOCOL, "protocol": PROTOCOL, "bind": f"127.0.0.1:{port}"}],
                admin={"bind": f"127.0.0.1:{port + 2}"},
                processes={"count": 2, "port_step": 3, "peer_port": port + 1},
            )
            self.homes = {1: broker.data, 1001: broker.data / "processes" / "1001"}

    def stored(self):
        return sorted(self.directory.glob("node-*/broker-data*"))

    def remove_stored(self):
        execute(["rm", "-rf", *self.stored()], check=True)

    def write_node_keys(self):
        for node_id, home in self.homes.items():
            if home.parent.exists():
                write_node_key(home, node_id)

    def write_erasure_key(self):
        if self.kind == "three-encrypted":
            return  # It makes a key of its own, which its key stores encrypt.
        for home in list(self.homes.values()) or [self.brokers[0].data]:
            if home.exists():
                (home / "record-erasure.key").touch(0o600)
                (home / "record-erasure.key").write_bytes(ERASURE_KEY)

    def leader_of(self, client, topic):
        """A client of the node that leads partition 0."""
        leader = client.describe_topic(topic).partitions[0].leader_id
        return AnyNode([self.connections[sorted(self.homes or [1]).index(leader)]])

    @contextmanager
    def running(self, program):
        """Yields a client that offers each request to all nodes."""
        with ExitStack() as stack:
            self.issuer = stack.enter_context(ScriptedIssuer(self.brokers[0].pki))
            for broker in self.brokers:
                broker.change(auth=access.auth_section(self.issuer))
                broker.program, broker.admin = program, Account(ADMIN, self.notes["password"])
                broker.spawn()
                stack.callback(lambda broker=broker: broker.running and broker.kill())
            for broker in self.brokers:
                broker.wait_until_ready()
            first = self.brokers[0]
            readies = first.ready.get("processes") or [broker.ready for broker in self.brokers]
            self.connections = [
                Connection(each["listeners"][PROTOCOL], None, first.admin) for each in readies
            ]
            yield stack.enter_context(AnyNode(self.connections))

    def restore(self, commit):
        """Unpack the archive. Returns a `rivven` command with the clock of the day of writing."""
        self.remove_stored()
        with tarfile.open(HERE / f"{commit}-{self.kind}.tar.xz") as archive:
            unpack(archive, self.directory)
        self.write_node_keys()
        if self.cluster:  # The stored addresses are those of another day.
            addresses = [section["listener"]["bind"] for section in self.cluster.sections.values()]
            self.cluster.change(1, join=addresses[1:])
        self.notes = json.loads((self.directory / "notes.json").read_text())
        if "erasures" in self.notes:
            self.write_erasure_key()
        start_ns = self.notes["ended_ns"] + unfinished.WAIT_MS * 1_000_000
        return program_with_clock(self.directory, start_ns, SHORT_HOLD)


def program_with_clock(directory, start_ns, more_code=""):
    """A `rivven` command whose time of day goes on from `start_ns`. Each process first runs `more_code`."""
    clock = directory / "clock"
    clock.mkdir()
    code = EARLIER_CLOCK.format(behind_ns=time.time_ns() - start_ns) + more_code
    (clock / "sitecustomize.py").write_text(code)
    return write_program(directory / "rivven", clock)


def write_node_key(home, node_id):
    home.mkdir(mode=0o700, exist_ok=True)
    (home / "peer.key").touch(0o600)
    (home / "peer.key").write_bytes(pki.key_pem(ec.derive_private_key(node_id, ec.SECP256R1())))


def initialise(broker, program):
    """Returns the administrator's password."""
    init = ["server", "init", "--config", broker.config_path, "--admin", ADMIN, "-o", "json"]
    return json.loads(execute([program, *init], check=True, timeout=180).stdout)["password"]


def write_archive(name, directory, paths):
    def without_secrets(member):
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        left_out = ("peer.key", "record-erasure.key", "disk-reserve")
        return None if Path(member.name).name in left_out else member

    with tarfile.open(HERE / f"{name}.tar.xz", "w:xz") as archive:
        for path in paths:
            archive.add(path, str(path.relative_to(directory)), filter=without_secrets)


def create(client, name, nodes):
    """The last node leads partition 0, and the first node partition 1. Only three nodes have replicas."""
    kind, factor = m.CreateTopicsRequest, 3 if len(nodes) == 3 else 1
    assignments = [
        kind.CreatableReplicaAssignment(partition_index=index, broker_ids=order[:factor])
        for index, order in enumerate([nodes[::-1], nodes])
    ]
    topic = kind.CreatableTopic(name=name, num_partitions=-1, replication_factor=-1, assignments=assignments)
    assert worst(client.call(kind.__api_key__, 7, kind(topics=[topic], timeout_ms=30_000))) == 0


def fill_transactions(client):
    """In `ledger`: committed and aborted ones of both protocols, then two that stay open."""
    opened = {}
    for protocol in (1, 2):
        producer = Transactional(client, f"writer-{protocol}", protocol)
        assert producer.init() == 0
        for offset, (word, commit) in enumerate([(b"committed", True), (b"aborted", False)]):
            assert producer.send("ledger", b"%s %d" % (word, protocol)) == 0
            assert producer.send_offset(producer.name, "ledger", offset) == producer.end(commit) == 0
        opened[protocol] = producer
    for protocol, producer in opened.items():
        assert producer.send("ledger", b"open %d" % protocol) == 0
        assert producer.send_offset(producer.name, "ledger", 2) == 0
    return {
        producer.name: [
            producer.id,
            producer.epoch,
            producer.sequences["ledger", producer.id, producer.epoch],
        ]
        for producer in opened.values()
    }


def fill_groups(client, leader):
    """One group of each kind, named like its topic, with a member that is still there and with progress."""
    joined = classic_join(client, "classic", "classic")
    share = m.SyncGroupRequest.SyncGroupRequestAssignment(member_id=joined.member_id, assignment=b"all of it")
    who = {"group_id": "classic", "generation_id": joined.generation_id, "member_id": joined.member_id}
    assert client.commit("idle", "classic", 5, "half way") == 0
    assert worst(settled(client, 3, m.SyncGroupRequest(assignments=[share], **who))) == 0

    member = Member(client, "consumer", "consumer", instance_id="static")
    assert member.join() == 0
    member.wait_for(2)
    assert member.acknowledge() == member.commit(client.topic_id("consumer"), 0, member.epoch) == 0

    thread = Thread(client, "streams", part("streams", logs=[internal("streams-log")]))
    assert thread.join() == 0
    thread.wait_for(2)
    converge(thread)
    assert thread.commit(client.topic_id("streams"), 0, thread.epoch) == 0

    assert client.produce("share", batch(b"done", b"released", b"accepted", b"released too")).error_code == 0
    assert configure(client, "share", auto_offset_reset="earliest") == 0
    sharer = Sharer(client, "share")
    sharer.connect(leader)
    assert len(sharer.wait()) == 4 and sharer.acknowledge((0, 3, ACCEPT, RELEASE, ACCEPT, RELEASE)) == 0
    return {"classic": who, "consumer": [member.id, member.epoch], "streams": [thread.id, thread.epoch]}


def fill_kept(client, nodes):
    """A deleted topic with records and an offset, and a new topic that has taken its name."""
    create(client, "kept", nodes)
    client.produced("kept", b"read", b"not read yet")
    assert client.commit("keeper", "kept", 1) == client.delete_topic("kept") == 0
    create(client, "kept", nodes)
    client.produced("kept", b"successor")


def fill_letters(client, leader):
    """A rejected record and a given-up one wait for the topic `dlq.jobs`, which does not exist."""
    client.produced("jobs", b"rejected", b"accepted", b"given up")
    assert send_dead_letters(client, "jobs", "dlq.jobs") == 0
    assert configure(client, "jobs", delivery_count_limit=2) == 0
    sharer = Sharer(client, "jobs")
    sharer.connect(leader)
    assert len(sharer.wait()) == 3 and sharer.acknowledge((0, 2, REJECT, ACCEPT, RELEASE)) == 0
    assert sharer.wait() == [(b"given up", 2)] and sharer.acknowledge((2, 2, RELEASE)) == 0
    assert sharer.progress(client) == (0, 2)


def fill_people(site, client):
    """`people` has a record that is erased, one whose order is open, and two that stay."""
    assert alter(client, "people", erasure_enable="true").error_code == 0
    client.produced("people", b"stays", unfinished.ERASED_BY_RELEASE)
    client.produced("people", unfinished.ERASED_AFTER_UPGRADE, b"stays too")
    return unfinished.fill_erasures(api_of(site.brokers[0]), client, "people")


def write(commit, kind, program, directory):
    site = Site(kind, directory)
    site.remove_stored()
    site.notes = {"password": initialise(site.brokers[0], program)}
    site.write_node_keys()
    site.write_erasure_key()
    with site.running(program) as client, AnyNode(site.connections[-1:]) as leader:
        nodes = list(site.homes) or [1]
        site.brokers[0].until(lambda: len(client.metadata().brokers) == len(nodes))
        if site.cluster:
            site.cluster.wait_whole()
        for name in ("ledger", "classic", "consumer", "streams", "share", "jobs", "later", "people"):
            create(client, name, nodes)
        site.notes["access"] = access.fill(
            site.brokers[0], site.connections[0], site.issuer, int(time.time()) - 1
        )
        access.restrict(site.brokers[0], site.connections[0], site.issuer, site.notes["access"])
        site.notes["erasures"] = fill_people(site, client)
        if kind == "one-killed":  # The power fails, and the last records are only in the write-ahead log.
            make_live(site.connections[0], client.create_topic("wide", WIDE), *site.brokers)
        assert client.produce("ledger", batch(b"elsewhere"), partition=1).error_code == 0
        fill_kept(client, nodes)
        fill_letters(client, leader)
        site.notes |= {"groups": fill_groups(client, leader), "producers": fill_transactions(client)}
        login = {"servers": site.connections[0].bootstrap, "auth": (ADMIN, site.notes["password"])}
        unfinished.fill_waiting_jobs(client, leader, "later", login | {"tls": False})
        order = rest.get_erasure(api_of(site.brokers[0]), site.notes["erasures"]["open"])
        assert order["state"] == "waiting", "the writer was too slow"
        queue_id = client.topic_id("later")
        for broker in site.brokers:
            if kind == "one-killed":
                broker.kill()
                assert queue_id in lose_unsynced(broker)
            else:
                broker.end()
    (directory / "notes.json").write_text(json.dumps(site.notes | {"ended_ns": time.time_ns()}))
    write_archive(f"{commit}-{kind}", directory, (*site.stored(), directory / "notes.json"))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        writer = program_of(sys.argv[1], Path(place))
        Path(place, f"source-{sys.argv[1]}", "sitecustomize.py").write_text(
            KEY_OF_THE_SECOND_PROCESS + SMALL_WRITE_AHEAD_LOG
        )
        for each in sys.argv[2:] or KINDS:
            write(sys.argv[1], each, writer, Path(place, each))
