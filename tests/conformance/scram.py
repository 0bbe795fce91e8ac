"""SCRAM verifiers for a users file, and the challenge that a broker sends."""

from __future__ import annotations

from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.protocol.scram import ScramMechanism, client_first, derive_verifier, format_verifier
from rivven.protocol.scram import parse_server_first as parse_challenge
from tests.conformance.client import Client
from tests.shipped.broker import ShippedBroker

SCRAM = ["SCRAM-SHA-256", "SCRAM-SHA-512"]


def scram_hash(password: str, iterations: int = 4096) -> str:
    verifier = derive_verifier(ScramMechanism.SCRAM_SHA_256, password, b"salt" * 8, iterations)
    return format_verifier(verifier)


def challenge(broker: ShippedBroker, user: str) -> tuple[bytes, int]:
    """Salt and iterations that somebody without a password is shown."""
    with Client(broker.connection(), login=False) as client:
        request = m.SaslHandshakeRequest(mechanism=SCRAM[0])
        client.call(ApiKey.SASL_HANDSHAKE, 1, request)
        first = client_first(user, "nonce")
        answer = parse_challenge(client.token(first.message), first)
        return answer.salt, answer.iterations
