"""The signing key as it is kept, and the public keys beside the log: every one, oldest first."""

from __future__ import annotations

import errno
import json
import random

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from rivven.audit.signing import PUBLIC_NAME, load_signer, new_secret, public_keys, publish_public_key
from rivven.audit.sinks import SinkFailed
from rivven.testing.files import CrashFiles, Fault, PowerCut

PATH = f"/audit/{PUBLIC_NAME}"


def test_stored_audit_signing_key_gives_the_same_signer_and_is_never_shown() -> None:
    secret = new_secret()
    signer, again = load_signer(secret), load_signer(secret)
    assert (signer.key_id, signer.sign(b"x")) == (again.key_id, again.sign(b"x"))
    assert b"PUBLIC" in signer.public_pem
    assert "PRIVATE" not in repr(signer)
    assert json.loads(json.dumps(signer.key_id)) == signer.key_id


def test_invalid_audit_signing_key_is_refused_without_being_shown() -> None:
    other = X25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    for secret, reason in ((b"canary", "not a private key"), (other, "not an Ed25519 key")):
        with pytest.raises(SinkFailed, match=reason) as caught:
            load_signer(secret)
        assert "canary" not in str(caught.value)


def test_public_keys_are_saved_beside_the_audit_log_once_and_oldest_first() -> None:
    files = CrashFiles()
    first, second = load_signer(new_secret()), load_signer(new_secret())
    for signer in (first, first, second, second):
        publish_public_key(files, "/audit", signer)
    assert public_keys(files.content(PATH)) == [first.public_pem, second.public_pem]


def test_unrecognised_file_in_place_of_the_audit_public_keys_is_not_overwritten() -> None:
    files = CrashFiles()
    files.make_directory("/audit")
    files.put(PATH, b"somebody's notes")
    with pytest.raises(SinkFailed, match="must hold public keys"):
        publish_public_key(files, "/audit", load_signer(new_secret()))
    assert files.content(PATH) == b"somebody's notes"


def test_crash_or_full_disk_leaves_the_audit_public_keys_old_or_complete() -> None:
    first, second = load_signer(new_secret()), load_signer(new_secret())
    for seed in range(12):
        files = CrashFiles()
        publish_public_key(files, "/audit", first)
        files.sync_directory("/")
        if seed == 0:
            files.faults.append(Fault("write", errno.ENOSPC))
            with pytest.raises(OSError, match="No space"):
                publish_public_key(files, "/audit", second)
        else:
            files.cut_power_at = files.operations + 1 + seed % 5
            with pytest.raises(PowerCut):
                publish_public_key(files, "/audit", second)
            files.crash(random.Random(seed))
        assert public_keys(files.content(PATH))[0] == first.public_pem, seed
        publish_public_key(files, "/audit", second)
        assert public_keys(files.content(PATH)) == [first.public_pem, second.public_pem], seed
