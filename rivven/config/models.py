"""The strict model of the configuration file: its keys, their defaults, and the checks between them.

Values only: no file, environment or socket is touched here. A key exists only if the broker enforces it;
unknown keys are refused by `load`. Units are in the names.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from pathlib import Path
from types import MappingProxyType
from typing import Any, Literal

from pydantic import Field, SerializerFunctionWrapHandler, field_validator, model_serializer, model_validator

from rivven.config.admin import AdminConfig, RestConfig, SchemaRegistryConfig
from rivven.config.audit import AuditConfig
from rivven.config.authentication import AuthConfig
from rivven.config.authorization import AuthorizationConfig
from rivven.config.broker_settings import (
    BROKER_SETTINGS,
    broker_defaults,
    parse_broker_settings,
    topic_defaults,
)
from rivven.config.cluster import CLUSTER_DEFAULTS, ClusterConfig
from rivven.config.data_governance import DataGovernanceConfig
from rivven.config.file_backed_settings import is_given, setting_value_in_config
from rivven.config.limits import LimitsConfig
from rivven.config.listeners import ListenerConfig
from rivven.config.oidc import issuers_problem, split_url
from rivven.config.processes import ProcessesConfig
from rivven.config.quotas import RateLimitingConfig, SecurityConfig, ValidationConfig
from rivven.config.regions import RegionConfig
from rivven.config.settings import INT_MAX, SettingError, SettingKind, SettingValue
from rivven.config.storage import StorageConfig
from rivven.config.tenants import TenantsConfig
from rivven.config.tls import TlsConfig
from rivven.config.topic_settings import topic_config
from rivven.config.tracing import ClientMetricsConfig, TracingConfig
from rivven.config.units import configured_number, parse_boolean_word, to_digits
from rivven.config.value_types import BindAddress, FilePath, Seconds, Strict, convert_values, parse_bind

LISTENERS_MAX = 16  # each takes a socket and an entry in every Metadata answer
"""Limit (Configuration): listeners. Refusal: exit code 3; the error names file and key.
Setting: listeners."""

_NO_REGION = RegionConfig.model_construct()


class NodeConfig(Strict):
    """This node's identity in the cluster."""

    id: int = Field(default=1, ge=0, le=INT_MAX, description="The node id clients see; fixed at first start.")
    rack: str | None = Field(
        default=None,
        min_length=1,
        max_length=255,
        coerce_numbers_to_str=True,
        description="The rack or zone of this node. Replicas of a partition go to different racks.",
    )
    cluster_id_file: FilePath | None = Field(
        default=None,
        description="A file outside the data directory, in which the node records its cluster's id. While"
        " it exists, an empty data directory founds no new cluster.",
    )

    @field_validator("rack", mode="before")
    @classmethod
    def _empty_is_none(cls, rack: object) -> object:
        """Treat an empty rack as unset. Kubernetes gives an empty variable for a machine without a zone."""
        return None if rack == "" else rack


class ServerTlsConfig(TlsConfig):
    """The certificate of all listeners that have none of their own."""

    enabled: bool = Field(
        default=True, description="False equals omitting server.tls. Each listener's protocol selects TLS."
    )


class ServerConfig(Strict):
    """The settings that all listeners share."""

    tls: ServerTlsConfig | None = Field(
        default=None, description="Certificate of every TLS listener without its own."
    )
    tls_engine: Literal["auto", "rustls", "ssl"] = Field(
        default="auto",
        description="The TLS library for listeners and between nodes. Where rustls is unusable, Python's ssl "
        "is used: silently with auto, with a warning with rustls.",
    )

    @field_validator("tls", mode="before")
    @classmethod
    def _absent_if_disabled(cls, section: object) -> object:
        disabled = isinstance(section, Mapping) and parse_boolean_word(section.get("enabled")) is False
        return None if disabled else section


class MetricsConfig(Strict):
    """The HTTP listener with /metrics, /livez, /healthz and /readyz."""

    enabled: bool = Field(default=True, description="Whether metrics are served.")
    bind: BindAddress = Field(
        default="127.0.0.1:9644", description="Address for metrics; loopback, as it is unauthenticated."
    )


