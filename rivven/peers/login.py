"""The login between two nodes, inside TLS: a challenge, the client's proof, and the server's proof.

Each proof is an HMAC by the secret and a signature by the node's key. Both cover the sender's role, both TLS
certificates and everything said so far, so a proof is worthless on any other connection.
"""

from __future__ import annotations

import hashlib
import hmac
import os
import ssl

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ec import ECDSA, EllipticCurvePublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import load_der_public_key
from msgspec import DecodeError, Struct, msgpack

from rivven.cluster.peer_interfaces import Incompatible, Peer, Roster, Unreachable
from rivven.core.agreed_clock import AgreedClock
from rivven.peers.certificates import node_name, node_names
from rivven.peers.credentials import PeerCredentials
from rivven.peers.framed_socket import LOGIN, BadFrame, FramedSocket
from rivven.peers.secret import Secret
from rivven_shared.expiry_findings import PEER_CERTIFICATE_EXPIRED

VERSIONS = (1, 1)
"""The oldest and the newest version of the protocol that this node speaks."""

CLOCK_OFFSET_SECONDS_MAX = 300
"""The largest clock difference at which two nodes accept each other's login. A node judges credentials by its
own clock until it hears from a majority, so that clock must be roughly right.

Limit (Between nodes): clock skew between two nodes, in seconds. Refusal: authentication fails.
"""

NONCE_BYTES = MAC_BYTES = 32


class LoginHello(Struct, array_like=True):
    """A node's login message. Only a server sets `incompatible` and `refusal`, to reject the client."""

    versions: tuple[int, int]
    node_id: int
    cluster_id: str
    now_ms: int
    nonce: bytes
    public_key: bytes
    roster: bytes
    greeting: bool
    incompatible: str | None = None
    refusal: str | None = None
    other_times: tuple[int, ...] = ()
    """Other times that the sender considers possible, if `now_ms` is wrong: see `AgreedClock`.

    An older node sends none, and sends its own clock as `now_ms`.
    """

    @property
    def times(self) -> tuple[int, ...]:
        """The times that the sender may have, in ms. That of its machine's own clock comes first."""
        return *self.other_times[:2], self.now_ms


class Transcript:
    """The digests of both TLS certificates and all login messages so far, which the next proof covers."""

    def __init__(self, client_certificate: bytes, server_certificate: bytes, challenge: bytes) -> None:
        self._said = b"".join(map(_digest, (client_certificate, server_certificate, challenge)))

    def prove(self, role: bytes, hello: LoginHello, own: PeerCredentials) -> bytes:
        """Returns `hello`, signed with the node's key and authenticated with the cluster secret."""
        text = msgpack.encode(hello)
        signed = msgpack.encode((text, own.key.sign(self._signed_bytes(role, text), ECDSA(SHA256()))))
        message = self._mac(own.secret, role, signed) + signed
        self._said += _digest(message)
        return message

    def check(self, role: bytes, message: bytes, own: PeerCredentials) -> tuple[LoginHello, Secret]:
        """Verifies the other node's login proof, and returns its `LoginHello` and the secret that it used.
        The HMAC is checked before anything is parsed. Raises Incompatible.
        """
        mac, signed = message[:MAC_BYTES], message[MAC_BYTES:]
        for secret in own.secrets.values():
            if hmac.compare_digest(mac, self._mac(secret, role, signed)):
                break
        else:
            raise Incompatible("the two nodes do not have the same cluster secret")
        try:
            text, signature = msgpack.decode(signed, type=tuple[bytes, bytes])
            hello = msgpack.decode(text, type=LoginHello)
            key = load_der_public_key(hello.public_key)
            if not isinstance(key, EllipticCurvePublicKey):
                raise InvalidSignature
            key.verify(signature, self._signed_bytes(role, text), ECDSA(SHA256()))
        except DecodeError, ValueError, RecursionError, UnsupportedAlgorithm, InvalidSignature:
            raise Incompatible("the peer did not prove that it has its node key") from None
        self._said += _digest(message)
        return hello, secret

    def _signed_bytes(self, role: bytes, content: bytes) -> bytes:
        return b"rivven peer " + role + self._said + _digest(content)

    def _mac(self, secret: Secret, role: bytes, signed: bytes) -> bytes:
        return hmac.digest(secret.key(b"rivven peer login 1"), self._signed_bytes(role, signed), "sha256")


