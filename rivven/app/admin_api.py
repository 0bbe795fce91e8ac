"""Runs the Admin API. It binds early, but is imported and served after the Kafka listeners are up."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Collection, Sequence
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING

from rivven import __version__
from rivven.api.admin_api_discovery import mark_as_configured
from rivven.api.authorization_gate import Gate
from rivven.app.console import ConsoleParts
from rivven.app.groups import shards_loading
from rivven.app.health.start import Health
from rivven.app.network import Network
from rivven.app.process_tuning import freeze_late_imports
from rivven.app.services import Services, Stage
from rivven.app.unknown_name_warnings import BrokerNames
from rivven.audit.events import AUTHENTICATION, FAILURE, AuditEvent
from rivven.audit.trail import AuditTrail
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.node_reports import Diagnose
from rivven.config.models import Config
from rivven.core.private_files import PrivateFileError
from rivven.core.schema_registry_install_check import has_registry_extra
from rivven.core.start_failures import ExitCode, StartFailed, address_failure
from rivven.http.admin.server import AdminServer
from rivven.http.admin.services import AdminServices, AuditServices, BrokerView, ListenerView
from rivven.http.public_urls import PublicUrl
from rivven.http.remote_endpoint import ADMIN_LISTENER, REST_LISTENER
from rivven.identity.authenticator import CERTIFICATE_MECHANISM
from rivven.identity.dev_profile import DEV_DIRECTORY, console_lines, rest_line, write_admin_file
from rivven.identity.first_admin import DEV_ADMIN
from rivven.rights.allowed_networks import AllowedNetworks
from rivven.tls.client_trust import PeerChain
from rivven.tls.material import TlsMaterial
from rivven.tls.reloadable_section import TlsSection
from rivven_shared.extras import how_to_install

if TYPE_CHECKING:
    from rivven.app.routes import Features
    from rivven.cluster.metadata_change_feed import ChangeFeed
    from rivven.http.admin.authentication import RequestAuthentication
    from rivven.http.admin.dispatch import AdminDispatch
    from rivven.http.admin.request_checks import AsgiApplication
    from rivven.http.admin.routes import AnyRoute
    from rivven.http.console.application import Console

_log = logging.getLogger("rivven.http")


class Administration:
    """The servers of the Admin API, the registry and `rest.bind`, on the event loop. Each is optional."""

    def __init__(self, s: Services, features: Features) -> None:
        self._services, self._features = s, features
        self._config = config = s.config
        self._clock = s.clock
        self._metrics = s.metrics
        self._started_ms = s.clock.now_ms()
        self._stops = config.cluster is not None and config.cluster.isolated == "stop"
        self._server: AdminServer | None = None
        self._console: ConsoleParts | None = None
        self._health = Health(s, lambda: self._admin_services, features)
        self._registry_server: AdminServer | None = None
        self.registry_address = ""
        """The bound address of ``schema_registry.bind``; empty if unset or without the extra `registry`."""
        self._rest_server: AdminServer | None = None
        self.rest_address = ""
        """The bound address of ``rest.bind``; empty if there is none."""
        self.address = ""
        """The Admin API's bound address; empty before `bind` and without an Admin API."""
        s.on_stop(Stage.CONNECTIONS, self._close)

    def bind(self) -> None:
        """Bind the HTTP ports. Raises StartFailed."""
        settings = self._config.admin
        if settings is not None and settings.enabled:
            self._server, self.address = _bind_server("admin", settings.bind)
            urls = settings.urls_at_proxies(self._config.node.id)
            self._server.set_public_urls([PublicUrl.parse(url) for url in urls])
            self._services.admin_url = mark_as_configured(urls[0]) if urls else self.url
        if (bind := self._config.schema_registry.bind) is not None:
            self._registry_server, self.registry_address = _bind_server("schema_registry", bind)
            if not has_registry_extra():
                # The port still serves stored schemas, so the start goes on, but does not announce it.
                self.registry_address = ""
                _log.warning(
                    "schema_registry.bind: no schema can be registered without the extra `registry`: %s",
                    how_to_install("registry"),
                )
        if (bind := self._config.rest.served_bind) is not None:
            self._rest_server, self.rest_address = _bind_server("rest", bind, REST_LISTENER)

    @property
    def _servers(self) -> list[AdminServer]:
        return [server for server in (self._server, self._registry_server, self._rest_server) if server]

    @property
    def url(self) -> str:
        """The Admin API's localhost URL, for the development profile; empty without an Admin API."""
        scheme = "http" if self._config.admin_tls is None else "https"
        return f"{scheme}://localhost:{self.address.rpartition(':')[2]}" if self.address else ""

    @property
    def console_url(self) -> str:
        """The console's localhost URL, or empty if no console is served."""
        admin = self._config.admin
        return f"{self.url}/console" if self.url and admin and admin.serves_console else ""

    def start_lines(self) -> list[str]:
        """Returns the lines about the HTTP ports that a development server prints at its start."""
        config, lines = self._config, list[str]()
        if config.dev and self.console_url:
            lines += console_lines(config.data_dir / DEV_DIRECTORY, self.console_url, DEV_ADMIN)
        if config.dev and config.serves_rest_with_admin:
            lines.append(rest_line(f"{self.url}/rest"))
        return lines

    def open(self) -> None:
        """Connect the HTTP servers to their routes and TLS. Raises StartFailed for bad certificates."""
        s = self._services
        s.questions.add(Diagnose.answered_by(lambda asked: _diagnose(s, asked.levels_only)))
        self._console = ConsoleParts(s)
        self._health.start()
        if self._config.dev:
            self._update_client_profile()
        if self._registry_server is not None:
            names = self._config.admin_host_headers | self._config.schema_registry.own_names
            networks = _allowed_networks(self._config, of_admins=False)
            self._open_server(self._registry_server, partial(self._build_registry, names), networks)
        if self._rest_server is not None:
            names = self._config.admin_host_headers | self._config.rest.own_names
            networks = _allowed_networks(self._config, of_admins=False)
            self._open_server(self._rest_server, partial(self._build_rest, names, own_port=True), networks)
        if self._server is None:
            return
        services = self._admin_services
        build, early = partial(self._build_api, services), partial(_responses_during_startup, services.broker)
        self._open_server(self._server, build, _allowed_networks(self._config), early)

    @cached_property
    def _admin_services(self) -> AdminServices:
        """What the routes use. The health checks use it too, also on a node without an Admin API."""
        s, console = self._services, self._console
        assert console is not None
        return AdminServices(
            broker=self._broker_view(),
            names=BrokerNames(s),
            lookup=s.authentication.lookup,
            metadata=s.metadata,
            chain=s.chain,
            roles=s.roles,
            realms=s.realms,
            sessions=s.sessions,
            transactions=s.transactions,
            groups=s.groups,
            authentication=s.authentication.services,
            tokens=s.tokens,
            scram_iterations=self._config.auth.scram.iterations,
            audit=AuditServices(
                s.trail,
                s.auditing.search,
                s.authentication.services,
                s.metadata,
                s.questions,
                s.auditing.space,
            ),
            clock=self._clock,
            entropy=os.urandom,
            audit_signing=s.audit_signing,
            changes=self._change_feed_getter(s.metadata),
            kafka=lambda: s.kafka_relay,
            check_topic_deletion=lambda *asked: s.handlers.topics.check_deletion(*asked),
            forget_copies=lambda topic_ids: s.replicas.directory.forget_copies(topic_ids),
            questions=s.questions,
            console_workers=s.console_workers,
            findings=self._health.findings,
            source_board=console.source_board,
            regions=lambda: s.regions,
            membership=s.membership,
            unclean_elections=s.unclean_elections,
            keys=s.keys,
            broker_secrets=s.secret_rotation,
            client_certificates=s.client_certificates,
            issuer_networks=self._config.tenants.issuer_networks,
            insecure=self._config.insecure,
        )

    def _broker_view(self) -> BrokerView:
        s = self._services
        return BrokerView(
            version=__version__,
            node_id=self._config.node.id,
            cluster_id=s.metadata.image.cluster_id,
            started_at_ms=self._started_ms,
            metrics=self._metrics,
            live=s.live,
            healthy=lambda: bool(s.health()["healthy"]),
            ready=s.ready,
            synced=partial(_has_synced, s),
            shards_loading=partial(shards_loading, s),
            listeners=lambda: _listener_views(self._config, s.network),
            certificates=s.tls.server_chains,
            endpoints=s.network.endpoints,
            disk_full=lambda: not s.replicas.directory.accepting,
            sync_delay=lambda: s.replicas.directory.committer.times.delay(),
            clock_state=s.clock.state,
            rehearsal=self._config.rehearsal,
        )

    def _open_server(
        self,
        server: AdminServer,
        build: Callable[[], AsgiApplication],
        networks: AllowedNetworks,
        early: Callable[[], dict[bytes, AsgiApplication]] = dict,
    ) -> None:
        s = self._services
        section = s.tls.of_admin()
        if section is not None and section.requests_client_certificate:
            self._check_client_certificates(server, section, s.tls, s.trail)
        context = section.context if section is not None else None
        server.open(s.admission, context, build, freeze_late_imports, networks=networks, early=early)
        if (admin := self._config.admin) is not None and admin.trusted_proxies:
            from rivven.http.forwarded_headers import HttpProxies  # Only this setting needs it.

            server.trust_proxies(
                HttpProxies(admin.trusted_proxies, admin.forwarded_header, end_tls=admin.tls_ends_at_proxy)
            )

    async def start(self) -> None:
        """Serve HTTP. Called after the Kafka listeners accept, so that imports do not delay them."""
        for server in self._servers:
            await server.start()

    async def _close(self) -> None:
        """Stop the HTTP servers, then close the registry, the console and the relay."""
        for server in self._servers:
            await server.stop()
        await self._features.registry.close()
        if self._console is not None:
            self._console.close()
        await self._services.console_workers.close()

    def _change_feed_getter(self, metadata: MetadataService) -> Callable[[], ChangeFeed]:
        """Returns a getter for the metadata change feed.

        A single node builds the feed at first use. A cluster node builds it now, as a watch from another
        node may resume here.
        """

        @cache
        def feed() -> ChangeFeed:
            from rivven.cluster.metadata_change_feed import ChangeFeed

            return ChangeFeed(metadata, self._clock.now_ms())

        if self._config.cluster is not None and self._server is not None:
            feed()
        return feed

    def _update_client_profile(self) -> None:
        """Write the Admin API's current address to the client profile of a development server."""
        try:
            write_admin_file(self._config.data_dir / DEV_DIRECTORY, self.url)
        except (OSError, PrivateFileError) as error:
            raise StartFailed(
                f"cannot write the development client files: {error}",
                "check that you may write to the data directory",
                ExitCode.DATA_DIRECTORY,
            ) from None

    def _check_client_certificates(
        self, server: AdminServer, section: TlsSection, tls: TlsMaterial, trail: AuditTrail
    ) -> None:

        def check_chain(chain: Sequence[bytes]) -> Callable[[], str | None]:
            return PeerChain(chain, section.trust, self._clock.now_ms).problem

        def audit_refusal(host: str, reason: str) -> None:
            self._metrics.authentication_failed(CERTIFICATE_MECHANISM)
            trail.event(
                AuditEvent(
                    AUTHENTICATION,
                    "login",
                    result=FAILURE,
                    reason=reason,
                    client_ip=host,
                    listener=server.name,
                    mechanism=CERTIFICATE_MECHANISM,
                )
            )

        certificates = self._services.client_certificates
        assert certificates is not None, "this listener asks for them"
        server.set_certificate_verifier(check_chain, certificates.revoked, audit_refusal)
        tls.trust_changed.append(lambda _why: server.recheck())

    def _build_api(self, services: AdminServices) -> AsgiApplication:
        """Build the Admin API. Call this on a thread, because it imports the routes and their models."""
        from rivven.app.routes import all_routes
        from rivven.http.admin.application import build_application
        from rivven.http.admin.lazy_mount import REGISTRY_ROOT, REST_ROOT, LateMount
        from rivven.http.admin.openapi_route import OpenApiDocument

        document, names = OpenApiDocument(), self._config.admin_host_headers
        rows = all_routes(services, self._features, document)
        if self._config.rehearsal:
            from rivven.app.rehearsal_routes import routes_of_rehearsal

            rows = routes_of_rehearsal(rows)
        console = partial(self._build_console, rows, services) if self.console_url else None
        answered = services.broker.metrics.admin_answered
        api = build_application(
            rows, self._authentication_and_dispatch[1], document, names, __version__, console, answered
        )
        api = LateMount(api, REST_ROOT, partial(self._build_rest, names, own_port=False))
        return LateMount(api, REGISTRY_ROOT, partial(self._build_registry, names))

    def _build_console(self, admin_rows: Sequence[AnyRoute], services: AdminServices) -> Console:
        from rivven.app.routes import all_console_routes

        assert self._console is not None
        days = self._config.storage.encryption.key_rotation_days
        rows = all_console_routes(admin_rows, services, self._features, days)
        return self._console.build(rows, services, *self._authentication_and_dispatch)

    def _build_registry(self, names: Collection[str]) -> AsgiApplication:
        return self._features.registry.application(self._authentication_and_dispatch[1], names)

    def _build_rest(self, names: Collection[str], *, own_port: bool) -> AsgiApplication:
        """Each port gets a dispatch of its own, so that its running requests take nobody else's room."""
        from rivven.http.admin.dispatch import AdminDispatch

        s = self._services
        authentication, of_admins = self._authentication_and_dispatch
        dispatch = AdminDispatch(
            authentication,
            Gate(s.chain, s.trail),
            s.clock,
            of_admins.isolation,
            s.realms,
            drawn_id=lambda: s.sessions.drawn_id(),
            for_records=True,
        )
        return self._features.rest.application(dispatch, names, own_port=own_port)

    @cached_property
    def _authentication_and_dispatch(self) -> tuple[RequestAuthentication, AdminDispatch]:
        from rivven.http.admin.authentication import RequestAuthentication
        from rivven.http.admin.conditional_requests import ConditionalRequests
        from rivven.http.admin.dispatch import AdminDispatch
        from rivven.http.admin.quorum_check import Isolation

        s = self._services
        login = partial(RequestAuthentication, s.admission, s.clock, s.metrics, trail=s.trail)
        authentication = login(logins=s.realms.logins, anonymous=self._config.insecure)
        dispatch = AdminDispatch(
            authentication,
            Gate(s.chain, s.trail),
            s.clock,
            Isolation(s.membership, stops=self._stops),
            s.realms,
            login(bearer=self._features.tenants.invitation_login()),
            lambda: s.sessions.drawn_id(),
            ConditionalRequests(s.metadata).run_handler,
            listeners_select=any(each.namespace or each.by_server_name for each in self._config.listeners),
        )
        return authentication, dispatch


