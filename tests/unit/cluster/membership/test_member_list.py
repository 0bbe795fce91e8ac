"""The cluster secret alone makes no member: a peer also needs the member id and the key on record."""

import pytest
from msgspec import msgpack

from rivven.cluster.membership.member_file import NodeList, Seen
from rivven.cluster.membership.member_list import Hello, NodeRoster, Standing
from rivven.cluster.metadata.nodes import Node
from rivven.cluster.peer_interfaces import Peer

MEMBER = (3 << 32) + 7


def roster_with(member=MEMBER, fingerprint="key"):
    roster = NodeRoster("here:1", "own", lambda: 0.0)
    roster.committed = lambda: NodeList(3, 1, {2: Node(2, member, fingerprint, "there:1")})
    roster.state.seen[MEMBER] = Seen("earlier", 5)
    return roster


def peer(node_id=2, fingerprint="key", member=MEMBER, counter=5):
    hello = msgpack.encode(Hello(member, "there:1", "process", counter))
    return Peer(node_id, fingerprint, "cluster", hello, "127.0.0.1")


def test_peer_with_the_recorded_member_id_and_key_is_accepted():
    assert roster_with().refusal(peer()) is None


@pytest.mark.parametrize(
    ("recorded", "claimed", "standing"),
    [
        ({}, {"member": 0}, Standing.UNKNOWN),
        ({}, {"member": 4 << 32}, Standing.UNKNOWN),
        ({}, {"node_id": 9}, Standing.REMOVED),
        ({}, {"member": MEMBER + 1}, Standing.REMOVED),
        ({}, {"fingerprint": "another key"}, Standing.OUTDATED),
        ({}, {"counter": 4}, Standing.OUTDATED),
        ({"member": 0, "fingerprint": ""}, {}, Standing.REPLACED),
        ({"member": 0}, {}, Standing.REPLACED),
    ],
)
def test_peer_that_differs_from_the_record_is_refused(recorded, claimed, standing):
    caller = peer(**claimed)
    assert roster_with(**recorded).refusal(caller) == f"node {caller.node_id} is {standing.value}"
