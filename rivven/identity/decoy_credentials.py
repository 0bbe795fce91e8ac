"""Makes decoy challenges, so that an unknown user looks like a known one.

An unknown, disabled or wrong-mechanism user gets a challenge with a salt derived from its name by a secret
key (the same at every try and after every restart) and a salt length and iteration count out of a fixed table
of those that tools produce. Nothing that can be observed from outside may depend on whether a user exists.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Sequence
from typing import NamedTuple

from rivven.identity.password_verifiers import (
    Argon2Password,
    Argon2Shape,
    PasswordVerifier,
    ScramPassword,
)
from rivven.identity.passwords import GENERATED_ITERATIONS, SALT_BYTES, TYPED_ITERATIONS
from rivven.protocol.scram import ScramMechanism, ScramVerifier


class VerifierShape(NamedTuple):
    """The iteration count and salt length of a verifier, which a SCRAM challenge reveals."""

    iterations: int
    salt_bytes: int


DEFAULT_SHAPES = (
    VerifierShape(GENERATED_ITERATIONS, SALT_BYTES),
    VerifierShape(TYPED_ITERATIONS, SALT_BYTES),
    VerifierShape(4096, 26),  # Kafka's kafka-configs.sh: a random number in base 36
    VerifierShape(8192, 26),  # the same as its documentation shows it, with iterations=8192
    VerifierShape(4096, 64),  # librdkafka's administration client, when it makes the salt
)
"""The iteration counts and salt lengths that Rivven's and Kafka's tools use."""

SHAPES_MAX = 16
"""The most verifier shapes that a decoy chooses from. Each costs one hash per login attempt."""

NAME_SHOWN_MAX = 64
"""Characters of a user's name that reach a log line."""

_NAMESPACE = re.compile(r"(@[a-z0-9-]{1,30})/[a-z0-9-]{1,30}\Z")


def without_namespace(login: str) -> str:
    """`alice@acme` for `alice@acme/prod`: a user is the same in all namespaces of its tenant."""
    return _NAMESPACE.sub(r"\1", login)


def shown_name(name: str, digest: str, *, exists: bool) -> str:
    """Returns a user name as the log shows it for a failed login. An unknown name is replaced by its
    `digest`, because it may be a password typed into the wrong field.
    """
    return repr(name[:NAME_SHOWN_MAX]) if exists else digest


class Decoys:
    """Verifiers that no known password matches. `key` is the secret `scram-decoy`."""

    def __init__(self, key: bytes, shapes: Sequence[VerifierShape] = DEFAULT_SHAPES) -> None:
        if not 0 < len(shapes) <= SHAPES_MAX:
            raise ValueError(
                f"the fake SCRAM verifiers for unknown users need 1 to {SHAPES_MAX} shapes (iteration count"
                " and salt length)"
            )
        self._key = key
        self._shapes = tuple(shapes)

    def rekey(self, key: bytes) -> None:
        """Switch to a new key. This changes the challenge and the name digest of every unknown user."""
        self._key = key

    def verifier(
        self, user: str, mechanism: ScramMechanism, like: VerifierShape | None = None
    ) -> ScramVerifier:
        """A verifier no password satisfies. Its keys are a hash of the name, not of any password.

        `like` sets the shape for a user that only has a verifier of the other mechanism, because unknown
        users show the same shape in both. Otherwise the shape with the greatest keyed hash for the name is
        used, so adding or removing a shape changes only the decoys that use it.
        """
        name = user.encode("utf-8", errors="surrogatepass")
        shape = max(self._shapes, key=lambda shape: self._derive(b"shape %d %d" % shape, name, 8))
        shape = like or shape
        what = mechanism.value.encode()
        return ScramVerifier(
            mechanism,
            self._derive(b"salt " + what, name, shape.salt_bytes),
            shape.iterations,
            self._derive(b"stored key " + what, name, mechanism.key_bytes),
            self._derive(b"server key " + what, name, mechanism.key_bytes),
        )

    def password(self, user: str, argon2: Sequence[Argon2Shape]) -> PasswordVerifier:
        """Returns a decoy verifier that accepts no password and is as slow as a real user's.

        `argon2` lists the cost parameters of real users' Argon2id hashes, which some decoys then use.
        """
        name = user.encode("utf-8", errors="surrogatepass")
        scram = self.verifier(user, ScramMechanism.SCRAM_SHA_256)
        kinds: list[Argon2Shape | None] = [None, *argon2[:SHAPES_MAX]]
        kind = max(kinds, key=lambda kind: self._derive(b"kind %s" % repr(kind).encode(), name, 8))
        if kind is None:
            return ScramPassword(scram)
        salt, tag = self._derive(b"argon2 salt", name, 16), self._derive(b"argon2 tag", name, 32)
        return Argon2Password(kind.phc(salt, tag))

    def name_digest(self, login: str) -> str:
        """Returns the keyed digest that logs show in place of an unknown user name. Without the key, nobody
        can test guesses against it.
        """
        name = without_namespace(login).encode("utf-8", errors="surrogatepass")
        return "#" + self._derive(b"name digest", name, 8).hex()

    def _derive(self, purpose: bytes, name: bytes, length: int) -> bytes:
        """`length` bytes of a keyed hash of purpose and name, in counter mode."""
        blocks = -(-length // 32)
        return b"".join(
            hmac.digest(self._key, b"%d\0%s\0%s" % (block, purpose, name), "sha256")
            for block in range(blocks)
        )[:length]
