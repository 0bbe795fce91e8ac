"""Checks the certificates of a configuration before a broker is started with it.

It runs the broker's own checks, and adds those that clients will make: names that differ from the advertised
ones, wrong purposes and near expiry. It changes nothing and does not use the network.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509

from rivven.config.errors import ConfigError
from rivven.config.models import Config
from rivven.config.tls import CertificatePair, TlsConfig
from rivven.tls.certificate_settings import files_of_issuers, outgoing_files
from rivven.tls.chains import (
    chain_problem,
    issuer_problem,
    own_problem,
    replacement_doubt,
    replacement_problem,
)
from rivven.tls.contexts import check_pair, context_of
from rivven.tls.crls import UnusableCrl, check_signatures, parse_crls
from rivven.tls.files import (
    KeyPair,
    TlsConfigError,
    check_kinds,
    names_of,
    pairs_of,
    read_authorities,
    read_crls,
    read_files,
    read_pair,
)
from rivven.tls.host_names import names_cover_host
from rivven.tls.in_memory_handshake import finishes_handshake
from rivven.tls.inspection import (
    CertificateFacts,
    CertificateFileError,
    RevocationListFacts,
    certificate_facts,
    revocation_list_facts,
)
from rivven.tls.reloadable_section import TlsSection
from rivven.tls.served_chains import ServedChains
from rivven.tls.stored_crls import StoredCrls
from rivven_shared.expiry_notice import notice_for
from rivven_shared.file_owners import why_failed

OK, WARNING, PROBLEM = "ok", "warning", "problem"


@dataclass(frozen=True, slots=True)
class TlsFinding:
    """The result of one check of a certificate, key or CRL file. `key` is the configuration key, and
    `verdict` is OK, WARNING or PROBLEM.
    """

    key: str
    path: Path
    verdict: str
    text: str


@dataclass(frozen=True, slots=True)
class _Section:
    """A TLS section and the host names that clients use for it. Certificates must cover every name in
    `required` and at least one in `any_of`."""

    tls: TlsConfig
    where: str
    required: tuple[str, ...]
    any_of: tuple[str, ...] = ()


def verify_config(config: Config, now: datetime, within: timedelta, trust: Path | None) -> list[TlsFinding]:
    """Check the certificates of the listeners and of outgoing connections; see `peers.tls_config_check` too.

    `within` is the expiry warning period. With `trust`, a bundle of authorities, the chain of each listener
    without problems is also verified as a strict client that trusts these would. Raises CertificateFileError
    for that bundle only.
    """
    found: list[TlsFinding] = []
    for section in _sections(config):
        judged = list(_check_section(section, ServedChains(config.data_dir), now, within))
        found += judged
        found += _check_dropped_crls(section, config.data_dir, now)
        if trust is not None and all(finding.verdict != PROBLEM for finding in judged):
            found += _check_as_client(section, trust)
    found += _check_outgoing(config, now, within)
    return found


def crl_notice_period(facts: RevocationListFacts) -> timedelta:
    """How long before its end a revocation list is due, as for a running broker."""
    lifetime = (facts.next_update or facts.last_update) - facts.last_update
    return timedelta(milliseconds=notice_for(lifetime // timedelta(milliseconds=1)))


def certificate_covers_host(facts: CertificateFacts, host: str) -> bool:
    """Whether a certificate is for this host name or address. Strict clients ignore its common name."""
    return names_cover_host(facts.dns_names, facts.addresses, host)


def _sections(config: Config) -> list[_Section]:
    """Every TLS section that is in use, each once and under the name it has in logs and metrics."""
    # server.tls serves every TLS listener that has no section of its own, and likewise the Admin API.
    shared = tuple(
        listener.advertised_address.host
        for listener in config.listeners
        if listener.uses_tls and listener.tls is None
    )
    own = [
        _Section(listener.tls, f"listeners.{listener.name}.tls", (listener.advertised_address.host,))
        for listener in config.listeners
        if listener.tls is not None
    ]
    has_admin_api = config.admin is not None and config.admin.enabled
    callers = tuple(sorted(config.rest.own_names.union(config.admin_names if has_admin_api else ())))
    http_tls = config.admin_tls if has_admin_api or config.rest.served_bind else None
    uses_shared = http_tls is not None and http_tls is config.server.tls
    found = []
    if config.server.tls is not None and (shared or uses_shared):
        found.append(_Section(config.server.tls, "server.tls", shared, callers if uses_shared else ()))
    found += own
    if http_tls is not None and not uses_shared:
        found.append(_Section(http_tls, "admin.tls", (), callers))
    return found


def _check_section(
    section: _Section, served: ServedChains, now: datetime, within: timedelta
) -> Iterator[TlsFinding]:
    tls, where = section.tls, section.where
    pairs: list[KeyPair] = []
    leaves: list[CertificateFacts] = []
    for key, settings in pairs_of(tls, where):
        yield from _check_key_pair(settings, key, served, now, within, pairs, leaves)
    yield from _check_key_kinds(pairs)
    by_name: dict[str, CertificateFacts] = {}
    for name, key in names_of(tls, where):
        chain: list[CertificateFacts] = []
        yield from _check_key_pair(tls.sni[name], key, served, now, within, [], chain)
        if chain:
            by_name[name] = chain[0]
    if leaves:
        yield from _check_host_names(section, leaves, by_name)
    if tls.ca_path is not None:
        yield from check_bundle(f"{where}.ca_path", tls.ca_path, now, within)
        if tls.crl_path is not None:
            yield from _check_crls(tls, where, now)


def _check_key_pair(
    settings: CertificatePair,
    where: str,
    served: ServedChains,
    now: datetime,
    within: timedelta,
    pairs: list[KeyPair],
    leaves: list[CertificateFacts],
) -> Iterator[TlsFinding]:
    """Check one certificate and its key, and yield the results. If they are usable, they are added to `pairs`
    and `leaves`.
    """
    key, path = f"{where}.cert_path", settings.cert_path
    try:
        pair = read_pair(settings, where)
        check_pair(pair)
        facts = certificate_facts(path)
    except TlsConfigError as error:
        # The message begins with its key and names the file; the table has columns for both.
        named, _, reason = str(error).partition(": ")
        file = settings.key_path if named == f"{where}.key_path" else path
        yield TlsFinding(named, file, PROBLEM, reason.removeprefix(f"{file}: "))
        return
    except CertificateFileError as error:
        yield TlsFinding(key, path, PROBLEM, str(error).removeprefix(f"{path}: "))
        return
    pairs.append(pair)
    leaves.append(facts[0])
    for finding in _check_as_reload(pair, served, now):
        yield finding
        if finding.verdict == PROBLEM:
            return
    if facts[0].extended_key_usage and "serverAuth" not in facts[0].extended_key_usage:
        yield TlsFinding(
            key, path, PROBLEM, "its purpose is not that of a server (extendedKeyUsage serverAuth)"
        )
    strict = [f"certificate {fact.dates.position + 1}: {text}" for fact in facts for text in fact.problems]
    if strict:
        yield TlsFinding(key, path, WARNING, f"strict clients refuse it: {'; '.join(strict)}")
    yield _expiry_finding(key, path, facts, now, within)


def _check_as_reload(pair: KeyPair, served: ServedChains, now: datetime) -> Iterator[TlsFinding]:
    """Judges a listener's chain by itself, and as the replacement of the one that the broker serves."""
    key, path, now_ms = f"{pair.where}.cert_path", pair.cert_path, int(now.timestamp() * 1000)
    try:
        in_use = served.read(path)
    except TlsConfigError as error:
        in_use = ()
        yield TlsFinding(key, path, WARNING, str(error))
    if problem := own_problem(pair.chain, now_ms) or issuer_problem(pair.chain, now_ms, in_use):
        yield TlsFinding(key, path, PROBLEM, problem)
    elif problem := replacement_problem(in_use, pair.chain, now_ms):
        yield TlsFinding(key, path, PROBLEM, f"{problem}; a reload keeps the chain in use")
    elif doubt := chain_problem(pair.chain, now_ms) or replacement_doubt(in_use, pair.chain, now_ms):
        yield TlsFinding(key, path, WARNING, doubt)


