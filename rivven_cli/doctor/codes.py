"""The codes of what only `rivven doctor` finds, because it depends on the client's machine and settings."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from rivven_cli.exits import Exit
from rivven_shared.findings import Finding, FindingCode, Severity

HOST_UNKNOWN: Final = FindingCode(
    "HOST_UNKNOWN",
    Severity.ERROR,
    "name",
    "The host name of a bootstrap server does not resolve.",
    "check the name, /etc/hosts and the DNS servers of this machine",
    exit_code=Exit.UNREACHABLE,
)
PORT_UNREACHABLE: Final = FindingCode(
    "PORT_UNREACHABLE",
    Severity.ERROR,
    "port",
    "The port of a bootstrap server accepts no connections.",
    "check that the broker runs, and the route to this address",
    exit_code=Exit.UNREACHABLE,
)
TLS_FILES_UNUSABLE: Final = FindingCode(
    "TLS_FILES_UNUSABLE",
    Severity.ERROR,
    "tls",
    "The certificate files of the profile cannot be loaded.",
    "check ssl.ca.location, ssl.certificate.location and ssl.key.location",
    exit_code=Exit.CONFIG,
)
TLS_FAILED: Final = FindingCode(
    "TLS_FAILED",
    Severity.ERROR,
    "tls",
    "The handshake fails, or the client cannot accept the server's certificate.",
    "correct the profile or the certificate, as the finding says",
    exit_code=Exit.AUTHENTICATION,
)
TLS_UNVERIFIED: Final = FindingCode(
    "TLS_UNVERIFIED",
    Severity.WARNING,
    "tls",
    "The profile does not verify the server's certificate.",
    "remove enable.ssl.certificate.verification, and set ssl.ca.location to the CA certificate",
)
TLS_ENDS_SOON: Final = FindingCode(
    "TLS_ENDS_SOON",
    Severity.WARNING,
    "tls",
    "A certificate that the server presents is due for renewal.",
    "renew the server's certificate before it expires",
)
LOGIN_FAILED: Final = FindingCode(
    "LOGIN_FAILED",
    Severity.ERROR,
    "login",
    "The broker refuses the login, or speaks another security protocol. The exit code depends on the cause.",
    "correct the credentials, sasl.mechanism or security.protocol",
    exit_code=Exit.AUTHENTICATION,
)
LEADERS_MISSING: Final = FindingCode(
    "LEADERS_MISSING",
    Severity.WARNING,
    "metadata",
    "The client's metadata has partitions without a leader.",
    "start their brokers",
)
PROFILE_OUTDATED: Final = FindingCode(
    "PROFILE_OUTDATED",
    Severity.NOTE,
    "profile",
    "The profile or client file names only one node of several, or an address that no running node has.",
    "run `rivven profile refresh NAME`, or list several nodes in the file's bootstrap.servers",
)
ADVERTISED_UNUSABLE: Final = FindingCode(
    "ADVERTISED_UNUSABLE",
    Severity.ERROR,
    "broker",
    "An advertised address cannot be reached, belongs to several brokers, or leads to another cluster. The"
    " exit code depends on the cause.",
    "advertise for each broker a host and port at which clients reach that specific broker",
    exit_code=Exit.UNREACHABLE,
)
RECORD_FAILED: Final = FindingCode(
    "RECORD_FAILED",
    Severity.ERROR,
    "record",
    "The test record cannot be written, or cannot be read back. The exit code depends on the cause.",
    "remove the cause that the finding names",
    exit_code=Exit.FAILED,
)
TEST_TOPIC_LEFT: Final = FindingCode(
    "TEST_TOPIC_LEFT",
    Severity.WARNING,
    "record",
    "The temporary topic could not be deleted or purged.",
    "delete this topic",
)
CLIENT_CLOCK_DIFFERS: Final = FindingCode(
    "CLIENT_CLOCK_DIFFERS",
    Severity.WARNING,
    "clock",
    "The clocks of the broker and of this machine differ by a second or more.",
    "synchronize both clocks with NTP",
)
CLIENT_ID_DENIED: Final = FindingCode(
    "CLIENT_ID_DENIED",
    Severity.ERROR,
    "group",
    "The user may not use the `group.id` of the client's file. If its `transactional.id` is denied, `rivven"
    " doctor` reports that in the line `txn`.",
    "grant the permission that the finding names",
    exit_code=Exit.DENIED,
)
PROBE_PASSED: Final = FindingCode(
    "PROBE_PASSED", Severity.OK, "health", "A step that a client needs has worked. The line names the step."
)
PROBE_SKIPPED: Final = FindingCode(
    "PROBE_SKIPPED",
    Severity.UNKNOWN,
    "health",
    "A step was skipped because a permission or a setting is missing, or the Admin API returned no findings.",
)
HEALTHY: Final = FindingCode(
    "HEALTHY",
    Severity.OK,
    "health",
    "The last line of `rivven doctor`: no finding of the broker is unhealthy.",
)
NOT_HEALTHY: Final = FindingCode(
    "NOT_HEALTHY",
    Severity.WARNING,
    "health",
    "The last line of `rivven doctor`: a finding of the broker is an error, or makes the cluster unhealthy.",
    "see the lines above",
)


def passed(step: str, subject: str, text: str) -> Finding:
    return replace(PROBE_PASSED.finding(text, subject=subject), area=step)


def skipped(step: str, subject: str, text: str, remedy: str = "") -> Finding:
    return replace(PROBE_SKIPPED.finding(text, subject=subject, remedy=remedy), area=step)
