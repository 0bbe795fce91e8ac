"""Reads the hosts' names, and looks them up, so that a mistyped one is noticed in time."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress

import click
from cryptography import x509

from rivven.tls import pki

LOOKUP_TIMEOUT_S = 2.0


def parse_hosts(texts: Sequence[str]) -> tuple[str, ...]:
    """Returns the hosts as certificates spell them. Raises UsageError."""
    from rivven.config.cluster import JOIN_ADDRESSES_MAX

    if len(texts) > JOIN_ADDRESSES_MAX:
        raise click.UsageError(f"A cluster has at most {JOIN_ADDRESSES_MAX} nodes.")
    hosts = tuple(map(_parse_host, texts))
    for host in hosts:
        if hosts.count(host) > 1:
            raise click.UsageError(f"{host} is given twice; each node needs a host of its own.")
    return hosts


def _parse_host(text: str) -> str:
    refusal = click.UsageError(f"{text!r} is not one host's name or IP address; give it without a port.")
    try:
        name = pki.alternative_name(text)
    except pki.PkiError:
        raise refusal from None
    host = str(name.value)
    if not isinstance(name, x509.DNSName | x509.IPAddress) or "*" in host or "%" in host:
        raise refusal
    if host in ("0.0.0.0", "::"):  # noqa: S104 - they are refused
        raise refusal
    if isinstance(name, x509.DNSName) and host.rstrip(".").rpartition(".")[2].isdigit():
        raise click.UsageError(
            f"{text!r} is not an IP address, and a host name's last label cannot be a number."
        )
    return host


def find_unresolved(hosts: Sequence[str]) -> list[str]:
    """Returns the hosts for which this machine finds no address in time. An IP address needs no query."""
    resolved: set[str] = set()

    def resolve_host(host: str) -> None:
        with suppress(OSError, UnicodeError):
            socket.getaddrinfo(host, None)
            resolved.add(host)

    # A lookup has no timeout of its own, and the process does not wait for a daemon thread when it exits.
    lookups = [threading.Thread(target=resolve_host, args=(host,), daemon=True) for host in hosts]
    for lookup in lookups:
        lookup.start()
    deadline = time.monotonic() + LOOKUP_TIMEOUT_S
    for lookup in lookups:
        lookup.join(max(0.0, deadline - time.monotonic()))
    return [host for host in hosts if host not in resolved]
