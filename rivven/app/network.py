"""Builds the listeners with their sockets, TLS contexts, SASL exchanges and advertised addresses."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from functools import partial

from rivven.api.authentication import CertificateIdentities
from rivven.api.connection_session import ListenerFacts
from rivven.api.dispatch import Dispatch
from rivven.api.memory_budget import MemoryBudget
from rivven.api.realm_security import LiveRealms
from rivven.app.advertised_addresses import log_advertised_address
from rivven.clock import Clock
from rivven.config.listeners import ListenerConfig
from rivven.config.models import Config
from rivven.core.start_failures import address_failure
from rivven.identity.authenticator import AuthContext, AuthenticatorSource
from rivven.identity.connection_admission import Admission
from rivven.identity.sasl import SaslExchange
from rivven.identity.sessions import Sessions
from rivven.rights.connection_throttle import ConnectionThrottle
from rivven.server.listener import ConnectionLimits, Listener, bind_sockets
from rivven.telemetry import Metrics
from rivven.tls.client_trust import ClientTrust
from rivven.tls.material import TlsMaterial


class Network:
    """The listeners of one broker, from binding to draining."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._bound: list[tuple[ListenerConfig, list[socket.socket]]] = []
        self.listeners: list[Listener] = []

    def bind(self) -> None:
        """Bind every address early, so that a port in use is reported before any work. Raises StartFailed."""
        for listener in self._config.listeners:
            try:
                self._bound.append((listener, bind_sockets(listener.bind)))
            except OSError as error:
                self.close()
                raise address_failure(listener.name, listener.bind, error) from None

    def open(
        self,
        *,
        dispatch: Dispatch,
        arrivals: Callable[[ListenerConfig], ConnectionThrottle],
        admission: Admission,
        source: AuthenticatorSource,
        realms: LiveRealms,
        sessions: Sessions,
        tls: TlsMaterial,
        certificates: Callable[[Callable[[], ClientTrust]], CertificateIdentities] | None,
        request_budget: MemoryBudget,
        clock: Clock,
        metrics: Metrics,
    ) -> None:
        """Make a listener for every bound address. Raises StartFailed for unusable certificates."""
        config = self._config
        limits = ConnectionLimits(
            frame_bytes_max=int_setting(config, "socket.request.max.bytes"),
            frame_bytes_max_unauthenticated=int_setting(config, "sasl.server.max.receive.size"),
            requests_in_flight_max=config.limits.requests_in_flight_per_connection,
            idle_timeout_s=config.limits.idle_timeout_secs,
        )
        max_reauth_ms = int_setting(config, "connections.max.reauth.ms")
        for settings, sockets in self._bound:
            info = _listener_facts(settings, sockets)
            section = tls.of_listener(settings)
            listener = Listener(
                info,
                sockets,
                tls=section,
                new_exchange=_sasl_exchange_factory(settings, source, realms, max_reauth_ms),
                sessions=sessions,
                certificates=certificates(section.trust)
                if certificates is not None and section is not None and section.requests_client_certificate
                else None,
                dispatch=dispatch,
                arrivals=arrivals(settings),
                admission=admission,
                limits=limits,
                request_budget=request_budget,
                clock=clock,
                observer=metrics,
                trusted_proxies=settings.trusted_proxies,
                proxies_only=settings.tls_ends_at_proxy,
            )
            self.listeners.append(listener)
            log_advertised_address(listener, section)
        self._bound = []

    def start_accepting(self) -> None:
        for listener in self.listeners:
            listener.start()

    def bound_port(self) -> int:
        """Returns the first listener's port. Call this between `bind` and `open`."""
        port: int = self._bound[0][1][0].getsockname()[1]
        return port

    def endpoints(self) -> dict[str, tuple[str, int]]:
        """Returns the advertised host and port by listener name. Call this between `bind` and `open`."""
        infos = [_listener_facts(settings, sockets) for settings, sockets in self._bound]
        return {info.name: (info.advertised_host, info.advertised_port) for info in infos}

    def addresses(self) -> dict[str, str]:
        """The real address of each listener by name, as ``host:port``."""
        found = {}
        for listener in self.listeners:
            host, port = listener.addresses[0]
            found[listener.info.name] = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        return found

    async def stop(self) -> None:
        for listener in self.listeners:
            await listener.stop()

    def close(self) -> None:
        """Close the sockets that were bound but never passed to a listener."""
        for _, sockets in self._bound:
            for sock in sockets:
                sock.close()
        self._bound = []


def int_setting(config: Config, name: str) -> int:
    """Returns the value of an integer broker setting."""
    value = config.broker[name]
    assert isinstance(value, int)
    return value


def _listener_facts(settings: ListenerConfig, sockets: list[socket.socket]) -> ListenerFacts:
    advertised = settings.advertised_address
    port = advertised.port or sockets[0].getsockname()[1]
    return ListenerFacts(
        name=settings.name,
        tls=settings.clients_use_tls,
        sasl=settings.uses_sasl,
        advertised_host=advertised.host,
        advertised_port=port,
        namespace=settings.namespace or "",
        by_server_name=settings.by_server_name,
    )


def asks_for_certificates(config: Config, settings: ListenerConfig) -> bool:
    """Whether clients of this listener may or must show a certificate."""
    tls = config.tls_of(settings)
    return tls is not None and tls.client_auth != "none"


def _sasl_exchange_factory(
    settings: ListenerConfig, source: AuthenticatorSource, realms: LiveRealms, max_reauth_ms: int
) -> Callable[[str], SaslExchange] | None:
    if not settings.uses_sasl:
        return None
    root, logins = realms.root, partial(realms.logins, kafka=True)

    def new_exchange(host: str) -> SaslExchange:
        context = AuthContext(listener=settings.name, host=host, tls=settings.clients_use_tls)
        exchange = SaslExchange(
            settings.sasl, source, context, root, os.urandom, max_reauth_ms=max_reauth_ms, logins=logins
        )
        exchange.selected = settings.namespace or ""
        return exchange

    return new_exchange
