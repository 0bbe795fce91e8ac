"""The network checks of `rivven doctor`: DNS, the TCP port, and TLS with its certificates.

They send only the TLS handshake, and explain certificate errors in more detail than OpenSSL does.
"""

from __future__ import annotations

import ipaddress
import socket
import ssl
import time
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from cryptography import x509

from rivven_cli.doctor.codes import (
    HOST_UNKNOWN,
    PORT_UNREACHABLE,
    TLS_ENDS_SOON,
    TLS_FAILED,
    TLS_FILES_UNUSABLE,
    TLS_UNVERIFIED,
    passed,
)
from rivven_shared.expiry_notice import notice_for
from rivven_shared.findings import Finding

KAFKA_PORT = 9092
_UNKNOWN_AUTHORITY = (2, 18, 19, 20, 21)
_OTHER_NAME = (62, 64)
"""OpenSSL's X509_V_ERR codes for a certificate that does not match the host name or the IP address."""


class ServerAddress(NamedTuple):
    """Where a server listens."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether the host means the machine or container of whoever connects."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host.lower() == "localhost"


def parse_servers(servers: str) -> list[ServerAddress]:
    """Parses a `bootstrap.servers` value into addresses."""
    found = []
    for server in filter(None, (part.strip() for part in servers.split(","))):
        address = server.rpartition("://")[2]
        host, colon, port = address.rpartition(":")
        if not colon or address.endswith("]"):
            host, port = address, ""
        found.append(ServerAddress(host.strip("[]"), int(port) if port.isdigit() else KAFKA_PORT))
    return found


def check_server(server: ServerAddress, settings: Mapping[str, str], timeout_s: float) -> Iterator[Finding]:
    """Checks one server's DNS name, TCP port and, if configured, TLS.

    It stops at the first check that fails.
    """
    try:
        found = socket.getaddrinfo(server.host, server.port, type=socket.SOCK_STREAM)
    except OSError as error:
        yield HOST_UNKNOWN.finding(error.strerror or str(error), subject=server.host)
        return
    addresses = ", ".join(dict.fromkeys(str(entry[4][0]) for entry in found))
    yield passed("name", server.host, addresses)
    began = time.monotonic()
    try:
        with socket.create_connection(server, timeout_s):
            yield passed("port", str(server), f"answers after {_elapsed_ms(began)} ms")
    except OSError as error:
        yield _connect_failure_finding(server, error)
        return
    if settings.get("security.protocol", "").upper().endswith("SSL"):
        yield _check_tls(server, settings, timeout_s)


def speaks_tls(server: ServerAddress, timeout_s: float) -> bool:
    """Whether a server answers a TLS handshake, whatever its certificate."""
    try:
        ssl.get_server_certificate(server, timeout=timeout_s)
    except OSError:
        return False
    return True


def _connect_failure_finding(server: ServerAddress, error: OSError) -> Finding:
    if isinstance(error, ConnectionRefusedError):
        reason, cure = "nothing listens there", "is the broker running, and is this its port?"
    elif isinstance(error, TimeoutError):
        reason, cure = "no answer", "a firewall or a wrong address: packets are dropped on the way"
    else:
        reason, cure = error.strerror or str(error), "check the route to this address"
    return PORT_UNREACHABLE.finding(reason, subject=str(server), remedy=cure)


def _check_tls(server: ServerAddress, settings: Mapping[str, str], timeout_s: float) -> Finding:
    from rivven_client.tls_handshake import shake_hands, tls_context

    if settings.get("enable.ssl.certificate.verification", "true").lower() == "false":
        return TLS_UNVERIFIED.finding(
            "the profile does not verify the server's certificate", subject=str(server)
        )
    try:
        context = tls_context(settings)
    except OSError as error:  # This includes ssl.SSLError.
        reason = f"the certificate files of the profile: {error.strerror or error}"
        return TLS_FILES_UNUSABLE.finding(reason, subject=str(server))
    try:
        shown = shake_hands(server.host, server.port, context, timeout_s)
    except ssl.SSLCertVerificationError as error:
        reason, cure = _explain_certificate_failure(server, error, timeout_s)
        return TLS_FAILED.finding(reason, subject=str(server), remedy=cure)
    except OSError as error:
        reason, cure = _explain_handshake_failure(error)
        return TLS_FAILED.finding(reason, subject=str(server), remedy=cure)
    text = f"{shown.version}, certificates valid until {shown.ends:%Y-%m-%d}"
    notice_ms = notice_for((shown.ends - shown.begins) // timedelta(milliseconds=1))
    if shown.ends - datetime.now(UTC) <= timedelta(milliseconds=notice_ms):
        return TLS_ENDS_SOON.finding(text, subject=str(server))
    return passed("tls", str(server), text)


def _explain_handshake_failure(error: OSError) -> tuple[str, str]:
    """Returns the reason and the remedy for a TLS handshake failure other than certificate verification."""
    reason = getattr(error, "reason", None) or str(error)
    if "ALERT" in reason:
        words = reason.lower().replace("_", " ")
        return (
            f"the server refuses ({words})",
            "does the server require a client certificate, ssl.certificate.location?",
        )
    if isinstance(error, TimeoutError):
        return (
            "no answer to the handshake",
            "is it a port with TLS, and is the server responsive? See its log",
        )
    cure = (
        "is it a port with TLS? If not, use a security.protocol without SSL, or another port. Behind a"
        " proxy, look for `PROXY header` in the server's log"
    )
    return "the server does not speak TLS", cure


def _explain_certificate_failure(
    server: ServerAddress, error: ssl.SSLCertVerificationError, timeout_s: float
) -> tuple[str, str]:
    """Fetches the certificate that failed verification, and returns the reason and the remedy."""
    shown = x509.load_pem_x509_certificate(ssl.get_server_certificate(server, timeout=timeout_s).encode())
    if error.verify_code in _UNKNOWN_AUTHORITY:
        issuer = shown.issuer.rfc4514_string()
        return (
            f"signed by {issuer}, whom the profile does not trust",
            "set ssl.ca.location to the certificate of that CA",
        )
    if error.verify_code in _OTHER_NAME:
        return (
            f"the certificate is for {', '.join(_certificate_names(shown)) or 'nobody'},"
            f" not for {server.host}",
            "connect to one of its names, or have one issued for this one",
        )
    if shown.not_valid_after_utc < datetime.now(UTC):
        ended = f"the certificate expired on {shown.not_valid_after_utc:%Y-%m-%d}"
        return ended, "renew it on the server; if it was issued recently, check this machine's clock"
    if shown.not_valid_before_utc > datetime.now(UTC):
        begins = f"the certificate is valid from {shown.not_valid_before_utc:%Y-%m-%dT%H:%MZ} on"
        return begins, "look at the clocks of this machine and of the one that issued it"
    return error.verify_message, "`rivven tls inspect` tells more about certificate files"


def _certificate_names(certificate: x509.Certificate) -> list[str]:

    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return [*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress))]


def _elapsed_ms(began: float) -> int:
    return round(1000 * (time.monotonic() - began))
