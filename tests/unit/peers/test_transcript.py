"""The proofs of a login between nodes, without sockets. Other releases must find them as documented."""

import hashlib
import hmac

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from msgspec import msgpack

from rivven.cluster.peer_interfaces import Incompatible
from rivven.peers.credentials import PeerCredentials
from rivven.peers.login import LoginHello, Transcript, fingerprint_of
from rivven.peers.secret import Secret, new_secret
from tests.unit.peers.nodes import A, B

OPENING = (b"client's certificate", b"server's certificate", b"challenge")
KEY = ec.generate_private_key(ec.SECP256R1())


def sha256(content):
    return hashlib.sha256(content).digest()


def public(key):
    return key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def hello(public_key):
    return LoginHello((1, 1), 1, "ours", 0, bytes(32), public_key, b"", False)


def cover(content, role=b"client", said=OPENING):
    return b"rivven peer " + role + b"".join(map(sha256, said)) + sha256(content)


def signed(text, **covered):
    return msgpack.encode((text, KEY.sign(cover(text, **covered), ec.ECDSA(SHA256()))))


def proof(content, secret=A, **covered):
    key = Secret(secret).key(b"rivven peer login 1")
    return hmac.digest(key, cover(content, **covered), "sha256") + content


HELLO = msgpack.encode(hello(public(KEY)))
SIGNED = signed(HELLO)


@pytest.fixture(scope="module")
def own():
    secrets = {secret.id: secret for secret in map(Secret, (A, B))}
    return PeerCredentials(2, ec.generate_private_key(ec.SECP256R1()), secrets, None)


@pytest.mark.parametrize("secret", [A, B], ids=["in use", "also accepted"])
def test_proofs_of_a_peer_login_are_as_documented(own, secret):
    transcript, of_client = Transcript(*OPENING), proof(signed(HELLO), secret)
    found, used = transcript.check(b"client", of_client, own)
    assert (found, used.id) == (hello(public(KEY)), Secret(secret).id)
    of_server = transcript.prove(b"server", hello(own.public_key), own)
    covered = {"role": b"server", "said": (*OPENING, of_client)}
    assert of_server == proof(of_server[32:], A, **covered)
    text, signature = msgpack.decode(of_server[32:])
    own.key.public_key().verify(signature, cover(text, **covered), ec.ECDSA(SHA256()))
    assert fingerprint_of(own.public_key) == sha256(public(own.key)).hex()


UNKNOWN_CURVE = public(KEY).replace(bytes.fromhex("2a8648ce3d030107"), bytes.fromhex("2a8648ce3d030163"))
DEEP_HELLO = bytes([HELLO[0] + 1]) + HELLO[1:] + b"\x91" * 100_000
"""It has one more field, in which each array begins with another."""
FALSE_PROOFS = {
    "empty": b"",
    "without its HMAC": signed(HELLO),
    "by another secret": proof(signed(HELLO), new_secret()),
    "with the HMAC of another signature": proof(signed(HELLO))[:32] + signed(HELLO),
    "with half of its HMAC": proof(SIGNED)[:16] + bytes(16) + SIGNED,
    "with an HMAC for the other role": proof(signed(HELLO), role=b"server"),
    "signed for the other role": proof(signed(HELLO, role=b"server")),
    "signed for another connection": proof(signed(HELLO, said=(*OPENING[:2], b"another challenge"))),
    "with a number as signature": proof(msgpack.encode((HELLO, 1))),
    "cut short": proof(signed(HELLO)[:-1]),
    "nested too deeply": proof(signed(DEEP_HELLO)),
    "without a key": proof(signed(msgpack.encode(hello(b"no key")))),
    "with another kind of key": proof(
        signed(msgpack.encode(hello(public(ed25519.Ed25519PrivateKey.generate()))))
    ),
    "with a key on an unknown curve": proof(signed(msgpack.encode(hello(UNKNOWN_CURVE)))),
}


@pytest.mark.parametrize("name", FALSE_PROOFS)
def test_peer_login_needs_both_the_secret_and_the_node_key_for_this_very_message(own, name):
    with pytest.raises(Incompatible):
        Transcript(*OPENING).check(b"client", FALSE_PROOFS[name], own)
