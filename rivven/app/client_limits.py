"""Builds the limits on clients: connections, quotas, request rates, networks, records and names."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping

from rivven.api.throttling import Throttling
from rivven.app.network import int_setting
from rivven.app.process_tuning import descriptor_limit
from rivven.app.storage import open_files
from rivven.clock import Clock
from rivven.cluster.metadata.quotas import QuotaFamily
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.topic_names import NAME_CHARACTERS_MAX, TopicNameRule
from rivven.config.broker_settings import CONNECTION_LIMITS
from rivven.config.listeners import ListenerConfig
from rivven.config.models import Config
from rivven.config.quotas import RateConfig
from rivven.identity.connection_admission import Admission
from rivven.records.limits import RecordLimits
from rivven.rights.allowed_networks import AllowedNetworks
from rivven.rights.connection_throttle import ConnectionThrottle, CreationRate
from rivven.rights.quotas import Quotas, RequestRate, RequestRates
from rivven.telemetry import Metrics
from rivven.types import QuotaEntity

OTHER_DESCRIPTORS = 128
"""File descriptors reserved for everything but segments and Kafka connections: listeners, journals, audit
outputs, pipes of worker processes, and a few callers of the Admin API and of /metrics."""

CONNECTIONS_MIN = 16
"""The lowest limit on connections, however few file descriptors there are."""

_log = logging.getLogger("rivven.app")


def connections_max(config: Config, descriptors: int, dynamic: int | None = None) -> int:
    """The limit on connections, reduced if the log would run out of descriptors (0 = unknown limit).
    Otherwise unauthenticated peers could block the writes that clients wait for."""
    wanted = dynamic or config.limits.max_connections
    if descriptors == 0:
        return wanted
    # The log may hold three equal sets of files: open, waiting for a sync, and being synced.
    possible = max(CONNECTIONS_MIN, descriptors - 3 * open_files(descriptors) - OTHER_DESCRIPTORS)
    if possible < wanted:
        _log.log(
            logging.WARNING if "max_connections" in config.limits.model_fields_set else logging.INFO,
            "the limit of %d open files leaves room for %d connections; limits.max_connections is %d:"
            " raise the limit (ulimit -n, LimitNOFILE)",
            descriptors,
            possible,
            wanted,
        )
    return min(wanted, possible)


def build_admission(config: Config) -> Admission:
    """The limits on connections and logins that all listeners share."""
    limits = config.limits
    return Admission(
        max_connections=connections_max(config, descriptor_limit()),
        max_connections_per_ip=limits.max_connections_per_ip,
        handshake_timeout_s=limits.handshake_timeout_secs,
        authentication_timeout_s=limits.connection_timeout_secs,
        failure_delay_s=int_setting(config, "connection.failed.authentication.delay.ms") / 1000,
    )


def follow_connection_limits(config: Config, metadata: MetadataService, admission: Admission) -> None:
    """Keeps the connection limits in `admission` equal to the dynamic settings max.connections and
    max.connections.per.ip.
    """
    applied = config.limits.max_connections, config.limits.max_connections_per_ip

    def on_commit(_events: object = ()) -> None:
        nonlocal applied
        total, per_ip = map(metadata.broker_number, CONNECTION_LIMITS)
        if applied != (total, per_ip):
            applied = total, per_ip
            admission.resize(connections_max(config, descriptor_limit(), total), per_ip)

    on_commit()
    metadata.on_commit(on_commit)


class Limiting:
    """One broker's limits on clients. The quotas are updated whenever the metadata changes."""

    def __init__(self, config: Config, metadata: MetadataService, clock: Clock, metrics: Metrics) -> None:
        def quotas() -> tuple[int, Mapping[QuotaEntity, Mapping[str, float]]]:
            family = metadata.image.of(QuotaFamily)
            return family.version, family.values

        self.quotas = Quotas(quotas, request_rates(config))
        self.throttling = Throttling(self.quotas, clock, metrics)
        self._config = config
        self._rate = CreationRate(metadata.broker_number("max.connection.creation.rate"))

        def on_commit(_events: object) -> None:
            self.throttling.refresh()
            self._rate.per_second = metadata.broker_number("max.connection.creation.rate")

        metadata.on_commit(on_commit)

    def connection_rules(self, listener: ListenerConfig) -> ConnectionThrottle:
        """The rules for new connections of a listener."""
        allowlist = self._config.security.ip_allowlist
        groups = [allowlist.cidrs] if allowlist.enabled else []
        if listener.allowed_cidrs:
            groups.append(listener.allowed_cidrs)
        return ConnectionThrottle(AllowedNetworks(groups), self.quotas, self._rate)


def request_rates(config: Config) -> RequestRates:
    """The configured rates of requests."""
    limited, per_address = config.rate_limiting, config.limits.rate_limit_per_ip
    address = None if per_address is None else RequestRate(per_address, per_address)
    if not limited.enabled:
        return RequestRates(per_address=address)
    return RequestRates(
        _to_request_rate(limited.everybody),
        _to_request_rate(limited.per_client),
        _to_request_rate(limited.per_topic),
        address,
    )


def record_limits(config: Config) -> RecordLimits:
    """Returns the configured limits on records. Of the two limits on key size, the smaller applies."""
    key, headers = config.validation.key, config.validation.headers
    sizes = [size for size in (key.max_size, config.limits.max_key_size) if size is not None]
    return RecordLimits(
        key_bytes_max=min(sizes, default=None),
        key_required=key.required,
        headers_max=headers.max_count,
        header_key_bytes_max=headers.max_key_size,
        header_value_bytes_max=headers.max_value_size,
    )


def topic_name_rule(config: Config) -> TopicNameRule:
    """Returns the configured rules for the names of new topics."""
    wanted = config.validation.topic_name
    return TopicNameRule(
        None if wanted.pattern is None else re.compile(wanted.pattern),
        wanted.max_length or NAME_CHARACTERS_MAX,
    )


def _to_request_rate(rate: RateConfig | None) -> RequestRate | None:
    return None if rate is None else RequestRate(rate.requests_per_second, rate.burst)
