"""Says which of the hosts that a server advertises are missing from the certificates that it serves."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

from cryptography import x509

from rivven.tls.contexts import find_by_server_name
from rivven.tls.files import KeyPair, TlsFiles


def hosts_by_pair(files: TlsFiles, hosts: Iterable[str]) -> dict[str, list[str]]:
    """By the configuration key of each pair, those of these hosts whose clients may get it."""
    found: dict[str, list[str]] = {}
    for host in hosts:
        # A client sends no address by SNI.
        chosen = None if _address_of(host) else find_by_server_name(files.sni, host)
        for pair in files.pairs if chosen is None else (chosen,):
            found.setdefault(pair.where, []).append(host)
    return found


def missing_hosts(pair: KeyPair, hosts: Iterable[str]) -> list[str]:
    """Those of these hosts that the pair's certificate is not for.

    The common name counts if there is no DNS name, because OpenSSL and Java accept it then.
    """
    if not (hosts := list(hosts)):
        return []
    try:
        dns_names, addresses = _names_of(x509.load_der_x509_certificate(pair.chain[0]))
    except ValueError, TypeError, KeyError, x509.InvalidVersion, x509.DuplicateExtension:
        return []  # OpenSSL has read it, so clients may accept it.
    return [host for host in hosts if not names_cover_host(dns_names, addresses, host)]


def names_cover_host(dns_names: Iterable[str], addresses: Iterable[str], host: str) -> bool:
    """Whether a certificate with these names is for this host (RFC 6125 6.4: a wildcard is one label)."""
    if (address := _address_of(host)) is not None:
        return any(_address_of(listed) == address for listed in addresses)
    name = host.lower().rstrip(".")
    wild = "*." + name.partition(".")[2]
    return any(dns_name.lower() in (name, wild) for dns_name in dns_names)


def _names_of(certificate: x509.Certificate) -> tuple[list[str], list[str]]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        names = x509.SubjectAlternativeName([])
    common_names = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    dns_names = names.get_values_for_type(x509.DNSName) or [str(each.value) for each in common_names]
    return dns_names, [str(address) for address in names.get_values_for_type(x509.IPAddress)]


def _address_of(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None
