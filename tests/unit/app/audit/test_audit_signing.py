"""The audit signing key of a broker that does not encrypt: listed, rotated, and old public keys kept."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from rivven.app.audit.audit_signing import AuditSigning
from rivven.audit.signing import public_keys
from rivven.audit.verify import Verifier
from rivven.errors import StorageFailed
from rivven.keys.secrets import AUDIT_SIGNING
from rivven.log.files import OsFiles
from tests.unit.app.trails import config, kept, made


async def test_every_audit_signing_key_stays_listed_after_rotation_and_the_trail_verifies(
    tmp_path: Path,
) -> None:
    trail, secrets = made(config(tmp_path)), kept(tmp_path)
    await trail.start()
    trail.ready({})
    await trail.sign(secrets)
    signing = AuditSigning(trail, secrets)
    [first] = await signing.public_keys()
    second, third = await asyncio.gather(signing.rotate(), signing.rotate())
    shown = await signing.public_keys()
    assert shown[0] == third and {item.key_id for item in shown[1:]} == {first.key_id, second.key_id}
    assert [item.current for item in shown] == [True, False, False]
    assert AuditSigning(made(config(tmp_path)), secrets)._public_keys() == shown, "a restart changes nothing"
    await trail.close()
    directory = tmp_path / "audit"
    assert (directory / "signing.key").stat().st_mode & 0o777 == 0o600
    every = (directory / "signing.pub").read_bytes()
    assert [pem.decode() for pem in public_keys(every)] == [first.pem, second.pem, third.pem]
    report = Verifier(OsFiles(), every).verify([str(directory / "audit.log")])
    assert report.intact and report.checkpoints >= 2, report.findings
    assert not Verifier(OsFiles(), first.pem.encode()).verify([str(directory / "audit.log")]).intact


async def test_first_audit_signing_key_is_created_once_under_concurrent_requests(tmp_path: Path) -> None:
    signing = AuditSigning(made(config(tmp_path)), kept(tmp_path))
    found = await asyncio.gather(*(signing.public_keys() for _ in range(4)))
    assert len({item.key_id for [item] in found}) == 1


@pytest.mark.parametrize("content", [b"", b"no key"], ids=["empty", "text"])
async def test_unreadable_audit_signing_key_is_not_replaced(tmp_path: Path, content: bytes) -> None:
    secrets = kept(tmp_path)
    secrets.rotate(AUDIT_SIGNING, lambda: content)
    signing = AuditSigning(made(config(tmp_path)), secrets)
    async with asyncio.timeout(10):
        for call in (signing.public_keys, signing.rotate):
            with pytest.raises(StorageFailed, match="restore it from a backup"):
                await call()
    assert (tmp_path / "audit" / "signing.key").read_bytes() == content


async def test_failed_write_of_a_new_audit_signing_key_keeps_the_old_one(tmp_path: Path) -> None:
    trail, secrets = made(config(tmp_path)), kept(tmp_path)
    signing = AuditSigning(trail, secrets)
    [before] = await signing.public_keys()
    (tmp_path / "audit" / "signing.pub").mkdir()
    with pytest.raises(StorageFailed, match="the audit signing key was not rotated"):
        await signing.rotate()
    assert (await signing.public_keys())[0] == before
