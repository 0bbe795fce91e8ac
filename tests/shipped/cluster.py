"""Several broker processes of the installed `rivven` command that form one cluster.

Node 1 founds it, and the others join. All share one authority and one administrator, and keep their ports.
"""

from __future__ import annotations

import base64
import os
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from dataclasses import replace
from functools import cache

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.conformance.client import Client, fresh
from tests.conformance.wire import TIMEOUT_S, Closed
from tests.shipped.broker import ShippedBroker
from tests.shipped.pki import https_context
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

WAIT_SECONDS_MAX = 60
ATTEMPTS_MAX = 3

# These requests may be sent twice. Each function finds the error code in the answer.
_REPEATABLE = {
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: lambda answer: answer.results[0].error_code,
    ApiKey.CREATE_ACLS: lambda answer: answer.results[0].error_code,
    ApiKey.INCREMENTAL_ALTER_CONFIGS: lambda answer: answer.responses[0].error_code,
    ApiKey.INIT_PRODUCER_ID: lambda answer: answer.error_code,
}
_ELECTION = (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_CONTROLLER, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)

_quick_tls = cache(https_context)

_POLLING: ContextVar[tuple[dict[ShippedBroker, Client], ExitStack] | None] = ContextVar(
    "polling", default=None
)
"""During `ShippedCluster.until`: its idle connections by node, and the stack that closes them at its end."""


class NodeClient(Client):
    """Repeats a change that a metadata election has interrupted, as real clients do."""

    def call(self, api, version, request, timeout=TIMEOUT_S):
        for _ in range(ATTEMPTS_MAX):
            answer = super().call(api, version, request, timeout)
            if api not in _REPEATABLE or _REPEATABLE[api](answer) not in _ELECTION:
                break
        return answer

    def create_topic(self, name=None, partitions=1, **configs):
        name, created = name or fresh(), {0}
        for _ in range(ATTEMPTS_MAX):
            entry = self.try_create_topic(name, partitions, **configs)
            if entry.error_code not in _ELECTION:
                break
            created.add(ErrorCode.TOPIC_ALREADY_EXISTS)
        assert entry.error_code in created, entry
        return name


