"""Processes are stopped and continued, as on a machine that is short of processor time."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cluster.workload import SPREAD, roles, three_racks
from tests.conformance.client import batch, fresh

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

BLAME = ("fencing node", "has left the ISR", "lets its clients go", "is the controller")


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with three_racks(tmp_path_factory.mktemp("starved")) as cluster:
        yield cluster


@contextmanager
def stopped(cluster, *nodes):
    for node in nodes:
        cluster[node].signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for node in nodes:
            cluster[node].signal(signal.SIGCONT)


def create(client, timeout_ms):
    topic = m.CreateTopicsRequest.CreatableTopic(name=fresh(), num_partitions=1, replication_factor=1)
    request = m.CreateTopicsRequest(topics=[topic], timeout_ms=timeout_ms)
    return client.call(ApiKey.CREATE_TOPICS, 7, request, 120).topics[0].error_code


@pytest.mark.nightly
@pytest.mark.parametrize("first", ["leader", "followers"])
def test_pausing_all_nodes_at_once_causes_no_fencing_or_election_after_they_resume(cluster, first):
    """The stop outlasts the sessions and the allowed lag, and some nodes go on before the others."""
    topic = cluster.create_topic(replicas=SPREAD)
    leader, *others = roles(cluster)
    early, late = ([leader], others) if first == "leader" else (others, [leader])

    def write_everywhere():
        for index in range(len(SPREAD)):
            with cluster.client(cluster.leader(topic, index)) as client:
                cluster.until(lambda i=index: not client.produce(topic, batch(b"x"), partition=i).error_code)

    def blame():
        return {(node, line): cluster[node].logged().count(line) for node in cluster.nodes for line in BLAME}

    write_everywhere()
    before = cluster.quorum().leader_epoch, blame()
    with stopped(cluster, *late):
        with stopped(cluster, *early):
            time.sleep(6)
        time.sleep(1.3)
    write_everywhere()
    cluster.create_topic()
    assert (cluster.quorum().leader_epoch, blame()) == before


def test_metadata_change_succeeds_although_the_metadata_leader_is_paused(cluster):
    leader, other, _ = roles(cluster)
    with cluster.client(other) as client, stopped(cluster, leader):
        assert create(client, 100_000) == 0


@pytest.mark.nightly
def test_metadata_change_waits_for_a_majority_until_its_request_timeout(cluster):
    leader, other, last = roles(cluster)
    with cluster.client(last) as patient, cluster.client(last) as hasty, ThreadPoolExecutor() as pool:
        with stopped(cluster, leader, other):
            waiting = pool.submit(create, patient, 100_000)
            assert create(hasty, 12_000) in (ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT)
            assert not waiting.done()
        assert waiting.result() == 0
