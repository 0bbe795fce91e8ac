"""The composition of the audit trail: installed outputs, unknown ones, and logins as they are recorded."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from pathlib import Path

import pytest

from rivven.app.audit import auditing
from rivven.audit.chain import Line
from rivven.audit.events import AuditEvent
from rivven.audit.signing import public_keys
from rivven.audit.sinks import Opened
from rivven.audit.verify import Verifier
from rivven.config.audit import AuditConfig
from rivven.core.plugin_lookup import Extensions
from rivven.core.start_failures import StartFailed
from rivven.identity.session_audit import audit_sessions
from rivven.identity.sessions import Refusal, Sessions
from rivven.keys.key_file import KeyFileRefused
from rivven.keys.secrets import AUDIT_SIGNING
from rivven.log.files import OsFiles
from tests.unit.app.trails import config, kept, made


class Remembering:
    """An audit sink as a package would install it: made from its options."""

    def __init__(self, options: dict[str, str]) -> None:
        self.path = Path(options["where"])

    def open(self) -> Opened:
        return Opened()

    def write(self, lines: Sequence[Line], durable: bool) -> Sequence[AuditEvent]:
        with self.path.open("ab") as file:
            file.writelines(line.data + b"\n" for line in lines)
        return ()

    def close(self) -> None:
        self.path.with_suffix(".closed").touch()


@pytest.fixture
def installed(monkeypatch: pytest.MonkeyPatch) -> None:
    known = Extensions("rivven.audit_sinks", {"remember": f"{__name__}:Remembering"})
    monkeypatch.setattr(auditing, "AUDIT_SINKS", known)


@pytest.mark.usefixtures("installed")
async def test_plugin_audit_output_gets_the_same_bytes_as_the_audit_file(tmp_path: Path) -> None:
    where = tmp_path / "remembered"
    trail = made(config(tmp_path, {"type": "remember", "options": {"where": str(where)}}))
    await trail.start()
    trail.ready({"main": "127.0.0.1:9092"})
    await trail.sign(kept(tmp_path))
    await trail.close()
    log = tmp_path / "audit" / "audit.log"
    assert where.read_bytes() == log.read_bytes()
    actions = [json.loads(line)["action"] for line in log.read_bytes().splitlines()]
    assert actions == ["start", "checkpoint", "stop", "checkpoint"]
    assert where.with_suffix(".closed").exists()


async def test_audit_log_signed_across_a_key_rotation_verifies_with_the_keys_beside_it(
    tmp_path: Path,
) -> None:
    settings, secrets = config(tmp_path), kept(tmp_path)
    trail = made(settings)
    await trail.start()
    trail.ready({})
    await trail.sign(secrets)
    first = secrets.load(AUDIT_SIGNING)
    signer = await trail.rotate_key(secrets)
    await trail.close()
    again = made(settings)
    await again.start()
    await again.sign(secrets)
    await again.close()
    directory = tmp_path / "audit"
    public = (directory / "signing.pub").read_bytes()
    assert secrets.load(AUDIT_SIGNING) != first
    assert public_keys(public)[-1] == signer.public_pem and len(public_keys(public)) == 2
    assert set(secrets.public.all(AUDIT_SIGNING).values()) == set(public_keys(public))
    report = Verifier(OsFiles(), public).verify([str(directory / "audit.log")])
    assert report.intact and report.checkpoints >= 3, report.findings
    alone = Verifier(OsFiles(), signer.public_pem).verify([str(directory / "audit.log")])
    assert not alone.intact


async def test_unreadable_audit_signing_key_fails_fast_and_is_not_replaced(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    trail, secrets = made(config(tmp_path)), kept(tmp_path)
    await trail.start()
    (tmp_path / "audit" / "signing.key").touch(0o600)
    async with asyncio.timeout(10):
        await trail.sign(secrets)
        with pytest.raises(KeyFileRefused, match="restore it"):
            await trail.rotate_key(secrets)
    assert "audit checkpoints are not signed" in caplog.text
    assert (tmp_path / "audit" / "signing.key").read_bytes() == b"", "never replaced"
    await trail.close()


async def test_unknown_audit_output_type_refuses_the_start(tmp_path: Path) -> None:
    with pytest.raises(StartFailed, match="not known"):
        made(config(tmp_path, {"type": "carrier-pigeon"}))


async def test_unreadable_password_of_an_audit_output_refuses_the_start(tmp_path: Path) -> None:
    stream = {
        "type": "stream",
        "bootstrap_servers": "h:1",
        "topic": "t",
        "username": "u",
        "password": f"file:{tmp_path}/none",
    }
    with pytest.raises(StartFailed, match="none: No such file"):
        made(config(tmp_path, stream))


async def test_failed_login_is_audited_with_its_reason(tmp_path: Path) -> None:
    trail, sessions = made(config(tmp_path)), Sessions()
    await trail.start()
    audit_sessions(sessions, trail.trail)
    sessions.refused(Refusal("7", "10.0.0.9", "main", "PLAIN", "the user 'x' is disabled"))
    await trail.close()
    event = json.loads((tmp_path / "audit" / "audit.log").read_bytes().splitlines()[0])
    assert (event["event_type"], event["result"], event["reason"]) == (
        "authentication",
        "failure",
        "the user 'x' is disabled",
    )
    assert (event["client_ip"], event["resource"], event["principal"]) == ("10.0.0.9", "session:7", None)


async def test_newest_audit_events_can_be_searched(tmp_path: Path) -> None:
    from rivven.audit.event_reader import EventFilter

    trail = made(config(tmp_path))
    assert trail.search is None, "not before the start"
    await trail.start()
    for number in range(5):
        trail.trail.event(AuditEvent("authentication", "login", principal=f"user:u{number}"))
    await trail.trail.settled()
    search = trail.search
    assert search is not None
    found = await search(EventFilter(principal="user:u[1-3]"), 2, "")
    assert [event["principal"] for event in found.items] == ["user:u3", "user:u2"]
    older = await search(EventFilter(principal="user:u[1-3]"), 2, found.next)
    assert ([event["principal"] for event in older.items], older.next) == (["user:u1"], None)
    await trail.close()
    await asyncio.sleep(0)


@pytest.mark.parametrize("overflow", ["block", "count"])
async def test_audit_overflow_and_required_outputs_follow_the_configuration(
    tmp_path: Path, overflow: str
) -> None:
    outputs = [{"type": "file"}, {"type": "topic"}, {"type": "topic", "topic": "other", "required": True}]
    audit = AuditConfig(overflow=overflow, output=outputs)
    trail = made(config(tmp_path).model_copy(update={"audit": audit})).trail
    assert trail.blocks == (overflow == "block")
    assert [queue.required for queue in trail.queues] == [True, False, True]
    await trail.close()


async def test_audit_file_that_cannot_be_opened_refuses_the_start(tmp_path: Path) -> None:
    (tmp_path / "audit" / "audit.log").mkdir(parents=True)
    failing = made(config(tmp_path))
    with pytest.raises(StartFailed, match="cannot be opened"):
        await failing.start()
    await failing.trail.close()


async def test_run_without_auditing_is_recorded_at_the_next_start(tmp_path: Path) -> None:
    for enabled in True, False, True, True:
        trail = made(config(tmp_path).model_copy(update={"audit": AuditConfig(enabled=enabled)}))
        await trail.start()
        trail.ready({})
        await trail.close()
    events = map(json.loads, (tmp_path / "audit" / "audit.log").read_bytes().splitlines())
    pauses = [event["details"]["after_pause"] for event in events if event["action"] == "start"]
    assert pauses == [False, True, False]
