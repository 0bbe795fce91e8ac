"""Says of each key of the configuration whether all nodes of a cluster must have the same value. Pure.

A key is `EQUAL` if a client's outcome would otherwise depend on the node that it reaches, that leads its
partition, or that is the controller. It is `OWN` if it describes one machine: its addresses, paths,
credentials and capacity. An entry that names a section covers the keys in it, and `listeners.*` stands for
each listener. A test fails for a key without an entry, and the reference's table is made from these.

Only a password provider knows its `settings`, so it names those that must be equal: see `provider_values`.
`rivven_shared.identity_keys` says in which keys a difference means different users or groups.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, auto
from typing import Final

from pydantic import BaseModel

from rivven.config.broker_settings import BROKER_SETTINGS, synonyms_of
from rivven.config.models import Config
from rivven.config.topic_settings import TOPIC_DEFAULTS


class Sameness(Enum):
    """What the nodes of a cluster must have in common of one key."""

    EQUAL = auto()
    CONTENT = auto()
    """The key names a file or a directory. The paths may differ, but not the content."""
    AT_START = auto()
    """A topic default. The cluster refuses a node that differs, so running nodes need no comparison."""
    OWN = auto()


TLS_SECTIONS: Final = ("listeners.*.tls", "server.tls", "admin.tls")

EQUAL: Final = {
    "": "insecure",
    "listeners.*": "name protocol sasl namespace allowed_cidrs tls_ends_at_proxy",
    **dict.fromkeys(TLS_SECTIONS, "client_auth crl_expired min_version ciphers"),
    "cluster": "region data_residency transport enrolment isolated voters session_timeout_secs balance"
    " balance_down_secs balance_full_percent balance_moves balance_pause_secs balance_bytes_per_sec",
    "auth": "mechanism removal_grace_secs scram mtls_mapping mtls.denied",
    "auth.oidc.issuers": "issuer audiences algorithms token_types clock_skew_secs principal_claim"
    " groups_claim prefix group_prefix group_roles",
    "auth.password_provider": "name prefix group_prefix recheck_secs",
    "auth.oidc.kubernetes": "audiences former_issuer_secs",
    "authorization": "authorizers super_users allow_everyone_if_no_acl_found",
    "tenants": "issuer_networks topic_limits",
    "data_governance": "protect_masks pii_detection",
    "audit": "enabled format events allowed overflow retention.max_age_days",
    "audit.output": "type required topic",
    "storage": "encryption.enabled encryption.algorithm encryption.key_rotation_days",
    "storage.remote": "bucket prefix backup backup_interval",
    "limits": "max_batch_size max_key_size",
    "rate_limiting": "enabled per_client per_topic",
    "validation": "topic_name key headers",
    "security": "ip_allowlist",
    "broker": "auto.create.topics.enable clock.leap.hold.ms connections.max.reauth.ms"
    " default.replication.factor delegation.token delete.topic erasure.wait.ms errors.deadletterqueue"
    " group.consumer group.share group.streams group.initial.rebalance.delay.ms group.max.session.timeout.ms"
    " group.min.session.timeout.ms group.max.size group.members.max.bytes group.offsets.max.bytes"
    " max.producer.ids.per.partition num.partitions offset.metadata.max.bytes offsets.retention.minutes"
    " offsets.topic.num.partitions producer.id.expiration.ms replica.lag.time.max.ms"
    " transaction.max.timeout.ms transaction.state.log.num.partitions transactional.id.expiration.ms"
    " transactional.ids.max.bytes",
}
"""By section, the names of its keys."""

CONTENT: Final = {
    **dict.fromkeys(TLS_SECTIONS, "ca_path crl_path"),
    "auth": "users_file oidc.issuers_file mtls.denied_file",
    "authorization": "rbac.file cedar.policy_dir cedar.schema_path",
    "tenants": "policy_dir",
}

OWN: Final = {
    "": "data_dir node processes schema_registry rest metrics tracing client_metrics logging"
    " shutdown_timeout_secs restart_check_interval_secs",
    "listeners.*": "bind advertised trusted_proxies",
    **dict.fromkeys(TLS_SECTIONS, "cert_path key_path key_password certificates sni"),
    "server": "tls_engine",
    # The login between nodes compares the secrets and the authorities.
    "cluster": "former_region listener secret accepted_secret tls join found lost_disk",
    "auth.oidc.issuers": "discovery_url jwks_url ca_path token_path jwks_refresh_secs",
    "auth.password_provider": "settings timeout_secs threads cache_secs",
    "auth.oidc.kubernetes": "api_server token_path ca_path",
    "auth": "mechanism_settings",
    "authorization": "shadow authorizer_settings",
    "audit": "log_path queue_events fsync_interval_ms rotation retention.max_files retention.max_bytes",
    "audit.output": "path bootstrap_servers security_protocol mechanism username password ca_path address"
    " facility transport options",
    "storage": "erasure_bytes_per_second check_bytes_per_second check_interval_secs",
    "storage.encryption": "key_source key_directory provider_timeout_secs data_keys_max"
    " data_key_lifetime_secs hot_tail_bytes reencrypt_bytes_per_second file kms vault pkcs11 options"
    " key_names previous",
    "storage.remote": "region endpoint_url allow_http role_arn external_id access_key_id secret_access_key"
    " ca_path timeout_secs cache_bytes folder",
    "limits": "max_connections max_connections_per_ip connection_timeout_secs handshake_timeout_secs"
    " idle_timeout_secs rate_limit_per_ip request_memory_bytes response_memory_bytes cache_memory_bytes"
    " requests_in_flight_per_connection",
    "rate_limiting": "global",
    # A node may serve no Admin API, or serve it to other networks.
    "admin": "enabled bind console sso names allowed_cidrs trusted_proxies forwarded_header tls_ends_at_proxy"
    " public_url advertised_url",
    "server.tls": "enabled cert_path key_path key_password certificates sni",
    "broker": "connection.failed.authentication.delay.ms fetch.max.bytes log.cleaner.backoff.ms"
    " log.cleaner.dedupe.buffer.size log.dir.reserve.bytes log.retention.check.interval.ms log.wal.enable"
    " max.connection.creation.rate offsets.retention.check.interval.ms"
    " producer.id.expiration.check.interval.ms sasl.server.max.receive.size",
}


def table_keys(table: dict[str, str]) -> list[str]:
    """Returns the whole keys of one of the tables above."""
    return [f"{section}.{name}".lstrip(".") for section, names in table.items() for name in names.split()]


def _topic_defaults() -> Iterator[str]:
    for name in (name for setting in TOPIC_DEFAULTS for name in synonyms_of(setting)):
        if name in BROKER_SETTINGS:
            yield BROKER_SETTINGS[name].file_key or f"broker.{name}"


_SAMENESS: Final = (
    dict.fromkeys(_topic_defaults(), Sameness.AT_START)
    | dict.fromkeys(table_keys(EQUAL), Sameness.EQUAL)
    | dict.fromkeys(table_keys(CONTENT), Sameness.CONTENT)
    | dict.fromkeys(table_keys(OWN), Sameness.OWN)
)


def consistency_rule_of(key: str) -> Sameness | None:
    """Returns None for a section whose keys have entries of their own, and for an unknown key."""
    while key and key not in _SAMENESS:
        key = key.rpartition(".")[0]
    return _SAMENESS.get(key)


def shared_values(config: Config) -> dict[str, object]:
    """Returns the values that other nodes must have too, by key. That of a `CONTENT` key is its path.

    An optional section is "set" or None, and its keys appear only if it is there. So nodes that differ in a
    section differ in one key. The listeners' names are not among these, because the metadata has them.
    """
    found = dict(_section_values(config, "", ""))
    for listener in config.listeners:
        found.update(_section_values(listener, f"listeners.{listener.name}.", "listeners.*."))
    for name, setting in BROKER_SETTINGS.items():
        if setting.file_key is None and consistency_rule_of(f"broker.{name}") is Sameness.EQUAL:
            found[f"broker.{name}"] = config.broker[name]
    return found


def provider_values(shared_settings: Mapping[str, object]) -> dict[str, object]:
    """Returns a password provider's `shared_settings` by key, like `shared_values`.

    A text becomes a list, which is compared but never shown: we do not know what a plug-in keeps in it.
    """
    found: dict[str, object] = {}
    for name, value in shared_settings.items():
        key = f"auth.password_provider.settings.{name}"
        is_shown = value is None or isinstance(value, int | float)
        found[key] = value if is_shown else [_comparable_value(value, key)]
    return found


_LISTED_APART: Final = ("listeners", "broker")
_MAY_BE_ABSENT: Final = ("admin", "admin.tls")


def _section_values(section: BaseModel, prefix: str, listed_as: str) -> Iterator[tuple[str, object]]:
    for attribute, field in type(section).model_fields.items():
        name, value = field.alias or attribute, getattr(section, attribute)
        key, entry = prefix + name, listed_as + name
        sameness = consistency_rule_of(entry)
        if field.exclude or entry in _LISTED_APART or sameness in (Sameness.OWN, Sameness.AT_START):
            continue
        if isinstance(value, BaseModel):
            if entry not in _MAY_BE_ABSENT:
                yield key, "set"
            yield from _section_values(value, f"{key}.", f"{entry}.")
        elif entry not in _MAY_BE_ABSENT:
            yield key, _comparable_value(value, entry)


def _comparable_value(value: object, entry: str) -> object:
    """Returns a value without its nested `OWN` keys, and without an order that means nothing."""
    if isinstance(value, BaseModel):
        return sorted(_section_values(value, "", f"{entry}."))
    if isinstance(value, dict):
        return sorted((name, _comparable_value(each, entry)) for name, each in value.items())
    if isinstance(value, list | tuple | set | frozenset):
        return _normalize_order((_comparable_value(each, entry) for each in value), entry)
    return value


def _normalize_order(items: Iterable[object], entry: str) -> list[object]:
    is_first_match = entry == "auth.mtls_mapping.rules"
    return list(items) if is_first_match else sorted(items, key=repr)
