"""The previous release opens and verifies all that this version leaves at a clean stop after heavy use.

That is the promise of "Downgrade" in docs/operate/upgrade.md, for a single node and a cluster whose level
was not raised. The test then upgrades again, because whatever this version keeps beside the logs must not
hide what the release has written meanwhile.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path
from typing import NamedTuple

import pytest

from rivven import __version__
from rivven.audit.repeated_change_counts import WRITTEN_FIRST
from rivven.protocol import messages as m
from rivven.shards.live_records import INDEX_AFTER_MIN, INDEX_HEADER, tail_length
from tests.conformance.bearer import put
from tests.conformance.client import read_all
from tests.conformance.scram import scram_hash
from tests.conformance.sharing import ACCEPT, RELEASE, Sharer, configure
from tests.conformance.transactional import Transactional, settled, stable_offset, worst
from tests.conformance.web import web_of
from tests.durability.transacting import PROTOCOL, AnyNode, read_by_librdkafka
from tests.golden.released.access import set_sha_512_password
from tests.golden.released.sites import create, initialise
from tests.shipped.broker import ADMIN, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute
from tests.shipped.connection import Account
from tests.shipped.earlier import (
    ELEVENTH_RELEASE,
    NINTH_RELEASE,
    RELEASED,
    TENTH_RELEASE,
    TWELFTH_RELEASE,
    program_of,
)
from tests.shipped.tenants import api_of
from tests.shipped.wal import WIDE, make_live

pytestmark = [pytest.mark.slow, pytest.mark.timeout(480)]

RELEASED_LEVEL = 11
COMMITS = 100
"""Each has an offset for every partition of the wide topic."""
TRANSACTIONS = 60
JOBS = 60
OLD_PASSWORD, NEW_PASSWORD = "The old pass-word 1", "The new pass-word 2"
SETTINGS = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}
SMALL_AUDIT_FILES = {"allowed": "each", "rotation": {"max_bytes": 65_536}}


class Release(NamedTuple):
    commit: str
    version: str


PREVIOUS = Release(RELEASED, "0.10.0")
TWELFTH = Release(TWELFTH_RELEASE, "0.9.3")
ELEVENTH = Release(ELEVENTH_RELEASE, "0.9.2")
TENTH = Release(TENTH_RELEASE, "0.9.1")
NINTH = Release(NINTH_RELEASE, "0.9.0")


class Installation:
    """A single node or three, in directories that the release has initialised."""

    def __init__(self, directory: Path, release: Release, size: int, encrypted: bool, auth: dict) -> None:
        self.release = release
        self.released = program_of(release.commit, directory)
        extra = {"auth": auth, "audit": SMALL_AUDIT_FILES, "storage": {"encryption": {"enabled": encrypted}}}
        options = {"settings": SETTINGS, "protocols": (PROTOCOL,), "extra": extra}
        if size == 1:
            self.cluster = None
            self.nodes = [ShippedBroker(directory / "node", **options)]
        else:
            self.cluster = ShippedCluster(directory, size, **options)
            self.nodes = list(self.cluster.nodes.values())
        first = self.nodes[0]
        execute(["rm", "-rf", *first.directory.glob("broker-data*")], check=True)
        admin = Account(ADMIN, initialise(first, self.released))
        for node in self.nodes:
            node.admin = admin

    @contextmanager
    def running(self, *programs: Path) -> Iterator[AnyNode]:
        """Run these versions on the nodes in turn during the block, and stop them cleanly."""
        with ExitStack() as stack:
            for node, program in zip(self.nodes, cycle(programs)):
                node.program = program
                node.spawn()
                stack.callback(lambda node=node: node.running and node.kill())
            for node in self.nodes:
                node.wait_until_ready()
            if self.cluster:
                self.cluster.wait_whole()
                assert api_of(self.nodes[0]).get("/v1/cluster")["level"] == RELEASED_LEVEL
            for node in self.nodes:
                version = __version__ if node.program == RIVVEN else self.release.version
                assert api_of(node).get("/v1/cluster")["version"] == version
            self.connections = [node.connection(PROTOCOL) for node in self.nodes]
            with AnyNode(self.connections) as client:
                yield client
            for node in self.nodes:
                node.end()

    def leader_of(self, topic: str) -> AnyNode:
        leader = self.cluster.leader(topic) if self.cluster else 1
        return AnyNode([self.connections[leader - 1]])

    def verify_with_release(self) -> None:
        for node in self.nodes:
            execute([self.released, "log", "verify", node.data], check=True)
            trail = ["audit", "verify", node.data / "audit", "-o", "json"]
            by_release = json.loads(execute([self.released, *trail], check=True).stdout)
            by_this_version = json.loads(execute([RIVVEN, *trail], check=True).stdout)
            assert by_release["lines"] == by_this_version["lines"]


class Usage:
    """Commits, transactions and jobs, with what the brokers must answer about them afterwards."""

    def __init__(self, installation: Installation) -> None:
        self.installation = installation
        self.offset = 0
        self.transactions = 0
        self.committed: list[int] = []
        self.producer: Transactional | None = None
        self.jobs = 0

    def create_topics(self, client: AnyNode) -> None:
        node_ids = list(range(1, len(self.installation.nodes) + 1))
        for topic in ("ledger", "jobs"):
            create(client, topic, node_ids)
        client.create_topic("wide", WIDE)
        assert configure(client, "jobs", auto_offset_reset="earliest") == 0

    def commit(self, client: AnyNode, count: int) -> None:
        kind = m.OffsetCommitRequest
        for _ in range(count):
            self.offset += 1
            partitions = [
                kind.OffsetCommitRequestPartition(partition_index=index, committed_offset=self.offset + index)
                for index in range(WIDE)
            ]
            topic = kind.OffsetCommitRequestTopic(name="wide", partitions=partitions)
            assert worst(settled(client, 8, kind(group_id="readers", topics=[topic]))) == 0

    def transact(self, client: AnyNode, count: int) -> None:
        """Every third transaction is aborted. The last stays open, and the next call ends it."""
        if self.producer is None:
            self.producer = Transactional(client, "writer", protocol=2)
            assert self.producer.init() == 0
        self.producer.client = client
        for _ in range(count):
            if self.transactions:
                commits = self.transactions % 3 != 0
                assert self.producer.end(commits) == 0
                if commits:
                    self.committed.append(self.transactions)
            self.transactions += 1
            assert self.producer.send("ledger", b"%d" % self.transactions) == 0
            assert self.producer.send_offset("writer", "ledger", self.transactions) == 0

    def work(self, client: AnyNode, count: int) -> None:
        """Accept jobs one by one. The last is released instead, and the next call must get it again."""
        worker = Sharer(client, "jobs")
        with self.installation.leader_of("jobs") as leader:
            worker.connect(leader)
            if self.jobs:
                unfinished = self.jobs - 1
                assert worker.wait() == [(b"%d" % unfinished, 2)]
                assert worker.acknowledge((unfinished, unfinished, ACCEPT)) == 0
            end = self.jobs + count
            for job in range(self.jobs, end):
                client.produced("jobs", b"%d" % job)
                assert worker.wait() == [(b"%d" % job, 1)]
                assert worker.acknowledge((job, job, RELEASE if job == end - 1 else ACCEPT)) == 0
            self.jobs = end

    def go_on(self, client: AnyNode) -> None:
        """Check all that was done so far, and add a little of each kind."""
        asked = m.OffsetFetchRequest(group_id="readers", topics=None)
        [topic] = settled(client, 7, asked).topics
        offsets = {each.partition_index: each.committed_offset for each in topic.partitions}
        assert offsets == {index: self.offset + index for index in range(WIDE)}
        assert client.committed("writer", "ledger").committed_offset == self.committed[-1]
        assert Transactional(client, "writer").described().transaction_state == "Ongoing"
        assert client.values("jobs") == [b"%d" % job for job in range(self.jobs)]
        assert Sharer(client, "jobs").progress() == (self.jobs - 1, 1)
        self.commit(client, 2)
        self.transact(client, 3)
        self.work(client, 2)

    def finish(self, client: AnyNode) -> None:
        assert self.producer.end() == 0
        self.committed.append(self.transactions)
        assert stable_offset(client, "writer", "ledger") == self.transactions
        self.assert_ledger_is_read()

    def assert_ledger_is_read(self) -> None:
        expected = {"ledger": [b"%d" % number for number in self.committed]}
        connection = self.installation.connections[0]
        self.installation.nodes[0].until(lambda: read_by_librdkafka(connection, ["ledger"]) == expected)


class Identities:
    """An owner's groups, a departure, a newer password, counted changes."""

    def __init__(self, directory: Path, issuer) -> None:
        self.issuer = issuer
        self.file = directory / "users.yaml"
        trusted = issuer.settings(groups_claim="groups", prefix="kc-")
        self.auth = {"users_file": str(self.file), "oidc": {"issuers": [trusted]}}
        self.write_users(leaver={"password_hash": scram_hash(OLD_PASSWORD)})

    def write_users(self, **users: dict) -> None:
        put(self.file, json.dumps({"users": users}))

    def make_external_token(self, node: ShippedBroker) -> None:
        web = web_of(node).with_token(self.issuer.token("eve", groups=["temps"]))
        self.external = web.post("/v1/tokens", {"name": "job"}).json

    def make(self, nodes: list[ShippedBroker], client: AnyNode) -> None:
        web = web_of(nodes[0])
        self.make_external_token(nodes[0])
        assert self.external["info"]["owner_groups"] == ["kc-temps"]
        self.suspended = web.post("/v1/tokens", {"name": "job", "owner": "User:leaver"}).json
        client.create_user("changer", OLD_PASSWORD)
        set_sha_512_password(client, "changer", NEW_PASSWORD)
        for node in nodes:
            node.until(lambda node=node: admits(node, self.suspended))
        self.write_users()
        for node in nodes:
            node.until(lambda node=node: not admits(node, self.suspended))
        for _ in range(WRITTEN_FIRST + 2):
            assert client.try_create_topic("wide").error_code

    def check(self, nodes: list[ShippedBroker]) -> None:
        for node in nodes:
            node.until(lambda node=node: admits(node, self.external))
            assert not admits(node, self.suspended)
            assert web_of(node).as_user(Account("changer", NEW_PASSWORD)).get("/v1/whoami").status == 200

    def check_trail(self, nodes: list[ShippedBroker]) -> None:
        asked = {"type": "topic_create", "resource": "topic:wide"}
        events = [event for node in nodes for event in api_of(node).get("/v1/audit/events", asked)["items"]]
        assert any("addresses" in event.get("details", {}) for event in events)

    def check_namesake(self, node: ShippedBroker) -> None:
        self.write_users(leaver={"password_hash": scram_hash(NEW_PASSWORD)})
        node.until(lambda: web_of(node).get("/v1/users/leaver").status == 200)
        assert not admits(node, self.suspended)