def _check_key_kinds(pairs: Iterable[KeyPair]) -> Iterator[TlsFinding]:
    usable = tuple(pairs)
    try:
        check_kinds(usable)
    except TlsConfigError as error:
        named, _, reason = str(error).partition(": ")
        yield TlsFinding(named, usable[-1].cert_path, PROBLEM, reason)


def _check_host_names(
    section: _Section, leaves: list[CertificateFacts], by_name: Mapping[str, CertificateFacts]
) -> Iterator[TlsFinding]:
    key, path = f"{section.where}.cert_path", section.tls.cert_path
    for name, facts in by_name.items():
        if not (name in facts.dns_names or certificate_covers_host(facts, name)):
            yield TlsFinding(
                f"{section.where}.sni.{name}.cert_path",
                facts.dates.path,
                PROBLEM,
                f"its names do not cover {name}: {_format_names(facts)}",
            )
    for host in dict.fromkeys(section.required):
        if host.lower() not in by_name and not all(certificate_covers_host(facts, host) for facts in leaves):
            lacking = next(facts for facts in leaves if not certificate_covers_host(facts, host))
            yield TlsFinding(
                key,
                lacking.dates.path,
                PROBLEM,
                f"clients are told to connect to {host}, which its names do not cover:"
                f" {_format_names(lacking)}",
            )
    callers = section.any_of
    if callers and not any(
        certificate_covers_host(facts, host) for facts in (*leaves, *by_name.values()) for host in callers
    ):
        text = f"callers of the Admin API can use none of {', '.join(callers)}: {_format_names(leaves[0])}"
        yield TlsFinding(key, path, WARNING, text)


