"""Certificates, keys, authorities and revocation lists of one broker while it runs.

The files are read at the start, and reloaded when their content changes. A broken file changes nothing; a log
line, a metric and an audit event report it until it is fixed. Existing connections stay open, and new ones
use the current material. Connections with a client certificate are checked again when the authorities or
lists change. The lists that count are stored, so that a restart drops none of them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path

from rivven.audit.events import FAILURE, LIFECYCLE, AuditEvent
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.config.listeners import ListenerConfig
from rivven.config.models import Config
from rivven.config.tls import TlsConfig
from rivven.core.credential_expiries import ExpiryList
from rivven.core.start_failures import ExitCode, StartCheck, StartFailed
from rivven.core.tasks import Tasks
from rivven.core.watched_files import WatchedFiles
from rivven.telemetry import Metrics
from rivven.tls.crl_reload_rules import KnownCrls
from rivven.tls.expiry import ExpiryWatch
from rivven.tls.files import KeyPair, TlsConfigError, paths_of
from rivven.tls.reloadable_section import Reload, TlsSection, chains_of
from rivven.tls.revoked_certificates import RevokedCertificates
from rivven.tls.served_chains import ServedChains
from rivven.tls.stored_crls import StoredCrls

REREAD_S = 5.0
"""The interval for comparing file contents even if size and times are unchanged, because a network file
system may report stale attributes. Including the poll, a change is seen well within ten seconds."""

ATTEMPTS = 5
PAUSE_S = 0.25
"""A mismatched certificate and key are retried for a second, as only one may be updated yet."""

TRY_AGAIN_S = 60.0
"""The interval for retrying refused files that have not changed, because a certificate or CRL may become
valid slightly later by the broker's clock."""

_log = logging.getLogger("rivven.tls")