class LoggingConfig(Strict):
    """What the broker writes to standard error."""

    format: Literal["json", "human"] = Field(default="json", description="One JSON object per line, or text.")
    level: Literal["debug", "info", "warning", "error"] = Field(
        default="info", description="The lowest severity logged."
    )


class Config(Strict):
    """The broker's whole configuration."""

    insecure: bool = Field(
        default=False,
        description="Allows listeners without authentication, and unencrypted passwords or metrics beyond "
        "loopback.",
    )
    data_dir: FilePath = Field(default=Path("data"), description="Where everything is stored.")
    node: NodeConfig = Field(default=NodeConfig(), description="Identity.")
    listeners: list[ListenerConfig] = Field(
        min_length=1, max_length=LISTENERS_MAX, description="Addresses clients connect to."
    )
    cluster: ClusterConfig | None = Field(
        default=None,
        description="Makes this node part of a cluster. Without it, or with only the keys about regions, the "
        "node runs alone.",
    )
    processes: ProcessesConfig = Field(default=ProcessesConfig(), description="Uses more than one core.")
    server: ServerConfig = Field(default=ServerConfig(), description="Settings shared by the listeners.")
    auth: AuthConfig = Field(default=AuthConfig(), description="Authentication.")
    authorization: AuthorizationConfig = Field(default=AuthorizationConfig(), description="Authorization.")
    tenants: TenantsConfig = Field(default=TenantsConfig(), description="Settings for all tenants.")
    data_governance: DataGovernanceConfig = Field(default=DataGovernanceConfig(), description="Data rules.")
    audit: AuditConfig = Field(default=AuditConfig(), description="The audit trail.")
    storage: StorageConfig = Field(default=StorageConfig(), description="Storage and encryption.")
    limits: LimitsConfig = Field(default=LimitsConfig(), description="Resource limits.")
    rate_limiting: RateLimitingConfig = Field(
        default=RateLimitingConfig(), description="Request rate limits."
    )
    validation: ValidationConfig = Field(default=ValidationConfig(), description="Topic and record limits.")
    security: SecurityConfig = Field(default=SecurityConfig(), description="Network access to all listeners.")
    broker_overrides: dict[str, str] = Field(
        default={}, alias="broker", description="Broker settings by their Kafka names."
    )
    admin: AdminConfig | None = Field(default=None, description="The Admin API.")
    schema_registry: SchemaRegistryConfig = Field(
        default=SchemaRegistryConfig(), description="The schema registry."
    )
    rest: RestConfig = Field(default=RestConfig(), description="Records over HTTP.")
    metrics: MetricsConfig = Field(default=MetricsConfig(), description="Metrics and health.")
    tracing: TracingConfig = Field(default=TracingConfig(), description="OpenTelemetry traces of requests.")
    client_metrics: ClientMetricsConfig = Field(
        default=ClientMetricsConfig(), description="Metrics that clients push (KIP-714)."
    )
    logging: LoggingConfig = Field(default=LoggingConfig(), description="Logs.")
    shutdown_timeout_secs: Seconds = Field(
        default=30.0,
        description="After SIGTERM, time to finish requests, and as long again to flush and close. "
        "Unfinished work is abandoned as in a crash; the next start recovers.",
    )
    restart_check_interval_secs: Seconds = Field(
        default=300.0, description="How often the running broker checks whether it would start again."
    )
    dev: bool = Field(default=False, exclude=True, description="Started with --dev; not a key of the file.")
    rehearsal: bool = Field(
        default=False, exclude=True, description="The data directory is a rehearsal; not a key of the file."
    )
    alone_in: RegionConfig | None = Field(
        default=None, exclude=True, description="The section cluster of a single node; not a key of the file."
    )

    @property
    def region_settings(self) -> RegionConfig:
        """The region and data residency settings, whether this node is in a cluster or runs alone."""
        return self.cluster or self.alone_in or _NO_REGION

    @property
    def region(self) -> str | None:
        return self.region_settings.region

    @model_validator(mode="before")
    @classmethod
    def _extract_single_node_region(cls, values: Any) -> Any:
        if not isinstance(values, dict):
            return values
        if "alone_in" in values:
            raise ValueError("alone_in: unknown key")
        section = values.get("cluster")
        if isinstance(section, Mapping) and section:
            own = section.keys() & RegionConfig.model_fields.keys()
            if own and own == section.keys() & ClusterConfig.model_fields.keys():
                return {**values, "cluster": None, "alone_in": section}
        return values

    @model_serializer(mode="wrap")
    def _dump_as_written(self, dump: SerializerFunctionWrapHandler) -> Any:
        return dump(self) | ({"cluster": self.alone_in.model_dump()} if self.alone_in else {})

    @cached_property
    def broker(self) -> Mapping[str, SettingValue]:
        """Every broker setting by its Kafka name, including defaults and those set by other keys of the
        file."""
        defaults = {**broker_defaults(), **self._cluster_defaults()}
        return MappingProxyType({**defaults, **self._values_from_file_keys(), **self._own_broker_values()})

    @cached_property
    def broker_explicit(self) -> frozenset[str]:
        """Kafka names of the broker settings that the file or the environment set."""
        by_key = {name for name, setting in BROKER_SETTINGS.items() if is_given(self, setting)}
        return frozenset(self.broker_overrides) | by_key

    @cached_property
    def topic_defaults(self) -> Mapping[str, str]:
        """The default of every topic setting, as text by its Kafka name."""
        names = self.broker_explicit.union(self._cluster_defaults())
        return MappingProxyType(topic_defaults({name: self.broker[name] for name in names}))

    @property
    def offered_mechanisms(self) -> list[str]:
        """The SASL mechanisms of all listeners."""
        return list(dict.fromkeys(name for listener in self.listeners for name in listener.sasl))

    def tls_of(self, listener: ListenerConfig) -> TlsConfig | None:
        """The TLS settings a listener uses: its own, else those of the server; None without TLS."""
        return (listener.tls or self.server.tls) if listener.uses_tls else None

    def authenticates(self, listener: ListenerConfig) -> bool:
        """Whether every client of this listener must authenticate."""
        tls = self.tls_of(listener)
        return listener.uses_sasl or (tls is not None and tls.client_auth == "required")

    def names_by_certificate(self, listener: ListenerConfig) -> bool:
        """Whether client certificates give the identity. If SASL is also used, SASL gives it."""
        tls = self.tls_of(listener)
        return tls is not None and tls.client_auth != "none" and not listener.uses_sasl

    @property
    def admin_tls(self) -> TlsConfig | None:
        """The TLS settings of the Admin API: its own, else those of the server; None without TLS."""
        if self.admin is not None and self.admin.tls_ends_at_proxy:
            return None
        return (self.admin.tls if self.admin else None) or self.server.tls

    @property
    def admin_callers_use_tls(self) -> bool:
        """Whether callers of the Admin API use TLS, be it to the broker or to a trusted proxy."""
        return self.admin_tls is not None or (self.admin is not None and self.admin.tls_ends_at_proxy)

    @property
    def takes_http_logins(self) -> bool:
        """Whether there is an Admin API, or a port of the registry or for records, with the same logins."""
        has_other_port = self.schema_registry.bind is not None or self.rest.served_bind is not None
        return (self.admin is not None and self.admin.enabled) or has_other_port

    @property
    def serves_rest_with_admin(self) -> bool:
        """Whether the Admin API's port serves records under /rest."""
        return self.admin is not None and self.admin.enabled and self.rest.serves_at(self.admin.address)

    @property
    def serves_rest(self) -> bool:
        """Whether any port serves records over HTTP."""
        return self.serves_rest_with_admin or self.rest.served_bind is not None

    @property
    def insecure_warning(self) -> str | None:
        """What `insecure: true` means for this configuration, or None without it."""
        if not self.insecure:
            return None
        open_http = self.takes_http_logins and not self.admin_callers_use_tls
        if open_http or not all(map(self.authenticates, self.listeners)):
            return "insecure: true - anybody who reaches a listener may do everything"
        return "insecure: true - every client must log in, but traffic and metrics may be unencrypted"

    @property
    def admin_asks_for_certificates(self) -> bool:
        """Whether callers of the Admin API may or must show a certificate."""
        tls = self.admin_tls
        return self.takes_http_logins and tls is not None and tls.client_auth != "none"

    @property
    def admin_takes_tokens(self) -> bool:
        """Whether the Admin API lets callers in by bearer tokens, which it does over TLS only."""
        return self.takes_http_logins and self.admin_callers_use_tls

    @property
    def admin_names(self) -> frozenset[str]:
        """The host names callers of the Admin API may use, lower case."""
        own = self.admin.own_names if self.admin else frozenset()
        if self.dev:  # Its client files name localhost, whatever the Admin API binds.
            own |= {"localhost"}
        return own | {listener.advertised_address.host.lower() for listener in self.listeners}

    @property
    def admin_host_headers(self) -> frozenset[str]:
        """`admin_names`, and the hosts of the URLs at proxies, which the certificate need not cover."""
        urls = self.admin.urls_at_proxies(self.node.id) if self.admin else []
        return self.admin_names | {split_url(url).hostname or "" for url in urls}

    @property
    def other_name_sources(self) -> dict[str, str]:
        """Returns the prefix of user names from client certificates, by the key `auth.mtls_mapping`, if
        certificates give identities.

        It must not collide with the prefixes of OIDC issuers.
        """
        if self.admin_asks_for_certificates or any(map(self.names_by_certificate, self.listeners)):
            return {"auth.mtls_mapping": self.auth.mtls_mapping.prefix}
        return {}

    def _cluster_defaults(self) -> Mapping[str, SettingValue]:
        return CLUSTER_DEFAULTS if self.cluster else {}

    def _own_broker_values(self) -> dict[str, SettingValue]:
        return parse_broker_settings(self.broker_overrides)

    def _values_from_file_keys(self) -> dict[str, SettingValue]:
        return {
            name: setting_value_in_config(self, setting)
            for name, setting in BROKER_SETTINGS.items()
            if setting.file_key
        }

    @field_validator("broker_overrides", mode="before")
    @classmethod
    def _settings_as_text(cls, values: object) -> object:
        if not isinstance(values, Mapping):
            raise ValueError("the section must be a mapping of Kafka setting names to values")
        return convert_values(values, _setting_text)

    @model_validator(mode="after")
    def _check_consistency(self) -> Config:
        self._check_listeners()
        self._check_mechanism_settings()
        self._check_issuers()
        self._check_admin_urls()
        self._check_sso()
        self._check_rest()
        self._check_certificates()
        if self.metrics.enabled and not parse_bind(self.metrics.bind).loopback and not self.insecure:
            raise ValueError(
                "metrics.bind: must be a loopback address, because it has no authentication; "
                "let Prometheus scrape /metrics of the Admin API, "
                "as in docs/operate/monitoring.md#scrape-with-prometheus"
            )
        if self.admin and self.admin.enabled and not self.admin_callers_use_tls and not self.insecure:
            raise ValueError("admin: needs server.tls or admin.tls, or insecure: true at the top")
        if self.schema_registry.bind and not self.admin_callers_use_tls and not self.insecure:
            raise ValueError(
                "schema_registry.bind: needs server.tls or admin.tls, or insecure: true at the top"
            )
        problem = self.storage.problem(self.data_dir)
        if problem is not None:
            raise ValueError(f"storage.{problem}")
        self._check_folder()
        self._check_settings()
        return self

    def _check_folder(self) -> None:
        """Refuse a backup folder on a node that names other machines. Joining nodes are checked again."""
        if self.cluster is None or self.storage.remote is None or self.storage.remote.folder is None:
            return
        own = self.cluster.listener.advertised or self.cluster.listener.bind
        for address in self.cluster.join:
            if parse_bind(address).host != parse_bind(own).host:
                raise ValueError(
                    f"storage.remote.folder: a folder serves one machine, but cluster.join names {address};"
                    " nodes on several machines need storage.remote.bucket"
                )

    def _check_listeners(self) -> None:
        """Refuse listeners that are inconsistent or unsafe, and fill in their default SASL mechanisms."""
        seen: set[str] = set()
        for index, listener in enumerate(self.listeners):
            where = f"listeners[{index}]"
            if listener.name.lower() in seen:
                raise ValueError(f"{where}.name: {listener.name!r} is used twice")
            seen.add(listener.name.lower())
            if listener.uses_tls and self.tls_of(listener) is None:
                raise ValueError(f"{where}.protocol: {listener.protocol} needs server.tls or {where}.tls")
            if listener.uses_sasl and not listener.sasl:
                object.__setattr__(listener, "sasl", list(self.auth.mechanism))
            if "PLAIN" in listener.sasl and not listener.clients_use_tls:
                raise ValueError(
                    f"{where}.sasl: PLAIN sends the password itself, which everybody on the way can read "
                    f"with {listener.protocol}: use sasl_ssl, or a SCRAM mechanism"
                )
            if "OAUTHBEARER" in listener.sasl and not listener.clients_use_tls:
                raise ValueError(
                    f"{where}.sasl: OAUTHBEARER sends the token itself, which everybody on the way could use"
                    f" with {listener.protocol} (RFC 7628 4): use sasl_ssl"
                )
            if listener.by_server_name and not self.authenticates(listener):
                raise ValueError(
                    f"{where}.advertised: on a listener whose address has {{namespace}}, every client has to"
                    " log in"
                )
            # `insecure` waives only the two checks below. Passwords and tokens never travel in the clear.
            if self.insecure:
                continue
            if not self.authenticates(listener):
                raise ValueError(
                    f"{where}.protocol: {listener.protocol} lets in everybody without a password; write "
                    "`protocol: sasl_ssl` or `protocol: tls` instead, or ssl with tls.client_auth: required, "
                    "or insecure: true at the top"
                )
            if not listener.clients_use_tls and not listener.address.loopback:
                raise ValueError(
                    f"{where}.protocol: sasl_plaintext sends data in the clear beyond this machine; "
                    "use sasl_ssl, or tls_ends_at_proxy behind a proxy, or write insecure: true at the top"
                )

    def _check_mechanism_settings(self) -> None:
        for name in self.auth.mechanism_settings:
            if name not in self.offered_mechanisms:
                raise ValueError(
                    f"auth.mechanism_settings.{name}: the setting has no effect: no listener offers {name};"
                    " add it to a listener's sasl, which overrides auth.mechanism"
                )

    def _check_issuers(self) -> None:
        provider, others = self.auth.password_provider, self.other_name_sources
        if provider and (problem := issuers_problem((), self.insecure, others, provider)):
            raise ValueError(f"auth.password_provider.prefix:{problem.removeprefix('issuers:')}")
        problem = issuers_problem(self.auth.oidc.known_issuers, self.insecure, others, provider)
        if problem is not None:
            raise ValueError(f"auth.oidc.{problem}")
        by_token = any("OAUTHBEARER" in listener.sasl for listener in self.listeners)
        if self.auth.oidc.given and not by_token and not self.admin_takes_tokens:
            raise ValueError(
                "auth.oidc: the setting has no effect: no listener offers OAUTHBEARER and there is no Admin"
                " API over TLS"
            )

    def _check_admin_urls(self) -> None:
        if self.admin is None:
            return
        urls = {"public_url": self.admin.public_url, "advertised_url": self.admin.url_of_node(self.node.id)}
        for key, url in urls.items():
            if url is None:
                continue
            encrypted = split_url(url).scheme == "https"
            if self.admin_callers_use_tls and not encrypted:
                raise ValueError(f"admin.{key}: must begin with https://, because callers send passwords")
            if encrypted and not self.admin_callers_use_tls:
                raise ValueError(f"admin.{key}: https needs server.tls, admin.tls or admin.tls_ends_at_proxy")

    def _check_sso(self) -> None:
        if self.admin is None or (sso := self.admin.sso) is None:
            return
        oidc, host = self.auth.oidc, split_url(sso.redirect_url).hostname
        if not (self.admin.enabled and self.admin.serves_console and self.admin_callers_use_tls):
            raise ValueError("admin.sso: needs the console over TLS; see admin.console and admin.tls")
        if oidc.issuers_file is None and sso.issuer not in [each.issuer for each in oidc.issuers]:
            raise ValueError("admin.sso.issuer: is not among auth.oidc.issuers")
        if host not in self.admin_host_headers:
            raise ValueError(f"admin.sso.redirect_url: add {host} to admin.names")

    def _check_rest(self) -> None:
        if self.rest.enabled and not self.serves_rest:
            raise ValueError("rest.enabled: the setting has no effect without the Admin API or rest.bind")
        if self.rest.served_bind is None:
            return
        if not self.admin_callers_use_tls and not self.insecure:
            raise ValueError("rest.bind: needs server.tls or admin.tls, or insecure: true at the top")
        if self.rest.allowed_origins and not self.admin_callers_use_tls:
            raise ValueError("rest.allowed_origins: needs server.tls or admin.tls, because pages send tokens")
        if any(listener.name.lower() == "rest" for listener in self.listeners):
            raise ValueError("rest.bind: policies call this port `rest`, so rename the listener of that name")

    def _check_certificates(self) -> None:
        switched_on = self.server.tls is not None and "enabled" in self.server.tls.model_fields_set
        if switched_on and not self.takes_http_logins and not any(each.uses_tls for each in self.listeners):
            raise ValueError(
                "server.tls.enabled: the setting has no effect: write `protocol: tls` for a listener"
            )
        default = AuthConfig()
        given = [key for key in ("mtls", "mtls_mapping") if getattr(self.auth, key) != getattr(default, key)]
        tls = [self.tls_of(listener) for listener in self.listeners]
        asked = any(section is not None and section.client_auth != "none" for section in tls)
        if given and not asked and not self.admin_asks_for_certificates:
            raise ValueError(
                f"auth.{given[0]}: the setting has no effect: no tls.client_auth asks for certificates"
            )

    def _check_settings(self) -> None:
        for name in self.broker_overrides:
            setting = BROKER_SETTINGS.get(name)
            if setting is not None and setting.file_key:
                raise ValueError(
                    f"broker.{name}: this Kafka setting must be given by the key {setting.file_key}"
                )
        try:
            broker = self.broker
            topic_config({}, self.topic_defaults)
        except SettingError as error:
            raise ValueError(f"broker.{error}") from None
        if self.cluster is None and broker["default.replication.factor"] not in (None, 1):
            raise ValueError("broker.default.replication.factor: several replicas need a cluster section")
        for small, large in _ORDERED:
            low, high = broker[small], broker[large]
            if isinstance(low, int) and isinstance(high, int) and low > high:
                raise ValueError(f"broker: {small} ({low}) is more than {large} ({high})")


