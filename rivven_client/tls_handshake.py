"""Performs a TLS handshake with a profile's settings, as librdkafka would, to inspect the server.

It sends nothing else.
"""

from __future__ import annotations

import secrets
import socket
import ssl
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from rivven_shared.tls_sockets import isolate_failures


@dataclass(frozen=True, slots=True)
class Shown:
    """The result of a TLS handshake with a server: the TLS version, and the dates between which both its
    certificate and the signing authority's are valid."""

    version: str
    begins: datetime
    ends: datetime


def tls_context(settings: Mapping[str, str]) -> ssl.SSLContext:
    """Builds an SSL context with the CA and client certificate of librdkafka settings. Raises OSError, which
    includes ssl.SSLError."""
    context = ssl.create_default_context(
        cafile=settings.get("ssl.ca.location"), cadata=settings.get("ssl.ca.pem")
    )
    isolate_failures(context)
    context.check_hostname = settings.get("ssl.endpoint.identification.algorithm", "https") != "none"
    # Newer Pythons refuse authorities that librdkafka takes.
    context.verify_flags &= ~ssl.VerifyFlags.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    if ciphers := settings.get("ssl.cipher.suites"):
        context.set_ciphers(ciphers)
    password = settings.get("ssl.key.password", "")  # without one OpenSSL would ask on the terminal
    if settings.keys() & {"ssl.keystore.location", "ssl.certificate.pem", "ssl.key.pem"}:
        _load_identity(context, settings, password)
    elif certificate := settings.get("ssl.certificate.location"):
        context.load_cert_chain(certificate, settings.get("ssl.key.location"), lambda: password)
    return context


def _load_identity(context: ssl.SSLContext, settings: Mapping[str, str], key_password: str) -> None:
    """Loads the client key through a temporary PEM file, as `ssl` requires, under a one-time password."""
    from rivven_client.key_stores import StoreError, encrypted_key, read_key_store

    def content(name: str) -> bytes:
        if location := settings.get(f"ssl.{name}.location"):
            return Path(location).read_bytes()
        return settings.get(f"ssl.{name}.pem", "").encode()

    store = content("keystore") or content("key") + content("certificate")
    try:
        shown = read_key_store(store, settings.get("ssl.keystore.password", ""), key_password)
    except StoreError as error:
        raise OSError(f"the client's key: {error}") from None
    password = secrets.token_urlsafe()
    with tempfile.NamedTemporaryFile("w", prefix="rivven-") as file:
        file.write(encrypted_key(shown.key, password) + shown.chain)
        file.flush()
        context.load_cert_chain(file.name, password=password)


def shake_hands(host: str, port: int, context: ssl.SSLContext, timeout_s: float) -> Shown:
    """Returns a server's TLS version and validity dates. Raises OSError, such as SSLCertVerificationError."""
    with (
        socket.create_connection((host, port), timeout_s) as plain,
        context.wrap_socket(plain, server_hostname=host) as encrypted,
    ):
        shown: dict[str, Any] = encrypted.getpeercert() or {}
        version = encrypted.version() or "TLS"
    signers: list[dict[str, Any]] = [
        cert for cert in context.get_ca_certs() if cert["subject"] == shown["issuer"]
    ]
    return Shown(
        version,
        max(_parse_certificate_time(certificate["notBefore"]) for certificate in (shown, *signers)),
        min(_parse_certificate_time(certificate["notAfter"]) for certificate in (shown, *signers)),
    )


def _parse_certificate_time(text: str) -> datetime:
    return datetime.fromtimestamp(ssl.cert_time_to_seconds(text), UTC)
