"""The interfaces between the parts of a cluster: calls to other nodes, and this node's membership.

`rivven.peers` implements the calls with sockets and TLS. Simulations implement them in memory.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from enum import IntEnum
from typing import Protocol, TypeVar

from msgspec import MsgspecError, Struct, msgpack

from rivven.cluster.metadata.disks import BalanceState, Disks
from rivven.errors import ErrorCode, InvalidRequest, RivvenError

T = TypeVar("T")

Buffers = Sequence[bytes | bytearray | memoryview]


class Call(IntEnum):
    """What one node asks of another. The numbers are sent, so they never change."""

    GREET = 1
    """The only call that a peer may make without being a member."""
    HEARTBEAT = 2
    STEP = 3
    SNAPSHOT = 4
    SUBMIT = 5
    FETCH = 6
    QUORUM = 7
    USERS = 20
    AUDIT = 21
    KEYS = 22
    MARKERS = 23
    VERIFY = 24
    SHARE = 25
    USAGE = 26
    TENANT_AUDIT = 28
    CONSOLE = 30
    CONFIRM = 31
    DISK = 33
    BOUNDS = 36
    READERS = 37
    BRIDGES = 40
    REMOTE_KEY = 45


class Unreachable(RivvenError):
    """Nothing of the call was sent. The message says why, for an operator."""

    code = ErrorCode.BROKER_NOT_AVAILABLE


class Incompatible(Unreachable):
    """The other node has another secret, cluster or protocol version, or its clock is far from ours."""


class Unanswered(RivvenError):
    """The call may have arrived, but the connection or the time ended before its answer came."""

    code = ErrorCode.REQUEST_TIMED_OUT


def decoded(body: memoryview, kind: type[T]) -> T:
    """The MessagePack body of a call or an answer. Raises InvalidRequest."""
    try:
        return msgpack.decode(body, type=kind)
    except MsgspecError as error:
        raise InvalidRequest(f"a message of another node cannot be read: {error}") from None


class Peer(Struct, frozen=True):
    """A node that has proved that it has the secret and the key with this fingerprint."""

    node_id: int
    fingerprint: str
    cluster_id: str
    hello: bytes
    """The bytes that the peer's `Roster.hello` gave at the login."""
    host: str


Handler = Callable[[Peer, memoryview], Awaitable[Buffers] | None]
"""Is called in order of arrival, and may keep the request. What it returns runs beside later calls, and is
cancelled if the connection ends. A RivvenError reaches the caller. The handler of a cast returns None."""


class Roster(Protocol):
    """Who belongs to the cluster, as far as this node knows."""

    cluster_id: str
    """Empty on a node that is about to join."""

    def hello(self) -> bytes:
        """What this node says about itself at each login."""
        ...

    def address_of(self, node_id: int) -> str | None: ...

    def refusal(self, peer: Peer) -> str | None:
        """Why the peer is not a member, or None if it is. Both ends ask this after a login."""
        ...


class Links(Protocol):
    """Authenticated and encrypted calls between nodes."""

    @property
    def fingerprint(self) -> str:
        """Identifies this node's key."""
        ...

    @property
    def address(self) -> str:
        """Where the others reach this node."""
        ...

    @property
    def secret_ids(self) -> tuple[str, ...]:
        """Harmless names of the cluster secrets that this node accepts. It uses the first."""
        ...

    def derived_keys(self, purpose: bytes) -> dict[str, bytes]:
        """A key of 32 bytes for each of `secret_ids`, in the same order."""
        ...

    def serve(self, call: Call, handler: Handler) -> None: ...

    async def call(self, node_id: int, call: Call, request: Buffers, seconds: float) -> memoryview:
        """Ask a member. Raises Unreachable, Unanswered, or its handler's error with code and message."""
        ...

    def cast(self, node_id: int, call: Call, message: bytes) -> bool:
        """Send without an answer. Returns False if the message was dropped."""
        ...

    async def greet(self, address: str, request: Buffers, seconds: float) -> tuple[Peer, memoryview]:
        """Make the call GREET to whichever node is at an address, on a connection of its own."""
        ...

    def refuses(self, node_id: int) -> bool:
        """Whether the last attempt to connect found that no process listens there."""
        ...

    def recheck(self) -> None:
        """The roster has changed: close the connections of peers that are no longer members."""
        ...


class QuorumMember(Struct, frozen=True):
    """What the controller knows of one node."""

    node_id: int
    voter: bool
    log_end: int
    silent_ms: int
    """The time since its last heartbeat, or -1 if there was none."""
    secret_ids: tuple[str, ...]
    clock_offset_ms: int
    """How far the node's clock is ahead of the controller's."""
    disk_full: bool = False


class Quorum(Struct, frozen=True):
    """The state of the metadata log."""

    leader: int
    term: int
    committed: int
    members: tuple[QuorumMember, ...]
    balance: BalanceState = BalanceState()


class Membership(Protocol):
    """This node's place in the cluster."""

    node_id: int
    epoch: int
    """The node epoch of its newest registration, which the image has by then. It is 0 before the first."""
    on_registered: list[Callable[[], None]]
    isolated: bool
    """Whether this node has had no lease for so long that `cluster.isolated` applies."""

    @property
    def leased(self) -> bool:
        """Whether the voters have heard this node so recently that they cannot have fenced it."""
        ...

    @property
    def informed_at(self) -> float:
        """This node's image has every change that was committed before this monotonic time."""
        ...

    @property
    def controller(self) -> int:
        """The node that leads the metadata, or -1."""
        ...

    async def quorum(self) -> Quorum:
        """Ask the controller. Raises RivvenError if there is none."""
        ...

    @property
    def cut_off(self) -> bool:
        """Whether this node has had no lease for longer than an election takes."""
        ...

    @property
    def voters(self) -> list[int]:
        """The nodes that vote, as far as this node knows."""
        ...

    async def disks(self) -> Disks:
        """What the live nodes say about their disks within a few seconds."""
        ...

    async def unheard(self) -> list[int]:
        """The nodes that do not confirm, within a few seconds, that they have this node's changes."""
        ...
