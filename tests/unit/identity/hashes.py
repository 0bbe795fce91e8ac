"""One password as the hashes of a users file."""

from __future__ import annotations

from rivven.protocol.scram import ScramMechanism, derive_verifier, format_verifier

VERIFIER = derive_verifier(ScramMechanism.SCRAM_SHA_256, "canary-Pa55word", b"canary-of-salt-x", 4096)
VERIFIER_512 = derive_verifier(ScramMechanism.SCRAM_SHA_512, "canary-Pa55word", b"canary-of-salt-x", 4096)
HASH, HASH_512 = format_verifier(VERIFIER), format_verifier(VERIFIER_512)