def _bind_server(section: str, bind: str, name: str = ADMIN_LISTENER) -> tuple[AdminServer, str]:
    server = AdminServer(bind, name)
    try:
        return server, str(server.bind())
    except OSError as error:
        raise address_failure(section, bind, error) from None


async def _diagnose(s: Services, levels_only: bool) -> dict[str, object]:
    from rivven.app.diagnostics import diagnose

    return await diagnose(s, levels_only)


def _responses_during_startup(view: BrokerView) -> dict[bytes, AsgiApplication]:
    from rivven.http.admin.probes import (
        probe_applications,  # Only a broker that is asked over HTTP needs h11.
    )

    return probe_applications(view)


def _allowed_networks(config: Config, *, of_admins: bool = True) -> AllowedNetworks:
    """Returns the allowed networks: the broker's IP allowlist and, if `of_admins`, the Admin API's."""
    allowlist = config.security.ip_allowlist
    groups = [allowlist.cidrs] if allowlist.enabled else []
    if of_admins and config.admin is not None and config.admin.allowed_cidrs:
        groups.append(config.admin.allowed_cidrs)
    return AllowedNetworks(groups)


def _has_synced(s: Services) -> bool:
    """Whether the conditions hold that the probe /syncedz checks beyond those of /readyz."""
    if s.cluster is None:
        return not shards_loading(s)
    return s.cluster.has_synced(partial(shards_loading, s))


def _listener_views(config: Config, network: Network) -> list[ListenerView]:
    settings = {listener.name: listener for listener in config.listeners}
    addresses = network.addresses()
    return [
        ListenerView(
            name=listener.info.name,
            address=addresses[listener.info.name],
            protocol=settings[listener.info.name].protocol,
            mechanisms=tuple(settings[listener.info.name].sasl),
            connections=len(listener.connections),
        )
        for listener in network.listeners
    ]
