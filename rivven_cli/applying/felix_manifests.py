"""Converts `felix.io/v1` documents (`Tenant`, `Namespace`, `Stream`, `Bridge`) to `rivven apply` entries."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Literal

from rivven_cli.applying.bridges import BridgeEntry
from rivven_cli.applying.resources import Amount, FileEntry, LoginEntry, Members, parse_amount
from rivven_cli.applying.tenants import RealmEntry, TenantEntry
from rivven_cli.applying.topics import Count, StreamTopicEntry

API_VERSION = "felix.io/v1"

NO_MEANING = {
    "ShardPlacement": "the controller places replicas; `rivven cluster rebalance` and `drain` move them",
    "Broker": "a node registers itself when it starts with `cluster.join`",
    "labels": "nothing is selected by labels; --name says which set a thing is in",
    "annotations": "the cluster keeps no annotations",
    "status": "a file says what shall be, and `rivven export` what is",
    "password": "a file holds no password; use password_file or password_env",
}
"""Unsupported document kinds and keys that users may well write, each with the reason for refusing it."""

_QUOTAS = {"max_streams": "topics", "max_publish_rate": "producer_record_rate", "max_storage": "storage"}


class FelixName(FileEntry, frozen=True, kw_only=True):
    name: str


class FelixNameInTenant(FelixName, frozen=True, kw_only=True):
    tenant: str


class FelixNameInNamespace(FelixName, frozen=True, kw_only=True):
    tenant: str | None = None
    namespace: str | None = None


class FelixQuotas(FileEntry, frozen=True, kw_only=True):
    max_streams: Amount | None = None
    max_publish_rate: Amount | None = None
    max_storage: Amount | None = None


class FelixEncryption(FileEntry, frozen=True, kw_only=True):
    key_id: str | None = None
    rotation_period: str | None = None


class FelixRealmSpec(FileEntry, frozen=True, kw_only=True):
    description: str | None = None
    quotas: FelixQuotas | None = None

    def members(self) -> Members:
        quotas = self.quotas and {_QUOTAS[name]: value for name, value in self.quotas.given(*_QUOTAS).items()}
        return {"display_name": self.description, "quotas": quotas}


class FelixTenantSpec(FelixRealmSpec, frozen=True, kw_only=True):
    encryption: FelixEncryption = FelixEncryption()
    admin: LoginEntry | None = None
    regions: list[str] | None = None


class FelixRetention(FileEntry, frozen=True, kw_only=True):
    time: str | None = None
    size: Amount | None = None


class FelixStreamSpec(FileEntry, frozen=True, kw_only=True):
    shards: Count | None = None
    retention: FelixRetention = FelixRetention()
    durability: Literal["durable", "ephemeral"] | None = None
    replication_factor: Count | None = None
    ack_policy: Literal["quorum", "leader_only"] | None = None


class FelixTenant(FileEntry, frozen=True, kw_only=True):
    metadata: FelixName
    spec: FelixTenantSpec = FelixTenantSpec()


class FelixNamespace(FileEntry, frozen=True, kw_only=True):
    metadata: FelixNameInTenant
    spec: FelixRealmSpec = FelixRealmSpec()


class FelixStream(FileEntry, frozen=True, kw_only=True):
    metadata: FelixNameInNamespace
    spec: FelixStreamSpec = FelixStreamSpec()


class FelixBridgeStream(FileEntry, frozen=True, kw_only=True):
    stream: str
    tenant: str | None = None
    namespace: str | None = None


class FelixBridgeEncryption(FileEntry, frozen=True, kw_only=True):
    key_id: str | None = None


class FelixBridgeSpec(FileEntry, frozen=True, kw_only=True):
    streams: list[FelixBridgeStream]
    source_region: str | None = None
    target_region: str | None = None
    encryption: FelixBridgeEncryption = FelixBridgeEncryption()
    groups: list[str] | None = None
    source_file: str | None = None


class FelixBridge(FileEntry, frozen=True, kw_only=True):
    metadata: FelixName
    spec: FelixBridgeSpec


def _parse_duration(unit: str, name: str, text: str) -> int:
    if text.isdigit():
        raise ValueError(f"{name} needs a unit of time, as in 7d")
    if not isinstance(found := parse_amount(f"time.{unit}", name, text), int) or not found:
        raise ValueError(f"{name} must be a whole number of {unit}, and not 0")
    return found


def _convert_tenant(document: FelixTenant) -> FileEntry:
    spec, period = document.spec, document.spec.encryption.rotation_period
    days = None if period is None else _parse_duration("days", "rotation_period", period)
    name, key = document.metadata.name, spec.encryption.key_id
    return TenantEntry(
        name=name, key=key, key_rotation_days=days, admin=spec.admin, regions=spec.regions, **spec.members()
    )


def _convert_namespace(document: FelixNamespace) -> FileEntry:
    return RealmEntry(name=f"{document.metadata.tenant}/{document.metadata.name}", **document.spec.members())


def _convert_stream(document: FelixStream) -> FileEntry:
    named, spec, config = document.metadata, document.spec, dict[str, Any]()
    if spec.durability == "ephemeral":
        raise ValueError(
            "durability: ephemeral has no meaning here: every topic is on disk; shorten its retention"
        )
    if spec.durability:
        config["flush.messages"] = 1
    if spec.retention.time is not None:
        config["retention.ms"] = _parse_duration("ms", "retention.time", spec.retention.time)
    if spec.retention.size is not None:
        if spec.shards is None:
            raise ValueError("retention.size needs shards, because each shard keeps its share")
        size = int(parse_amount("bytes", "retention.size", spec.retention.size))
        config["retention.bytes"] = -(-size // spec.shards) if size > 0 else size
    if spec.ack_policy == "leader_only":
        config["min.insync.replicas"] = 1
    elif spec.ack_policy and spec.replication_factor is None:
        raise ValueError("ack_policy: quorum needs replication_factor")
    elif spec.ack_policy and spec.replication_factor:
        config["min.insync.replicas"] = spec.replication_factor // 2 + 1
    return StreamTopicEntry(
        name=named.name,
        namespace=f"{named.tenant}/{named.namespace or 'default'}" if named.tenant else named.namespace,
        partitions=spec.shards,
        replicas=spec.replication_factor,
        config=config,
    )


def _convert_bridge(document: FelixBridge) -> FileEntry:
    spec = document.spec
    if any(each.namespace and not each.tenant for each in spec.streams):
        raise ValueError("a stream with a namespace needs its tenant")
    realms = {f"{each.tenant}/{each.namespace or 'default'}" if each.tenant else "" for each in spec.streams}
    if len(realms) != 1:
        raise ValueError(
            "a bridge needs one or more streams, all in the same namespace: write a Bridge for each namespace"
        )
    return BridgeEntry(
        name=document.metadata.name,
        topics=[each.stream for each in spec.streams],
        into=realms.pop(),
        key_id=spec.encryption.key_id,
        **spec.given("source_region", "target_region", "groups", "source_file"),
    )


DOCUMENTS: Mapping[str, tuple[type[FileEntry], str, Callable[[Any], FileEntry]]] = {
    "Tenant": (FelixTenant, "tenants", _convert_tenant),
    "Namespace": (FelixNamespace, "namespaces", _convert_namespace),
    "Stream": (FelixStream, "topics", _convert_stream),
    "Bridge": (FelixBridge, "bridges", _convert_bridge),
}
"""By document kind: its struct type, its section of an apply file, and the function that converts it."""
