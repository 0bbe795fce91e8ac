"""A node's chain in a tenant's trail, and the names in a tenant's events."""

import json

import pytest

from rivven.audit.events import AuditEvent, encode, in_realm
from rivven.audit.signing import load_signer, new_secret
from rivven.audit.tenant_chain import STOP, TenantChain
from rivven.audit.tenant_verify import TenantVerifier

SIGNER = load_signer(new_secret())
EVENT = AuditEvent("topic_create", "create", "topic:orders")


def written(times, last=b"", event=EVENT, lost=0, signer=SIGNER):
    chain, lines = TenantChain("acme", 1), []
    chain.resume(last)
    chain.waiting.extend((event, at_ms) for at_ms in times)
    chain.lost = lost
    while chain.waiting:
        lines += chain.next_lines(signer, 0)
    return lines


def report_of(lines):
    verifier = TenantVerifier([(1, SIGNER.public_pem.decode())])
    for offset, line in enumerate(lines):
        verifier.check(1, offset, line)
    return verifier.reports(from_beginning=True)[1]


def test_tenant_audit_backlog_is_fully_signed_and_records_how_many_events_were_dropped():
    report = report_of(written([0] * 250 + list(range(0, 7_200_000, 30_000)), lost=7))
    assert (report.findings, report.dropped_events, report.signed_below) == ([], 7, report.lines)


@pytest.mark.parametrize(("end", "recovered"), [(STOP, 0), (EVENT, 1)])
def test_tenant_audit_chain_continues_after_a_restart_and_marks_a_crash(end, recovered):
    lines = written([0], event=end)
    report = report_of(lines + written([1], last=lines[-1]))
    assert (report.findings, report.recovered) == ([], recovered)


def test_tenant_audit_verify_accepts_a_repeated_batch_but_no_missing_or_forged_line():
    lines = written([0, 1, 2])
    assert report_of(lines + lines).intact
    assert not report_of(lines[:1] + lines[2:]).intact
    assert not report_of(lines[1:]).intact
    assert not report_of(written([0], signer=load_signer(new_secret()))).intact


@pytest.mark.parametrize(
    ("stored", "shown"),
    [("@acme/prod.7/x", "x"), ("x", "x"), ("@acme/production.8/x", ""), ("@zeta/prod.9/x", "")],
)
def test_tenant_audit_events_show_only_the_tenants_own_names(stored, shown):
    event = in_realm(
        AuditEvent("group_change", "delete", f"group:{stored}", details={"topics": [stored]}), "acme/prod"
    )
    fields = json.loads(encode(event, 0, 0, ""))
    assert (fields["tenant"], fields["namespace"]) == ("acme", "prod")
    assert (fields["resource"], fields["details"]) == (f"group:{shown}", {"topics": [shown]})


def test_tenant_audit_verify_accepts_no_chain_of_a_node_without_its_own_key():
    verifier = TenantVerifier([(1, SIGNER.public_pem.decode())])
    for offset, line in enumerate(written([0])):
        verifier.check(2, offset, line)
    assert not verifier.reports(from_beginning=True)[2].intact


def test_tenant_audit_verify_takes_no_edited_line_for_a_repeat():
    lines = written([0, 1, 2])
    assert not report_of([*lines, lines[1].replace(b"orders", b"others")]).intact
    assert report_of(lines).signed_below == len(lines)