class PeerLogin:
    """One end of a login. A refusal raises Unreachable or Incompatible, and a lost connection OSError."""

    def __init__(self, wire: FramedSocket, own: PeerCredentials, roster: Roster, clock: AgreedClock) -> None:
        self.peer: Peer | None = None
        """The other node, once it has proved who it is."""
        self.greeting = False
        """Whether the connection is only for the cluster handshake (GREET), which needs no membership."""
        self.relies_on: set[str | bytes] = {own.secret.id, *own.given_authorities}
        """The ids of the cluster secrets and the certificate authorities that this login used.

        The connection ends if one of them is no longer in `PeerCredentials.trusted`.
        """
        self._wire = wire
        self._own = own
        self._roster = roster
        self._clock = clock

    async def as_client(self, node_id: int | None) -> Peer:
        """Log in to member `node_id`, or with None to any node for a GREET call."""
        self.greeting = node_id is None
        certificate = await self._handshake()
        if node_id is not None and node_name(node_id) not in node_names(certificate):
            raise Unreachable(f"another node answers at this address: {node_names(certificate)[0]}")
        transcript = Transcript(self._own.certificate, certificate, await self._receive())
        self._wire.send(LOGIN, body=[transcript.prove(b"client", self._hello(), self._own)])
        peer, theirs = self._check(transcript, b"server", await self._receive(), certificate)
        if problem := theirs.incompatible or _incompatibility(theirs, self._hello()):
            raise Incompatible(problem)
        if node_id is None:
            return peer
        if peer.node_id != node_id:
            raise Unreachable(f"another node answers at this address: {node_name(peer.node_id)}")
        if (refusal := self._roster.refusal(peer)) is not None:
            raise Unreachable(refusal)
        if theirs.refusal is not None:
            raise Unreachable(f"the peer refuses this node: {theirs.refusal}")
        return peer

    async def as_server(self) -> Peer:
        """Let a node log in. Only one that has proved the secret learns why it is refused."""
        certificate = await self._handshake()
        challenge = os.urandom(NONCE_BYTES)
        transcript = Transcript(certificate, self._own.certificate, challenge)
        self._wire.send(LOGIN, body=[challenge])
        try:
            peer, theirs = self._check(transcript, b"client", await self._receive(), certificate)
        except Incompatible:
            self._wire.send(LOGIN)
            raise
        self.greeting = theirs.greeting
        hello = self._hello()
        hello.incompatible = _incompatibility(theirs, hello)
        if hello.incompatible is None and not self.greeting:
            hello.refusal = self._roster.refusal(peer)
        self._wire.send(LOGIN, body=[transcript.prove(b"server", hello, self._own)])
        if hello.incompatible is not None:
            raise Incompatible(hello.incompatible)
        if hello.refusal is not None:
            raise Unreachable(hello.refusal)
        return peer

    async def _handshake(self) -> bytes:
        try:
            certificate = await self._wire.handshake()
        except ssl.SSLError as error:
            raise self._explain_tls_error(error) from None
        if not node_names(certificate):
            raise Incompatible("the peer's certificate names no node")
        return certificate

    async def _receive(self) -> bytes:
        try:
            return await self._wire.receive()
        except ssl.SSLError as error:  # In TLS 1.3 a client learns only now that its certificate was refused.
            raise self._explain_tls_error(error) from None
        except BadFrame as error:
            raise Incompatible(str(error)) from None

    def _explain_tls_error(self, error: ssl.SSLError) -> Exception:
        reason = (error.reason or "").replace("_", " ").lower()
        if not reason or "eof" in reason:
            return ConnectionError("the peer closed the connection")
        if isinstance(error, ssl.SSLCertVerificationError):
            reason = error.verify_message
        elif "alert" not in reason:
            return Incompatible(f"the peer does not speak the protocol of nodes (TLS: {reason})")
        if self._own.given_authorities and "expired" in reason:
            # A renewal mends this while both run, so a node that starts waits for it instead of giving up.
            own_expired = "this node's certificate, or its authority, has expired"
            problem = own_expired if "alert" in reason else PEER_CERTIFICATE_EXPIRED
            return Unreachable(f"{problem}: renew it (cluster.tls)")
        if self._own.given_authorities:
            return Incompatible(f"one end does not trust the other's certificate: see cluster.tls ({reason})")
        return Incompatible(
            f"the peer has another cluster secret, or is no node of a cluster (TLS: {reason})"
        )

    def _hello(self) -> LoginHello:
        return LoginHello(
            VERSIONS,
            self._own.node_id,
            self._roster.cluster_id,
            self._clock.now_ms(),
            os.urandom(NONCE_BYTES),
            self._own.public_key,
            self._roster.hello(),
            self.greeting,
            other_times=self._clock.alternative_times_ms(),
        )

    def _check(
        self, transcript: Transcript, role: bytes, proof: bytes, certificate: bytes
    ) -> tuple[Peer, LoginHello]:
        hello, secret = transcript.check(role, proof, self._own)
        if node_name(hello.node_id) not in node_names(certificate):
            raise Incompatible(f"the peer's certificate does not name node {hello.node_id}")
        self.relies_on.add(secret.id)
        key = fingerprint_of(hello.public_key)
        self.peer = Peer(hello.node_id, key, hello.cluster_id, hello.roster, self._wire.host)
        skewed = hello.cluster_id == self._roster.cluster_id and _skew_seconds(hello, self._hello())
        if skewed and self._roster.refusal(self.peer) is None:
            self._clock.note_refused(hello.node_id, hello.times[0])
        return self.peer, hello


