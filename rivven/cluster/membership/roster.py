"""Decides which peers are members, from the newest list of nodes that this node has.

That list is normally the image's. A node that was away may not know the present leader, and would refuse the
very entries that name it, so it also takes a newer list from a member that it does know.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from enum import Enum

from msgspec import MsgspecError, Struct, msgpack

from rivven.cluster.links import Peer
from rivven.cluster.membership.member_file import MemberState, NodeList, Seen


class Hello(Struct, frozen=True):
    """What a node says at each login. `counter` is that of its member file when `process` started."""

    member: int = 0
    address: str = ""
    process: str = ""
    counter: int = 0


class Standing(Enum):
    """What a peer is to the cluster. The values are sent, so they never change."""

    MEMBER = "a member"
    UNKNOWN = "not known here"
    WAITING = "waiting for approval"
    OUTDATED = "a backup or a copy of a member's data directory"
    REPLACED = "replaced"
    REMOVED = "no longer a member"


def hello_of(peer: Peer) -> Hello:
    try:
        return msgpack.decode(peer.hello, type=Hello)
    except MsgspecError:
        return Hello()


class NodeRoster:
    """Implements `links.Roster`."""

    def __init__(self, address: str, process: str) -> None:
        self.cluster_id = ""
        self.proof_key = b""
        """Is the same in every backup of the data directory, and is never sent."""
        self.suspects: set[int] = set()
        """The nodes that were refused as outdated, and have yet to be told."""
        self.state = MemberState()
        self.committed: Callable[[], NodeList] = NodeList
        self._hello = Hello(0, address, process)
        self._told = NodeList()
        self._addresses: dict[int, tuple[int, str]] = {}
        """Where members said they are, with the node epoch known then. A new registration replaces it."""

    def use(self, state: MemberState) -> None:
        """Be this member from now on."""
        self.state = state
        self._hello = Hello(state.member, self._hello.address, self._hello.process, state.counter)

    def proof(self, counter: int, process: str | None = None) -> str:
        """Shows that a process of this member, by default the present one, has reached a counter."""
        said = msgpack.encode(
            (self.state.member, self._hello.process if process is None else process, counter)
        )
        return hmac.digest(self.proof_key, said, "sha256")[:16].hex()

    def is_behind(self, seen: Seen) -> bool:
        """Whether this member has provably been further than its directory."""
        own = self.state.counter if seen.process == self._hello.process else self._hello.counter
        proof = self.proof(seen.counter, seen.process)
        return seen.counter > own and hmac.compare_digest(seen.proof.encode(), proof.encode())

    @property
    def newest(self) -> NodeList:
        return max(self.committed(), self._told, key=_age)

    def learn(self, told: NodeList) -> None:
        self._told = max(self._told, told, key=_age)

    def hello(self) -> bytes:
        return msgpack.encode(self._hello)

    def address_of(self, node_id: int) -> str | None:
        node = self.newest.nodes.get(node_id)
        if node is None or not node.member:
            return None
        epoch, address = self._addresses.get(node.member, (-1, ""))
        return address if epoch >= node.epoch else node.address

    def refusal(self, peer: Peer) -> str | None:
        standing = self.standing(peer)
        if standing is Standing.OUTDATED:
            self.suspects.add(peer.node_id)
        return None if standing is Standing.MEMBER else f"node {peer.node_id} is {standing.value}"

    def standing(self, peer: Peer, *, outdated: bool = False) -> Standing:
        """`outdated` says that the peer admits to it."""
        hello, known = hello_of(peer), self.newest
        if not hello.member or hello.member >> 32 > known.counter:
            return Standing.UNKNOWN
        node, seen = known.nodes.get(peer.node_id), self.state.seen.get(hello.member)
        if node is None or node.member not in (0, hello.member):
            return Standing.REMOVED
        if node.fingerprint != peer.fingerprint:
            return Standing.OUTDATED if node.fingerprint else Standing.REPLACED
        if outdated or (seen is not None and seen.process != hello.process and hello.counter < seen.counter):
            return Standing.OUTDATED
        if not node.member:
            return Standing.REPLACED
        self._addresses[node.member] = (node.epoch, hello.address)
        return Standing.MEMBER


def _age(nodes: NodeList) -> tuple[int, int]:
    """The counter comes first, because a recovery raises it while the index may fall."""
    return nodes.counter, nodes.index