class TlsMaterial:
    """A broker's live TLS sections, on the event loop. After the start, files are read on a thread."""

    def __init__(
        self, config: Config, clock: Clock, metrics: Metrics, trail: AuditTrail, expiries: ExpiryList
    ) -> None:
        self.trust_changed: list[Callable[[str], object]] = []
        """Callbacks that get the reason, for the log, when client certificates must be checked again."""
        self.lists_changed: list[Callable[[], object]] = []
        """Callbacks for when `revoked_certificates` may answer differently."""
        self._config = config
        self._clock = clock
        self._metrics = metrics
        self._trail = trail
        self._sections: dict[str, TlsSection] = {}
        self._watched: dict[str, WatchedFiles] = {}
        self._stored: dict[str, StoredCrls] = {}
        self._served = ServedChains(config.data_dir)
        self._reported: dict[str, frozenset[str]] = {}
        self.expiry = ExpiryWatch(clock, expiries, self._on_crls_expired)

    def of_listener(self, listener: ListenerConfig) -> TlsSection | None:
        """The loaded TLS section of a listener; None without TLS. Raises StartFailed."""
        section = self._section(self._config.tls_of(listener), _listener_config_key(listener))
        if section is not None:
            self._log_engine(listener.name, section)
        return section

    def engines(self) -> dict[str, str]:
        """The engine of each listener with TLS, by the listener's name."""
        return {
            listener.name: section.in_force.engine
            for where, section in self._sections.items()
            for listener in self._listeners_of(where)
        }

    def of_admin(self) -> TlsSection | None:
        """The loaded TLS section of the Admin API; None without TLS. Raises StartFailed."""
        return self._section(self._config.admin_tls, _admin_config_key(self._config))

    def chains(self) -> Mapping[str, tuple[bytes, ...]]:
        """The certificates in force (DER) by the configuration keys of their files."""
        found: dict[str, tuple[bytes, ...]] = {}
        for section in self._sections.values():
            found |= chains_of(section)
        return found

    def client_authorities(self) -> set[bytes]:
        """The certificates (DER) of the authorities whose clients some listener accepts."""
        asking = (section for section in self._sections.values() if section.requests_client_certificate)
        return {der for section in asking for der in section.in_force.files.authorities}

    def revoked_certificates(self) -> RevokedCertificates:
        """What the lists of all sections revoke now."""
        sections = self._sections.values()
        known = [section.in_force.lists for section in sections]
        crls = [crl for lists in known for crl in (*lists.crls, *lists.retired)]
        authorities = [each for section in sections for each in section.known_authorities]
        return RevokedCertificates(crls, authorities, self._clock.now_ms())

    def server_chains(self) -> Mapping[str, tuple[bytes, ...]]:
        """The chains that are presented to clients, by the configuration keys of their pairs."""
        end = ".cert_path"
        return {key.removesuffix(end): chain for key, chain in self.chains().items() if key.endswith(end)}

    def replacement_checks(self, config: Config) -> Iterator[StartCheck]:
        """Yields checks that a start with `config` would not give up a working certificate for one that a
        reload has refused. A name that `config` no longer advertises may go. They block.
        """
        hosts = {listener.advertised_address.host for listener in config.listeners}
        for where, wanted in sections_in_use(config).items():
            section = self._sections.get(where)
            if section is not None and _cert_paths(section.settings) == _cert_paths(wanted.settings):
                yield partial(self._require_no_refused_chain, section, hosts)

    def _require_no_refused_chain(self, section: TlsSection, hosts: set[str]) -> None:
        if problems := section.refused_replacements(hosts, self._clock.now_ms()):
            raise StartFailed(
                f"{'; '.join(problems)}; a start would serve it, and clients may refuse it",
                "install this node's own, valid certificate with its issuing CAs after it;"
                " if the node's name has changed, correct listeners[].advertised",
                ExitCode.CONFIG,
            )

    def follow(self, tasks: Tasks) -> None:
        """Watch the files of all loaded sections, and the ends of their revocation lists."""
        for where, section in self._sections.items():
            tasks.spawn(self._watch_section(section), f"follow the files of {where}")
        tasks.spawn(self.expiry.run(), "ends of revocation lists")
        tasks.spawn(self._retry_periodically(), "certificates that are refused")

    async def poll_once(self) -> None:
        """Poll all files once."""
        for watched in self._watched.values():
            await watched.poll_once()

    def retry_refused_files(self) -> None:
        """Make the next poll read the TLS files that were refused again, even if they have not changed."""
        for where, problems in self._reported.items():
            if problems:
                self._watched[where].forget()

    async def _watch_section(self, section: TlsSection) -> None:
        await self._store_and_report(section, section.crl_problems)
        await self._watched[section.where].run()

    async def _retry_periodically(self) -> None:
        while True:
            await asyncio.sleep(TRY_AGAIN_S)
            self.retry_refused_files()

    def _section(self, settings: TlsConfig | None, where: str) -> TlsSection | None:
        if settings is None or where in self._sections:
            return self._sections.get(where) if settings is not None else None
        listeners = self._listeners_of(where)
        with_rustls = self._config.server.tls_engine != "ssl" and bool(listeners)
        hosts = (listener.advertised_address.host for listener in listeners)
        of_admin = self._hosts_of_admin() if where == _admin_config_key(self._config) else []
        section = TlsSection(settings, where, hosts=hosts, optional_hosts=of_admin, with_rustls=with_rustls)
        watched = WatchedFiles(
            f"TLS files of {where}",
            lambda: paths_of(settings),
            lambda: self._reload(section),
            reread_s=REREAD_S,
            refused=lambda: sorted(self._reported.get(where, ())),
        )
        watched.mark()
        load_at_start(section, self._clock, self._load_stored_crls(section))
        section.issuer_shown = watched.forget
        self._sections[where], self._watched[where] = section, watched
        self._metrics.tls_section(where)
        self.expiry.add(section)
        return section

    def _load_stored_crls(self, section: TlsSection) -> KnownCrls | None:
        if section.settings.crl_path is None:
            return None
        stored = self._stored[section.where] = StoredCrls(self._config.data_dir, section.where)
        try:
            return stored.read()
        except TlsConfigError as error:
            _log.error("%s; only the lists in the file count", error)
            return None

    def _listeners_of(self, where: str) -> list[ListenerConfig]:
        return [
            each for each in self._config.listeners if each.uses_tls and _listener_config_key(each) == where
        ]

    def _hosts_of_admin(self) -> list[str]:
        """Clients are sent to the Admin API at their listener's host, unless it is behind a proxy."""
        if self._config.admin_tls is None:
            return []
        return [listener.advertised_address.host for listener in self._config.listeners]

    def _log_engine(self, listener: str, section: TlsSection) -> None:
        if section.in_force.rustls is not None:
            _log.info("listener %s runs TLS on rustls, and on ssl for clients without TLS 1.3", listener)
            return
        level = logging.WARNING if self._config.server.tls_engine == "rustls" else logging.INFO
        _log.log(level, "listener %s runs TLS on ssl: %s", listener, section.in_force.why_ssl)

    async def _reload(self, section: TlsSection) -> None:
        known = self._reported.get(section.where, frozenset())
        for attempt in range(ATTEMPTS):
            reload = await asyncio.to_thread(section.read_again, self._clock.now_ms())
            if reload.now is not section.in_force:
                self._apply_reload(section, reload)
                await self.expiry.check_chains(reload.changed)
            if known.issuperset(reload.problems):
                break
            if attempt < ATTEMPTS - 1:
                await asyncio.sleep(PAUSE_S)
        await self._store_and_report(section, reload.problems)

    async def _store_and_report(self, section: TlsSection, problems: tuple[str, ...]) -> None:
        """Store the section's revocation lists and the chains in use, and report what is wrong."""
        if (stored := self._stored.get(section.where)) is not None:
            try:
                await asyncio.to_thread(stored.write, lambda: section.in_force.lists)
            except TlsConfigError as error:
                problems = (*problems, str(error))
        try:
            await asyncio.to_thread(self._served.write, self._pairs_in_force)
        except TlsConfigError as error:
            _log.warning("%s", error)
        self._report(section, problems)

    def _pairs_in_force(self) -> list[KeyPair]:
        return [pair for section in self._sections.values() for pair in section.in_force.files.all_pairs]

    def _apply_reload(self, section: TlsSection, reload: Reload) -> None:
        before = section.in_force
        section.take(reload)
        if reload.now.why_ssl != before.why_ssl:
            for listener in self._listeners_of(section.where):
                self._log_engine(listener.name, section)
        for key in reload.changed:
            _log.info("%s has changed; it counts for every connection from now on", key)
            self._metrics.tls_reloaded(section.where, True)
            self._trail.event(AuditEvent(LIFECYCLE, "reload", f"tls:{key}"))
        for doubt in reload.doubts:
            _log.warning("%s", doubt)
        self.expiry.refresh()
        about_trust = [key for key in reload.changed if key.endswith((".ca_path", ".crl_path"))]
        if about_trust:
            self._notify_trust_changed(f"{' and '.join(about_trust)} changed")
        if reload.now.trust is not before.trust:
            for tell in self.lists_changed:
                tell()

    def _report(self, section: TlsSection, problems: tuple[str, ...]) -> None:
        where = section.where
        known, now = self._reported.get(where, frozenset()), frozenset(problems)
        for problem in problems:
            if problem in known:
                continue
            _log.error("%s; the previous version stays in use", problem)
            self._metrics.tls_reloaded(where, False)
            self._trail.event(AuditEvent(LIFECYCLE, "reload", f"tls:{where}", FAILURE, reason=problem))
        if known and not now:
            _log.info("the files of %s are sound again", where)
        self._reported[where] = now
        self._metrics.tls_refused(where, bool(now))

    def _on_crls_expired(self, why: str) -> None:
        self._trail.event(AuditEvent(LIFECYCLE, "expire", "tls:crl", FAILURE, reason=why))
        self._notify_trust_changed(why)

    def _notify_trust_changed(self, why: str) -> None:
        for tell in self.trust_changed:
            tell(why)