def fingerprint_of(public_key: bytes) -> str:
    """Returns the SHA-256 fingerprint of a node's public key (DER), in hex."""
    return _digest(public_key).hex()


def _incompatibility(one: LoginHello, other: LoginHello) -> str | None:
    """Returns why two nodes are incompatible, worded so that it is true at both ends of the connection."""
    if max(one.versions[0], other.versions[0]) > min(one.versions[1], other.versions[1]):
        return ", but ".join(
            f"node {hello.node_id} speaks protocol versions {hello.versions[0]} to {hello.versions[1]}"
            for hello in (one, other)
        )
    if one.cluster_id and other.cluster_id and one.cluster_id != other.cluster_id:
        return (
            f"node {one.node_id} belongs to another cluster ({one.cluster_id}) "
            f"than node {other.node_id} ({other.cluster_id})"
        )
    if seconds := _skew_seconds(one, other):
        return (
            f"the clock of node {one.node_id} is {abs(seconds) / 60:.0f} minutes "
            f"{'ahead of' if seconds > 0 else 'behind'} that of node {other.node_id}"
        )
    return None


def _skew_seconds(one: LoginHello, other: LoginHello) -> float:
    """Returns how many seconds the first node's clock is ahead of the second's, or 0 if that is tolerable.

    Each node states several times, and any pair may match. A node that was cut off while all clocks were set
    still has the former agreed time, and a leap of one clock must not separate the nodes.
    """
    seconds = min(((first - second) / 1000 for first in one.times for second in other.times), key=abs)
    return seconds if abs(seconds) > CLOCK_OFFSET_SECONDS_MAX else 0


def _digest(content: bytes) -> bytes:
    return hashlib.sha256(content).digest()
