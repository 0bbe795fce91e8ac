"""tikv's raft for Python. It has no clock, socket, disk or thread."""

from collections.abc import Sequence
from typing import TypeAlias

_Records: TypeAlias = list[tuple[bytes, bytes]]
_Messages: TypeAlias = list[tuple[int, bytes, bool]]

class EntriesLost(Exception):
    """The leader has proved that this member no longer has entries that it acknowledged."""

class Panic(BaseException):
    """The engine found one of its rules broken. Any call may raise this; the node must then be given up."""

def founded(member_id: int, data: bytes) -> _Records:
    """A log of one voter that begins with a snapshot at index 1."""

def recovered(member_id: int, records: _Records) -> tuple[_Records, int, int]:
    """The log with only this member and all entries committed, its earlier commit, and its last index."""

class Ready:
    """What the driver has to do. A message is (receiver, bytes, whether it is a snapshot)."""

    number: int
    term: int
    records: _Records
    """Make these durable, all or none and after those of earlier numbers, and then call `persisted`."""
    snapshot: tuple[int, bytes] | None
    """The index and data of a received snapshot. Apply it once the records are durable."""
    messages: _Messages
    """Send these once `term` is durable."""
    promises: _Messages
    """Send these once the records are durable."""
    committed: list[tuple[int, int, bytes]]
    """Apply these now, and call `applied`: (index, term, data). The engine's own entries have no data."""

class Node:
    def __init__(self, member_id: int, records: _Records, election_ticks: int) -> None:
        """Continue from all records that were made durable. Raises ValueError if they are not a log."""

    def tick(self, timeout: int) -> None:
        """Let time pass. `timeout` is a random number from `election_ticks` to below twice that."""

    def campaign_if_alone(self) -> None: ...
    def step(self, sender: int, message: bytes) -> bool:
        """Take a message, or return False if it is dropped. Raises EntriesLost."""

    def propose(self, term: int, entries: Sequence[bytes]) -> int | None:
        """Append all entries in that term and return the first one's index, or append none."""

    def change_members(self, voters: list[int], learners: list[int], removed: list[int]) -> bool:
        """Propose new roles for these members. At least one must be named."""

    def transfer_to(self, member_id: int) -> None: ...
    def stand_back(self) -> None:
        """Become a follower without a leader. A leader asks the most advanced voter to take over."""

    def unreachable(self, member_id: int) -> None: ...
    def snapshot_sent(self, member_id: int, ok: bool) -> None: ...
    def ready(self) -> Ready: ...
    def persisted(self, number: int) -> None: ...
    def applied(self, index: int) -> None: ...
    def snapshot(self) -> tuple[int, bytes] | None:
        """The index and data of the snapshot that the log begins with."""

    def snapshot_head(self) -> bytes | None:
        """Describe the applied index for `compact`. None while a received snapshot waits to be applied."""

    def compact(self, head: bytes, data: bytes) -> None: ...
    def records(self) -> _Records:
        """The whole log, including every `Ready` so far."""

    def members(self) -> tuple[list[int], list[int]]:
        """The voters and the learners. During a joint step they are the new ones."""

    def matched(self) -> dict[int, int]:
        """The last durable index of each member. Only a leader knows any."""

    @property
    def has_ready(self) -> bool: ...
    @property
    def snapshot_wanted(self) -> bool:
        """Whether a member waits for a snapshot that names it."""

    @property
    def deciding_term(self) -> int | None:
        """The term, if this member leads and is not handing over."""

    @property
    def changing(self) -> bool: ...
    @property
    def term(self) -> int: ...
    @property
    def leader(self) -> int: ...
    @property
    def commit(self) -> int: ...
    @property
    def last_index(self) -> int: ...