def _check_outgoing(config: Config, now: datetime, within: timedelta) -> Iterator[TlsFinding]:
    files = outgoing_files(config)
    if (issuers_file := config.auth.oidc.issuers_file) is not None:
        try:
            files += files_of_issuers(issuers_file)
        except ConfigError as error:
            text = f"its authorities are not judged: {str(error).splitlines()[0]}"
            yield TlsFinding("auth.oidc.issuers_file", issuers_file, WARNING, text)
    for key, path, use in files:
        judge = check_bundle if use.kind == "authority" else check_chain
        yield from judge(key, path, now, within)


def check_chain(key: str, path: Path, now: datetime, within: timedelta) -> Iterator[TlsFinding]:
    """Check the dates and the order of a chain that the broker shows to other servers."""
    try:
        chain = read_authorities(path, key)
        facts = certificate_facts(path)
    except (TlsConfigError, CertificateFileError) as error:
        yield TlsFinding(key, path, PROBLEM, str(error).removeprefix(f"{key}: ").removeprefix(f"{path}: "))
        return
    yield _chain_finding(key, path, chain, now) or _expiry_finding(key, path, facts, now, within)


def _chain_finding(key: str, path: Path, chain: Sequence[bytes], now: datetime) -> TlsFinding | None:
    """A fault of the certificates after the first is a warning, because clients may not need them."""
    now_ms = int(now.timestamp() * 1000)
    if problem := own_problem(chain, now_ms):
        return TlsFinding(key, path, PROBLEM, problem)
    if doubt := chain_problem(chain, now_ms):
        return TlsFinding(key, path, WARNING, doubt)
    return None


def check_bundle(key: str, path: Path, now: datetime, within: timedelta) -> Iterator[TlsFinding]:
    """Check that a bundle of authorities can be read, and when each of them expires."""
    try:
        read_authorities(path, key)
        facts = certificate_facts(path)
    except TlsConfigError as error:
        yield TlsFinding(key, path, PROBLEM, str(error).removeprefix(f"{key}: ").removeprefix(f"{path}: "))
        return
    except CertificateFileError as error:
        yield TlsFinding(key, path, PROBLEM, str(error).removeprefix(f"{path}: "))
        return
    in_force = [fact for fact in facts if fact.dates.not_before <= now < fact.dates.not_after]
    for fact in facts:
        if fact not in in_force:
            verdict = WARNING if in_force else PROBLEM
            yield TlsFinding(
                key, path, verdict, f"{fact.subject} is not valid now (to {_format_expiry(fact)}): remove it"
            )
        elif fact.subject == fact.issuer and not fact.authority:
            yield TlsFinding(key, path, WARNING, f"{fact.subject} is not marked as an authority")
    if in_force:
        yield _expiry_finding(key, path, in_force, now, within)