def sections_in_use(config: Config) -> dict[str, TlsSection]:
    """The TLS sections of the listeners and the Admin API, by configuration key and not yet loaded."""
    settings = {_listener_config_key(listener): config.tls_of(listener) for listener in config.listeners}
    settings[_admin_config_key(config)] = config.admin_tls or settings.get("server.tls")
    return {where: TlsSection(tls, where) for where, tls in settings.items() if tls is not None}


def load_at_start(section: TlsSection, clock: Clock, stored: KnownCrls | None = None) -> None:
    """Read the certificate and key files of a TLS section when the broker starts. Raises StartFailed."""
    try:
        section.load(clock.now_ms(), stored)
    except TlsConfigError as error:
        raise StartFailed(
            str(error), "check the files this listener names; rivven tls inspect shows them", ExitCode.CONFIG
        ) from None


def _cert_paths(tls: TlsConfig) -> list[Path]:
    return [pair.cert_path for pair in (tls, *tls.certificates, *tls.sni.values())]


def _listener_config_key(listener: ListenerConfig) -> str:
    return f"listeners.{listener.name}.tls" if listener.tls is not None else "server.tls"


def _admin_config_key(config: Config) -> str:
    return "admin.tls" if config.admin is not None and config.admin.tls is not None else "server.tls"