class ShippedCluster:
    """`cluster` are keys of that section. `extra` are other top-level keys, or a function of the node id."""

    def __init__(
        self, directory, size=3, *, settings=None, protocols=("sasl_ssl",), cluster=None, extra=None
    ):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.directory = directory
        self.secret_path = directory / "cluster-secret"
        self.secret_path.touch(0o600)
        self.secret_path.write_bytes(base64.b64encode(os.urandom(32)))
        self.nodes: dict[int, ShippedBroker] = {}
        self.sections: dict[int, dict] = {}
        """The section `cluster` of each node."""
        self._settings, self._protocols = settings or {}, protocols
        self._cluster, self._extra = cluster or {}, extra or {}
        self._made = []
        for node_id in range(1, size + 1):
            self.add(node_id)

    def __getitem__(self, node_id) -> ShippedBroker:
        return self.nodes[node_id]

    def add(self, node_id, *, settings=None, **section) -> ShippedBroker:
        """Configure a node with an empty directory and new ports, without starting it."""
        name = f"node-{node_id}" + (f"-{len(self._made)}" if node_id in self.nodes else "")
        extra = dict(self._extra(node_id) if callable(self._extra) else self._extra)
        if node_id != 1:  # The default id lets the founder start from the shared result of `init`.
            extra["node"] = {"id": node_id, **extra.get("node", {})}
        node = ShippedBroker(
            self.directory / name, settings=self._settings | (settings or {}), protocols=self._protocols
        )
        if self._made:
            founder = self._made[0]
            node.pki, node.admin = founder.pki, founder.admin
            node.change(
                server={"tls": {"cert_path": str(node.pki.certificate), "key_path": str(node.pki.key)}}
            )
        node.change(**extra)
        if not self._made:
            node.make_first_credential()
        self._made.append(node)
        join = [other["listener"]["bind"] for key, other in self.sections.items() if key != node_id]
        self.nodes[node_id] = node
        self.sections[node_id] = {
            "listener": {"bind": f"127.0.0.1:{free_port()}"},
            "secret": f"file:{self.secret_path}",
            "join": join,
            **self._cluster,
        }
        self.change(node_id, **section)
        return node

    def change(self, node_id, **keys):
        """Replace keys of a node's section `cluster`."""
        self.sections[node_id] |= keys
        self[node_id].change(cluster=self.sections[node_id])

    def patch(self, node_id, code):
        self[node_id].patch(code)

    @property
    def running(self):
        return [node_id for node_id, node in self.nodes.items() if node.running]

    def start(self, *node_ids):
        """Start these nodes together, by default all that do not run, and wait until each is ready."""
        nodes = [self[node_id] for node_id in node_ids or self.nodes.keys() - self.running]
        for node in nodes:
            node.spawn()
        for node in nodes:
            node.wait_until_ready()

    def __enter__(self):
        try:
            self.start()
            self.wait_whole()
        except BaseException:
            self.__exit__(AssertionError)
            raise
        return self

    def __exit__(self, failure, *_):
        for node in self._made:
            if node.running:
                node.kill()
        if failure is not None:
            print(self.tail())
            return
        for node in self._made:
            assert "Traceback" not in node.logged(), node.logged().partition("Traceback")[2][:3000]

    def tail(self, characters=3000):
        return "".join(f"\n--- node {key}\n{node.tail(characters)}" for key, node in self.nodes.items())

    def connection(self, protocol=None, account=None):
        """For others' clients: all running nodes are bootstrap servers."""
        each = [self[key].connection(protocol or self._protocols[0], account) for key in self.running]
        return replace(each[0], bootstrap=",".join(connection.bootstrap for connection in each))

    def client(self, node_id=None, account=None) -> Client:
        """A connection to exactly one node, by default the first that runs."""
        node = self[self.running[0] if node_id is None else node_id]
        connection = node.connection(self._protocols[0], account)
        return NodeClient(connection, context=connection.ca and _quick_tls(connection.ca))

    def _ask(self, via, question):
        """A login costs far more than a question, so the polls of one wait share their connections."""
        node_id = self.running[0] if via is None else via
        with ExitStack() as at_once:
            idle, closing = _POLLING.get() or ({}, at_once)
            reused = idle.pop(self[node_id], None)  # One that fails is not put back.
            client = reused or closing.enter_context(self.client(node_id))
            try:
                answer = question(client)
            except Closed:
                if reused is None:
                    raise
                return self._ask(via, question)
            idle[self[node_id]] = client
            return answer

    def until(self, condition, what=""):
        """Wait for a true result, and return it."""
        with ExitStack() as closing:
            closing.callback(_POLLING.reset, _POLLING.set(({}, closing)))
            return until(condition, WAIT_SECONDS_MAX, lambda: f"{what or condition}{self.tail()}")

    def metadata(self, via=None):
        return self._ask(via, lambda client: client.call(ApiKey.METADATA, 12, m.MetadataRequest(topics=None)))

    def partitions(self, topic, via=None):
        """The partitions as Metadata has them: `leader_id`, `replica_nodes`, `isr_nodes` and so on."""
        return self._ask(via, lambda client: client.describe_topic(topic).partitions)

    def leader(self, topic, index=0):
        """Wait until a running node leads the partition and knows it."""

        def leading():
            for key in self.running:
                if any(
                    (row.partition_index, row.leader_id) == (index, key)
                    for row in self.partitions(topic, key)
                ):
                    return [key]
            return None

        return self.until(leading, f"a leader of {topic}-{index}")[0]

    def quorum(self, via=None):
        """DescribeQuorum's answer once there is a leader: `leader_id`, `current_voters`, `observers`."""
        asked = m.DescribeQuorumRequest
        topic = asked.TopicData(topic_name="__cluster_metadata", partitions=[asked.PartitionData()])

        def described(client):
            with suppress(IndexError):
                answer = client.call(ApiKey.DESCRIBE_QUORUM, 1, asked(topics=[topic])).topics[0].partitions[0]
                return None if answer.error_code else answer

        return self.until(lambda: self._ask(via, described), "a controller")

    def voters(self):
        return sorted(voter.replica_id for voter in self.quorum().current_voters)

    def create_topic(self, partitions=1, *, factor=-1, replicas=None, name=None, **configs):
        """Create a topic, and wait until all running nodes know it. `replicas` are lists of nodes."""
        name, asked = name or fresh(), m.CreateTopicsRequest
        topic = asked.CreatableTopic(
            name=name,
            num_partitions=-1 if replicas else partitions,
            replication_factor=factor,
            assignments=[
                asked.CreatableReplicaAssignment(partition_index=index, broker_ids=list(nodes))
                for index, nodes in enumerate(replicas or ())
            ],
            configs=[
                asked.CreatableTopicConfig(name=key.replace("_", "."), value=str(value))
                for key, value in configs.items()
            ],
        )

        def created():
            with self.client() as client:
                [answer] = client.call(
                    ApiKey.CREATE_TOPICS, 7, asked(topics=[topic], timeout_ms=30_000), 40
                ).topics
            assert answer.error_code in (0, 7, 36, 41), answer  # An election may come in between.
            return answer.error_code in (0, 36)

        self.until(created, f"the creation of {name}")
        self.until(lambda: all(self.partitions(name, key) for key in self.running), f"{name} on all nodes")
        return name

    def wait_whole(self):
        """Wait until the running nodes see each other, their copies are synced, and three nodes vote."""
        running = set(self.running)
        copies = 3 if len(running) >= 3 else 1

        def whole(metadata):
            return {broker.node_id for broker in metadata.brokers} == running and all(
                set(row.isr_nodes) == running.intersection(row.replica_nodes)
                and (len(row.replica_nodes) >= copies or not topic.is_internal)
                for topic in metadata.topics
                for row in topic.partitions
            )

        for key in running:
            self.until(lambda key=key: whole(self.metadata(key)), f"a whole cluster at node {key}")
        self.until(lambda: len(self.voters()) >= copies, "three voters")