def admits(node: ShippedBroker, token: dict) -> bool:
    return web_of(node).with_token(token["token"]).get("/v1/whoami").status == 200


def restart_a_producer_often(client: AnyNode) -> None:
    """Each start is a record in the log of transactions, and costs less than a transaction.

    With a long name, fewer of them make an index due.
    """
    name = "restless".ljust(1024, "s")
    for _ in range(INDEX_AFTER_MIN // tail_length(1, len(name))):
        assert Transactional(client, name).init() == 0


def has_index_of_live_records(client: AnyNode, topic: str) -> bool:
    records = read_all(client.fetch(topic, 0).records)
    return any(name == INDEX_HEADER for record in records for name, _ in record.headers)


def count_wide_records(client: AnyNode) -> list[int]:
    return [len(client.values("wide", partition=index)) for index in range(WIDE)]


@pytest.mark.parametrize(
    ("release", "size", "encrypted"),
    [
        pytest.param(PREVIOUS, 1, False, id="single-plain"),
        pytest.param(PREVIOUS, 1, True, id="single-encrypted", marks=pytest.mark.nightly),
        pytest.param(PREVIOUS, 3, True, id="cluster-encrypted", marks=pytest.mark.cluster),
        pytest.param(
            PREVIOUS, 3, False, id="cluster-plain", marks=[pytest.mark.cluster, pytest.mark.nightly]
        ),
        pytest.param(TWELFTH, 1, False, id="0.9.3-single", marks=pytest.mark.nightly),
        pytest.param(TWELFTH, 3, True, id="0.9.3-cluster", marks=[pytest.mark.cluster, pytest.mark.nightly]),
        pytest.param(ELEVENTH, 1, False, id="0.9.2-single", marks=pytest.mark.nightly),
        pytest.param(ELEVENTH, 3, True, id="0.9.2-cluster", marks=[pytest.mark.cluster, pytest.mark.nightly]),
        pytest.param(TENTH, 1, False, id="0.9.1-single", marks=pytest.mark.nightly),
        pytest.param(TENTH, 3, True, id="0.9.1-cluster", marks=[pytest.mark.cluster, pytest.mark.nightly]),
        pytest.param(NINTH, 1, False, id="0.9.0-single", marks=pytest.mark.nightly),
        pytest.param(NINTH, 3, True, id="0.9.0-cluster", marks=[pytest.mark.cluster, pytest.mark.nightly]),
    ],
)
def test_previous_release_serves_and_verifies_what_a_clean_stop_under_load_leaves(
    tmp_path, issuer, release, size, encrypted
):
    identities = Identities(tmp_path, issuer)
    installation = Installation(tmp_path, release, size, encrypted, identities.auth)
    nodes, usage = installation.nodes, Usage(installation)
    with installation.running(installation.released) as client:
        usage.create_topics(client)

    with installation.running(RIVVEN) as client:
        make_live(installation.connections[0], "wide", *nodes)
        usage.commit(client, COMMITS)
        usage.transact(client, TRANSACTIONS)
        restart_a_producer_often(client)
        usage.work(client, JOBS)
        for topic in ("__consumer_offsets", "__transaction_state"):
            nodes[0].until(lambda topic=topic: has_index_of_live_records(client, topic))
    # A second run loads that history, and finds closed audit files at its start.
    with installation.running(RIVVEN) as client:
        usage.go_on(client)
        make_live(installation.connections[0], "wide", *nodes)
        record_counts = count_wide_records(client)
        identities.make(nodes, client)
        identities.check(nodes)
    for node in nodes:
        assert (b"leaver" in (node.data / "file-names.json").read_bytes()) != encrypted
    assert any(list(node.data.glob("audit/audit.log.0*")) for node in nodes), "no trail has rotated"
    installation.verify_with_release()

    with installation.running(installation.released) as client:
        assert count_wide_records(client) == record_counts
        usage.assert_ledger_is_read()
        usage.go_on(client)
        identities.check(nodes)
        identities.check_trail(nodes)
    if size > 1:
        with installation.running(RIVVEN, installation.released):
            identities.make_external_token(nodes[0])
            identities.check(nodes)

    with installation.running(RIVVEN) as client:
        usage.go_on(client)
        usage.finish(client)
        identities.check_namesake(nodes[0])
    installation.verify_with_release()
