"""Puts the certificates and revocation lists of listeners and of outgoing connections into the list of
expiries, and tells the listeners when a revocation list has ended.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress

from rivven.clock import Clock
from rivven.config.errors import ConfigError
from rivven.config.models import Config
from rivven.core.credential_expiries import Expiries, Expiry, ExpiryList
from rivven.core.tasks import wait_for_event
from rivven.tls.certificate_settings import CLIENTS, REVOKED, SERVER, files_of_issuers, outgoing_files
from rivven.tls.chains import chain_problem, without_surplus
from rivven.tls.expiry_entries import certificate_expiries
from rivven.tls.files import TlsConfigError, read_authorities
from rivven.tls.reloadable_section import TlsSection, chains_of
from rivven_shared.expiry_notice import notice_for

CHECK_INTERVAL_S = 3600.0
"""The longest interval between checks for expired CRLs. A CRL's expiry triggers a check on time."""

_log = logging.getLogger("rivven.tls")


class ExpiryWatch:
    """Follows the TLS sections in use, on the event loop. `lists_expired` is called with a message for the
    operator when a CRL expires."""

    def __init__(self, clock: Clock, expiries: ExpiryList, lists_expired: Callable[[str], None]) -> None:
        self._clock = clock
        self._expiries = expiries
        self._lists_expired = lists_expired
        self._sections: list[TlsSection] = []
        self._known_expired: set[tuple[str, int]] = set()
        self._changed = asyncio.Event()

    def add(self, section: TlsSection) -> None:
        """Start monitoring a section's chains and lists."""
        self._sections.append(section)
        self.refresh()

    def refresh(self) -> None:
        """Lists the ends again, because the certificates or revocation lists in use have changed."""
        for section in self._sections:
            self._expiries.put(section.where, Expiries(list(_expiry_entries(section, self._clock.now_ms()))))
        self._changed.set()

    async def check_chains(self, keys: Collection[str] | None = None) -> None:
        """Warn about chains in use that clients may refuse: all, or those of these configuration keys."""
        await asyncio.to_thread(_check_chains, self._sections, keys, self._clock.now_ms())

    async def run(self) -> None:
        """Report each CRL that expires, until cancelled."""
        await self.check_chains()
        while True:
            self._changed.clear()
            self.check_expired_crls()
            await wait_for_event(self._changed, self._seconds_to_next_check())

    def check_expired_crls(self) -> None:
        """Report the CRLs that have expired since the last check."""
        now_ms, known = self._clock.now_ms(), self._known_expired
        self._known_expired = set()
        for section in self._sections:
            trust = section.in_force.trust
            if trust is None:
                continue
            for crl in trust.expired(now_ms):
                key = (f"{section.where} {crl.issuer}", crl.next_update_ms)
                self._known_expired.add(key)
                if key in known:
                    continue
                refused = section.settings.crl_expired == "reject"
                effect = "its certificates are refused" if refused else "it is used all the same"
                why = f"{section.where}.crl_path: the CRL of {crl.issuer} has expired: {effect}"
                _log.error("%s", why)
                self._lists_expired(why)

    def _seconds_to_next_check(self) -> float:
        now_ms = self._clock.now_ms()
        trusts = [section.in_force.trust for section in self._sections]
        due = [trust.next_expiry_ms(now_ms) for trust in trusts if trust is not None]
        return min(
            [CHECK_INTERVAL_S, *((expiry - now_ms) / 1000 + 0.01 for expiry in due if expiry is not None)]
        )


async def outgoing_expiries(config: Config) -> Expiries:
    """The ends of the files of outgoing connections, as they are on disk now."""
    if config.auth.oidc.issuers_file is None and not outgoing_files(config):
        return Expiries()
    return await asyncio.to_thread(_read_outgoing, config)


def _read_outgoing(config: Config) -> Expiries:
    files = outgoing_files(config)
    if config.auth.oidc.issuers_file is not None:
        with suppress(ConfigError):  # The file's watcher reports it.
            files += files_of_issuers(config.auth.oidc.issuers_file)
    entries: list[Expiry] = []
    unknown: list[str] = []
    for key, path, use in files:
        try:
            entries += certificate_expiries(use.kind, key, read_authorities(path, key), use.effect)
        except TlsConfigError as error:
            unknown.append(str(error))
    return Expiries(entries, unknown)


def _expiry_entries(section: TlsSection, now_ms: int) -> Iterator[Expiry]:
    missing = section.missing_hosts()
    for key, chain in chains_of(section).items():
        use = CLIENTS if key == f"{section.where}.ca_path" else SERVER
        needed = chain if use is CLIENTS else without_surplus(chain, now_ms)
        yield from certificate_expiries(use.kind, key, needed, use.effect, missing.get(key, ()))
    if (trust := section.in_force.trust) is None:
        return
    effect = REVOKED.effect
    if section.settings.crl_expired != "reject":
        effect = "it is used all the same, and lacks later revocations"
    for crl in trust.newest_crls():
        notice_ms = notice_for(crl.next_update_ms - crl.this_update_ms)
        yield Expiry("crl", f"{section.where}.crl_path", crl.issuer, crl.next_update_ms, notice_ms, effect)


def _check_chains(sections: list[TlsSection], keys: Collection[str] | None, now_ms: int) -> None:
    for section in sections:
        for pair in section.in_force.files.all_pairs:
            key = f"{pair.where}.cert_path"
            if keys is not None and key not in keys:
                continue
            if (problem := chain_problem(pair.chain, now_ms)) is not None:
                _log.warning("%s: %s: %s", key, pair.cert_path, problem)