def _check_crls(tls: TlsConfig, where: str, now: datetime) -> Iterator[TlsFinding]:
    assert tls.ca_path is not None and tls.crl_path is not None
    key, path = f"{where}.crl_path", tls.crl_path
    try:
        lists = parse_crls(read_crls(path, key), int(now.timestamp() * 1000))
        authorities = [
            x509.load_der_x509_certificate(der) for der in read_authorities(tls.ca_path, f"{where}.ca_path")
        ]
        check_signatures(lists, authorities)
    except TlsConfigError as error:
        if str(error).startswith(key):  # a ca_path error was already reported for the CA bundle
            yield TlsFinding(
                key, path, PROBLEM, str(error).removeprefix(f"{key}: ").removeprefix(f"{path}: ")
            )
        return
    except (ValueError, x509.InvalidVersion) as error:
        if isinstance(error, UnusableCrl):  # other errors concern the CA bundle
            yield TlsFinding(key, path, PROBLEM, str(error))
        return
    for authority in authorities:
        if not any(crl.is_signed_by(authority) for crl in lists):
            name = authority.subject.rfc4514_string()
            yield TlsFinding(key, path, WARNING, f"has no list of {name}: its certificates are not checked")
    for crl in lists:
        if not any(crl.is_signed_by(authority) for authority in authorities):
            yield TlsFinding(key, path, WARNING, f"the list of {crl.issuer} is of no authority in ca_path")
    verdict_when_expired = PROBLEM if tls.crl_expired == "reject" else WARNING
    for crl, facts in zip(lists, revocation_list_facts(path), strict=False):  # The file may change meanwhile.
        if any(other.succeeds(crl) for other in lists):
            continue
        ends = facts.next_update or now
        text = (
            f"the CRL of {facts.issuer} is valid until {ends:%Y-%m-%d %H:%M} UTC, {len(facts.revoked)}"
            " revoked"
        )
        verdict = WARNING if ends - now <= crl_notice_period(facts) else OK
        yield TlsFinding(key, path, verdict_when_expired if ends <= now else verdict, text)


def _check_dropped_crls(section: _Section, data_dir: Path, now: datetime) -> Iterator[TlsFinding]:
    """Compare the file of lists with those that the broker of `data_dir` has used, as its start does."""
    key, path = f"{section.where}.crl_path", section.tls.crl_path
    if path is None:
        return
    try:
        stored = StoredCrls(data_dir, section.where).read()
    except TlsConfigError as error:
        yield TlsFinding(key, path, WARNING, str(error).removeprefix(f"{key}: "))
        return
    live = TlsSection(section.tls, section.where)
    try:
        live.load(int(now.timestamp() * 1000), stored)
    except TlsConfigError:
        return  # It is reported for the file that causes it.
    for problem in live.in_force.lists.problems:
        yield TlsFinding(key, path, PROBLEM, problem)


def _check_as_client(section: _Section, trust: Path) -> Iterator[TlsFinding]:
    """Run an in-memory handshake with a strict RFC 5280 client for every advertised name."""
    key, path = f"{section.where}.cert_path", section.tls.cert_path
    files = replace(read_files(section.tls, section.where), authorities=())
    open_to_all = section.tls.model_copy(
        update={"client_auth": "none", "ca_path": None, "crl_path": None, "crl_expired": "reject"}
    )
    serving = context_of(open_to_all, files)
    try:
        trusting = ssl.create_default_context(cafile=trust)
    except ssl.SSLError:  # is an OSError too
        raise CertificateFileError(f"{trust}: holds no PEM certificates") from None
    except OSError as error:
        raise CertificateFileError(
            f"{trust}: the file of trusted CA certificates cannot be read: {why_failed(error)}"
        ) from None
    trusting.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    trusting.hostname_checks_common_name = False
    for host in dict.fromkeys(section.required):
        problem = _handshake_problem(serving, trusting, host)
        text = f"a client that trusts {trust} connects to {host}" if problem is None else f"{host}: {problem}"
        yield TlsFinding(key, path, OK if problem is None else PROBLEM, text)


def _handshake_problem(serving: ssl.SSLContext, trusting: ssl.SSLContext, host: str) -> str | None:
    try:
        return None if finishes_handshake(serving, trusting, host) else "the handshake does not end"
    except ssl.SSLCertVerificationError as error:
        return f"a client refuses it: {error.verify_message}"


def _expiry_finding(
    key: str, path: Path, facts: Iterable[CertificateFacts], now: datetime, within: timedelta
) -> TlsFinding:
    first = min(facts, key=lambda fact: fact.dates.not_after)
    soon = first.dates.not_after - now <= within
    text = f"valid until {_format_expiry(first)} ({first.subject})"
    return TlsFinding(key, path, WARNING if soon else OK, text)


def _format_expiry(facts: CertificateFacts) -> str:
    return f"{facts.dates.not_after.astimezone(UTC):%Y-%m-%d %H:%M} UTC"


def _format_names(facts: CertificateFacts) -> str:
    return ", ".join((*facts.dns_names, *facts.addresses)) or "it has none"
