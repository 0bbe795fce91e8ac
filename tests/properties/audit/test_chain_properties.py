"""Whatever is done to one line of a chain, verification finds it, at that line or the one after."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rivven.audit.chain import Chain, Head, split_signature, with_signature
from rivven.audit.events import AuditEvent
from rivven.audit.file_tail import parse_line_header
from rivven.audit.verify import AuditReport, Verifier
from rivven.testing.files import CrashFiles
from tests.effort import examples

generated = settings(max_examples=examples(100))

TEXTS = st.text(max_size=30)
EVENTS = st.lists(
    st.builds(
        AuditEvent,
        event_type=st.sampled_from(["authentication", "acl_change", "audit"]),
        action=TEXTS,
        resource=TEXTS,
        principal=TEXTS,
        reason=TEXTS,
        details=st.dictionaries(
            TEXTS, st.one_of(TEXTS, st.integers(), st.lists(TEXTS, max_size=3)), max_size=3
        ),
    ),
    min_size=3,
    max_size=12,
)


def chained(events: list[AuditEvent]) -> list[bytes]:
    chain = Chain(Head())
    return [chain.append(event, 1_000).data for event in events]


def verify(lines: list[bytes]) -> AuditReport:
    files = CrashFiles()
    files.open("/log", "create").write([b"".join(line + b"\n" for line in lines)], 0)
    return Verifier(files).verify(["/log"])


@pytest.mark.medium
@generated
@given(EVENTS)
def test_unmodified_audit_chain_verifies_as_intact(events: list[AuditEvent]) -> None:
    lines = chained(events)
    assert all(b"\n" not in line and line.isascii() for line in lines)
    report = verify(lines)
    assert report.findings == [] and report.lines == len(events)


@generated
@given(EVENTS, st.data())
def test_audit_verification_finds_one_changed_byte(events: list[AuditEvent], data: st.DataObject) -> None:
    lines = chained(events)
    number = data.draw(st.integers(0, len(lines) - 2))
    line = bytearray(lines[number])
    line[data.draw(st.integers(0, len(line) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    lines[number] = bytes(line)
    assert verify(lines).findings[0].line in (number + 1, number + 2)


@generated
@given(EVENTS, st.data())
def test_audit_verification_finds_one_deleted_line(events: list[AuditEvent], data: st.DataObject) -> None:
    lines = chained(events)
    number = data.draw(st.integers(0, len(lines) - 2))
    del lines[number]
    found = verify(lines).findings[0]
    assert found.line in (0, number + 1)


@generated
@given(EVENTS, st.data())
def test_audit_verification_finds_a_moved_line(events: list[AuditEvent], data: st.DataObject) -> None:
    lines = chained(events)
    source = data.draw(st.integers(0, len(lines) - 1))
    target = data.draw(st.integers(0, len(lines) - 1).filter(lambda place: place != source))
    lines.insert(target, lines.pop(source))
    assert verify(lines).findings


@generated
@given(EVENTS, st.data())
def test_audit_verification_finds_a_repeated_line(events: list[AuditEvent], data: st.DataObject) -> None:
    lines = chained(events)
    lines.insert(data.draw(st.integers(0, len(lines))), data.draw(st.sampled_from(lines)))
    assert verify(lines).findings


@generated
@given(st.binary(min_size=2, max_size=200), st.binary(min_size=64, max_size=64))
def test_audit_line_signature_round_trips(content: bytes, signature: bytes) -> None:
    body = b'{"x":"' + content.hex().encode() + b'"}'
    signed: list[bytes] = []

    def sign(data: bytes) -> bytes:
        signed.append(data)
        return signature

    assert split_signature(with_signature(body, sign)) == (signed[0], signature)


@generated
@given(st.binary(max_size=300))
def test_audit_line_parser_does_not_crash_on_arbitrary_bytes(content: bytes) -> None:
    found = parse_line_header(content)
    assert found is None or isinstance(found.sequence, int)
    split_signature(content)
