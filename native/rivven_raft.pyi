"""tikv's raft without clock, socket, disk or thread; TLS 1.3 by rustls; and decryption of stored batches."""

import socket
from collections.abc import Callable, Iterable, Sequence

type _Records = list[tuple[bytes, bytes]]
type _Messages = list[tuple[int, bytes, bool]]

class EntriesLost(Exception):
    """The leader has proved that this member no longer has entries that it acknowledged."""

class Panic(BaseException):
    """The engine found one of its rules broken. Any call may raise this; the node must then be given up."""

def founded(member_id: int, data: bytes) -> _Records:
    """A log of one voter that begins with a snapshot at index 1."""

def recovered(member_id: int, records: _Records) -> tuple[_Records, int, int]:
    """The log with only this member and all entries committed, its earlier commit, and its last index."""

class FrameKey:
    """A segment's data key, for the algorithm with this number in the segment's header. Raises ValueError."""

    def __init__(self, key: bytes | bytearray, algorithm: int) -> None: ...
    def open_run(
        self,
        data: bytes | bytearray | memoryview,
        binding: bytes,
        position: int,
        bytes_max: int,
        frames_max: int,
        upper_bound: int,
    ) -> tuple[bytes, int, int]:
        """Decrypts the frames of `data`, which lies at `position` of its segment. Returns their batches,
        their number, and the offset after the last one.

        It stops before a frame that is incomplete, invalid, beyond a limit or not authentic.
        """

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

RUSTLS_PROTECTS_RECORDS: bool
"""Earlier builds lack this name. They encrypt TLS records themselves, so the broker takes `ssl` instead."""

class TlsSettings:
    """One side's certificates for TLS 1.3, without tickets or resumption. It never changes."""

    def __init__(
        self,
        pairs: Sequence[tuple[Sequence[bytes], bytes]],
        *,
        server_side: bool,
        verify: Callable[[list[bytes]], str | None] | None = None,
    ) -> None:
        """A pair is a chain (DER, its own certificate first) and a key (PKCS #8, DER, not encrypted).

        With `verify` the peer must show a certificate and prove that it has the key. `verify` alone judges
        the chain, and returns None or why it refuses. A client must have it.

        Raises ValueError for a key other than RSA of 2,048 to 8,192 bits, P-256, P-384, P-521 and Ed25519.
        """

class TlsSession:
    """One connection on a non-blocking socket, which its owner closes.

    Calls raise OSError for the socket, and `ssl.SSLError` with OpenSSL's `reason` for TLS and for a panic.
    A refusal by `verify` is an `ssl.SSLCertVerificationError`. After an error of TLS every call repeats it.
    """

    def __init__(
        self,
        sock: socket.socket,
        settings: TlsSettings,
        *,
        first_read_bytes: int,
        dataless_bytes_max: int,
        ciphertext_per_data: int,
        records_per_key: int = ...,
    ) -> None:
        """`rivven.server.transport` explains the limits. Earlier brokers pass `records_per_key`, which must
        be 2^24: rustls updates a key of AES-GCM after that many records."""

    def accepts(self, hello: bytes) -> bool:
        """Take a client's first record, which the caller has read, and tell whether rustls can answer it
        without asking for another. This sends nothing, so `ssl` can take over after False."""

    def handshake(self) -> bool:
        """Advance the handshake; True when it is done. Otherwise `wants_write` says what to wait for."""

    def wants_write(self) -> bool:
        """Whether there is ciphertext that the socket has not taken."""

    def receive_into(self, buffer: memoryview | bytearray, most: int) -> int:
        """Read the socket at most once and for at most `most` bytes, and decrypt all records that fit.
        Returns the number of bytes, 0 at the end of the stream, or -1 if there are none yet.
        No call moves more than 1 MiB on the socket."""

    def send(self, buffers: Iterable[memoryview | bytes], most: int) -> int:
        """Encrypt up to `most` bytes from the front of `buffers`, and return their number once the socket
        has taken all. After -1, call again when it is writable; the same bytes are not encrypted again."""

    def pending(self) -> int:
        """Bytes for `receive_into` that no event of the socket will announce. The end counts as one."""

    def held(self) -> int:
        """Bytes that have left the socket and were not handed out, a partial record included."""

    def peer_chain(self) -> list[bytes]:
        """The certificates that the peer sent (DER), its own first."""

    def notify_close(self) -> None:
        """Send close_notify if the socket takes it now, which ends the session. Raises nothing."""
