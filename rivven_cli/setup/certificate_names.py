"""Chooses which names of the source's certificate a new node's certificate gets."""

from __future__ import annotations

from collections.abc import Collection

from cryptography import x509

from rivven.tls import pki
from rivven_cli.output import warn
from rivven_cli.setup.certificates import covers_host
from rivven_cli.setup.source import Source


class InheritedNames:
    """The further names for the node on `host`. `node_hosts` are the hosts of the present nodes."""

    def __init__(self, source: Source, host: str, node_hosts: Collection[str]) -> None:
        self._host = host
        self._is_same_host = host == source.host
        self._node_hosts = {each.lower() for each in (host, source.host, *node_hosts)}
        certificate = _certificate_of(source)
        names = [] if certificate is None else pki.alternative_names(certificate)
        self._dns_names = [each.value for each in names if isinstance(each, x509.DNSName)]
        self._addresses = [str(each.value) for each in names if isinstance(each, x509.IPAddress)]
        admin, rest = source.config.admin, source.config.rest
        configured = [*(admin.names if admin else ()), *(rest.names if rest else ())]
        self._configured = [
            name
            for name in configured
            if name not in (source.host, host) and certificate is not None and covers_host(certificate, name)
        ]

    def kept(self) -> list[str]:
        """The names by which clients may reach any node, such as a load balancer's or a bootstrap alias."""
        return [name for name in self._candidates() if self._is_kept(name)]

    def warn_of_missing(self, certificate_pem: str) -> None:
        certificate = x509.load_pem_x509_certificate(certificate_pem.encode())
        present = {str(each.value) for each in pki.alternative_names(certificate)}
        absent = [name for name in self._candidates() if name not in present]
        if missing := [name for name in absent if not covers_host(certificate, name)]:
            warn(
                f"warning: the certificate of {self._host} lacks these names of the source's:"
                f" {', '.join(missing)}. If clients reach it by one, give a --certificate with that name"
            )

    def _candidates(self) -> list[str]:
        further = [name for name in self._dns_names + self._addresses if name.lower() not in self._node_hosts]
        return list(dict.fromkeys(self._configured + further))

    def _is_kept(self, name: str) -> bool:
        if self._is_same_host or name in self._configured:
            return True
        # An address, a wildcard or another spelling of a node's name would let this node pass for another.
        if name in self._addresses or name.startswith("*"):
            return False
        return _first_label(name) not in map(_first_label, self._node_hosts)


def _first_label(name: str) -> str:
    return name.lower().partition(".")[0]


def _certificate_of(source: Source) -> x509.Certificate | None:
    tls = source.config.server.tls
    if tls is None:
        return None
    try:
        return x509.load_pem_x509_certificate(source.content_of(tls.cert_path) or b"")
    except ValueError:
        return None  # A saved copy need not have the certificate.
