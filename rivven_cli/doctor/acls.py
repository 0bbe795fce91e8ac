"""Finds the ACLs that match nothing, by Kafka's protocol. It stands in for the broker's own check."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import astuple
from itertools import islice

from rivven_cli.doctor.codes import skipped
from rivven_cli.known_names import known_names, why_no_request_meets, with_denied_looked_up
from rivven_cli.session import CliSession
from rivven_client.admin.security import allowed_on_cluster, list_rules
from rivven_client.failures import ClientFailed
from rivven_shared.findings import Finding
from rivven_shared.names.rule_findings import RULE_MATCHES_NOTHING, AclWords, judge_acl, with_confirmed_doubts

NAMED_MAX = 100
"""The most ACLs that `rivven doctor` names."""


def acl_findings(session: CliSession) -> Iterator[Finding]:
    """Yields nothing for a user who may not list ACLs."""
    from confluent_kafka.admin import AclOperation

    try:
        if AclOperation.DESCRIBE not in allowed_on_cluster(session.connection):  # Asking leaves no denial.
            return
    except ClientFailed:
        return
    try:
        rules = list_rules(session.connection, [{}])
    except ClientFailed as failure:
        yield skipped("rules", "ACLs", failure.reason)
        return
    known = known_names(session)
    known = with_confirmed_doubts(known, with_denied_looked_up(session, known, rules).looked_up)
    found = (
        finding
        for rule in rules
        for finding in judge_acl(known, AclWords(*astuple(rule)), why_no_request_meets(rule))
    )
    yield from islice(found, NAMED_MAX)
    if more := sum(1 for _ in found):
        yield RULE_MATCHES_NOTHING.finding(f"{more} more would never match", subject="ACLs", remedy="")
