"""No answer rests on a copy that others have overtaken, or on a coordinator that cannot be asked."""

import signal
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from tests.cluster.served import coordinator, write
from tests.conformance.client import fresh

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def questions(group, topic):
    """Each request, with the part of its answer that must be new unless the node refuses."""
    asked = m.ListOffsetsRequest
    latest = asked.ListOffsetsTopic(name=topic, partitions=[asked.ListOffsetsPartition(timestamp=-1)])

    def offsets(answer):
        return answer.error_code or [
            part.committed_offset for each in answer.topics for part in each.partitions
        ]

    def end(answer):
        part = answer.topics[0].partitions[0]
        return part.error_code or [part.offset]

    return [
        (ApiKey.OFFSET_FETCH, 7, m.OffsetFetchRequest(group_id=group, topics=None), offsets),
        (ApiKey.LIST_OFFSETS, 7, asked(replica_id=-1, topics=[latest]), end),
    ]


@pytest.mark.nightly
def test_replaced_coordinator_node_returns_no_stale_offset(cluster):
    group = fresh()
    old = coordinator(cluster, group)
    others = [node for node in cluster.running if node != old]
    topic = cluster.create_topic(replicas=[(old, *others)])
    write(cluster, topic, b"before")

    def overtaken():
        with cluster.client(others[0]) as client:
            leader = client.describe_topic(topic).partitions[0].leader_id
            found = client.call(ApiKey.FIND_COORDINATOR, 3, m.FindCoordinatorRequest(key=group)).node_id
        return {leader, found} <= set(others) and (leader, found)

    with ExitStack() as stack:
        kept = [(stack.enter_context(cluster.client(old)), *each) for each in questions(group, topic)]
        assert kept[0][0].commit(group, topic, 1) == 0
        for client, api, version, request, read in kept:
            assert read(client.call(api, version, request)) == [1]
        cluster[old].signal(signal.SIGSTOP)
        try:
            leader, successor = cluster.until(overtaken, "successors")
            with cluster.client(leader) as writer, cluster.client(successor) as committer:
                cluster.until(lambda: writer.list_offset(topic, -1).error_code == 0)
                writer.produced(topic, b"after")
                cluster.until(lambda: committer.commit(group, topic, 2) == 0)
            sent = [client.send(api, version, request) for client, api, version, request, _ in kept]
        finally:
            cluster[old].signal(signal.SIGCONT)
        refusals = E.NOT_COORDINATOR, E.COORDINATOR_NOT_AVAILABLE, E.NOT_LEADER_OR_FOLLOWER
        for (client, api, version, _, read), pending in zip(kept, sent, strict=True):
            assert read(client.receive(api, version, pending)) in refusals


def test_delete_topic_with_while_read_protection_fails_if_a_group_coordinator_is_unreachable(cluster):
    topic, group = cluster.create_topic(deletion_protection="while_read"), fresh()
    own = coordinator(cluster, group)
    via, third = (node for node in cluster.running if node != own)
    request, assigned = m.DeleteTopicsRequest(topic_names=[topic], timeout_ms=30_000), []

    def refused(reason):
        with cluster.client(via) as client:
            [answer] = client.call(ApiKey.DELETE_TOPICS, 5, request, 60).responses
        assert answer.error_code == E.POLICY_VIOLATION and group not in answer.error_message
        return reason in answer.error_message

    with Consumer(cluster.connection().librdkafka(group_id=group)) as consumer:
        consumer.subscribe([topic], on_assign=lambda _, partitions: assigned.extend(partitions))
        cluster.until(lambda: consumer.poll(0.1) or assigned)
        cluster.until(lambda: refused("a group reads"))
    for node in (own, third):
        cluster[node].kill()
    assert refused("a coordinator does not say")
    cluster.start()
    cluster.wait_whole()
    with cluster.client(via) as client:
        cluster.until(lambda: client.delete_topic(topic) in (0, E.UNKNOWN_TOPIC_OR_PARTITION))