_ORDERED = (
    ("group.consumer.min.session.timeout.ms", "group.consumer.max.session.timeout.ms"),
    ("group.consumer.min.heartbeat.interval.ms", "group.consumer.max.heartbeat.interval.ms"),
    ("group.consumer.heartbeat.interval.ms", "group.consumer.session.timeout.ms"),
    ("group.share.min.session.timeout.ms", "group.share.max.session.timeout.ms"),
    ("group.share.min.heartbeat.interval.ms", "group.share.max.heartbeat.interval.ms"),
    ("group.share.min.record.lock.duration.ms", "group.share.max.record.lock.duration.ms"),
    ("group.share.heartbeat.interval.ms", "group.share.session.timeout.ms"),
    ("group.streams.min.session.timeout.ms", "group.streams.max.session.timeout.ms"),
    ("group.streams.min.heartbeat.interval.ms", "group.streams.max.heartbeat.interval.ms"),
    ("group.streams.heartbeat.interval.ms", "group.streams.session.timeout.ms"),
    ("group.streams.num.standby.replicas", "group.streams.max.standby.replicas"),
    ("group.min.session.timeout.ms", "group.max.session.timeout.ms"),
    ("sasl.server.max.receive.size", "socket.request.max.bytes"),
    ("message.max.bytes", "socket.request.max.bytes"),  # a batch travels in one request
    ("socket.request.max.bytes", "queued.max.request.bytes"),  # else the largest request is never admitted
)
"""Pairs of settings whose first must not exceed the second."""


def _setting_text(name: str, value: object) -> str:
    """The value of a setting as Kafka writes it, from any way that YAML has to write it."""
    setting = BROKER_SETTINGS.get(name)
    if setting is not None and setting.type is SettingKind.BOOLEAN:
        value = parse_boolean_word(value)
    text = _yaml_value_text(value)
    if setting is not None and setting.type in (SettingKind.INT, SettingKind.LONG):
        text = to_digits(text)
    return configured_number(name, text)


def _yaml_value_text(value: object) -> str:
    """A YAML value as the text the settings tables parse."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        return ",".join(value)
    if isinstance(value, int | float | str):
        return str(value)
    raise ValueError("the setting needs a value: a text, number, boolean or list of names")
