"""The configuration section `cluster`, which makes a node part of a cluster. It only validates values."""

from __future__ import annotations

from typing import Literal

from pydantic import Field, field_validator, model_validator

from rivven.config.listeners import WILDCARD_HOSTS
from rivven.config.regions import RegionConfig
from rivven.config.secrets import SecretReference
from rivven.config.tls import CertificatePair
from rivven.config.value_types import BindAddress, FilePath, HostPort, Strict, parse_bind

SECRET_VARIABLE = "RIVVEN_CLUSTER_SECRET"  # noqa: S105 - the name of a variable

JOIN_ADDRESSES_MAX = 100  # a cluster has no more nodes
"""Limit (Between nodes): addresses for joining a cluster. Refusal: exit code 3; the error names file and key.
Setting: cluster.join."""

CLUSTER_DEFAULTS = {"min.insync.replicas": 2}
"""Broker settings that have another default in a cluster."""


class PeerListenerConfig(Strict):
    """The address that the other nodes connect to."""

    bind: BindAddress = Field(description="Address and port to listen on for other nodes.")
    advertised: HostPort | None = Field(
        default=None, description="Address advertised to other nodes; needed when bind covers all addresses."
    )

    @model_validator(mode="after")
    def _check_reachable(self) -> PeerListenerConfig:
        if parse_bind(self.advertised or self.bind).host in WILDCARD_HOSTS:
            raise ValueError("advertised must name one address that the other nodes can reach")
        return self


class PeerTlsConfig(CertificatePair):
    """A node's certificate from the operator's own authority."""

    ca_path: FilePath = Field(description="The CAs that issue node certificates, PEM.")


class ClusterConfig(RegionConfig):
    """How this node finds the others and proves that it belongs to them."""

    listener: PeerListenerConfig = Field(description="Where the other nodes connect.")
    transport: Literal["tcp"] = Field(
        default="tcp", description="Nodes communicate over TCP, always with TLS 1.3."
    )
    secret: SecretReference = Field(
        default=SecretReference(f"env:{SECRET_VARIABLE}"),
        description="Reference to the secret that all nodes share: file:PATH or env:NAME. Changes to this "
        "key or its file need no restart.",
    )
    accepted_secret: SecretReference | None = Field(
        default=None,
        description="A second secret that other nodes may use during a rotation. Changes need no restart.",
    )
    tls: PeerTlsConfig | None = Field(
        default=None,
        description="A certificate for node-ID.peers.rivven.internal from your own CA, instead of the one "
        "derived from the secret.",
    )
    join: list[HostPort] = Field(
        default=[],
        max_length=JOIN_ADDRESSES_MAX,
        description="Cluster listeners of existing nodes, for a node that is not a member yet.",
    )
    found: bool = Field(
        default=False,
        description="Lets the first node in join create the cluster if it and all other listed nodes have "
        "empty disks. Otherwise that node joins them.",
    )
    lost_disk: Literal["refuse", "replace"] = Field(
        default="refuse",
        description="Whether a member that returns with an empty disk is refused until `rivven cluster "
        "replace`, or requests its own replacement.",
    )
    enrolment: Literal["open", "approve"] = Field(
        default="open", description="Whether a new node with the secret joins at once or waits for approval."
    )
    isolated: Literal["serve", "stop"] = Field(
        default="serve",
        description="Whether a node that cannot reach the voters keeps serving clients, the Admin API and"
        " the console.",
    )
    voters: Literal[3, 5] = Field(default=3, description="How many nodes vote on the metadata: 3 or 5.")
    session_timeout_secs: float = Field(
        default=5.0,
        ge=1,
        le=300,
        description="A node that does not respond for this long loses its leaderships.",
    )

    @field_validator("transport", mode="before")
    @classmethod
    def _reject_quic(cls, value: object) -> object:
        if value == "quic":
            raise ValueError(
                "quic is not supported: nodes always use TLS 1.3, and QUIC from Python measured a third of "
                "its speed; write `transport: tcp` instead, which is encrypted"
            )
        return value

    balance: Literal["off", "auto"] = Field(
        default="off",
        description="With auto, the controller rebuilds a lost node's replicas, and moves replicas onto new "
        "nodes and off full disks. The controller's settings apply, so give all nodes the same.",
    )
    balance_down_secs: float = Field(
        default=900.0,
        ge=1,
        le=2_592_000,
        description="Downtime until a node's replicas are rebuilt elsewhere.",
    )
    balance_full_percent: float = Field(
        default=90.0,
        ge=10,
        le=100,
        description="Disk usage above which replicas are moved away. Moves, also by `cluster rebalance`, "
        "keep the target disk 5 points below this.",
    )
    balance_moves: int = Field(default=4, ge=1, le=100, description="Concurrent automatic replica moves.")
    balance_pause_secs: float = Field(
        default=10.0, ge=0.1, le=3600, description="Minimum time between rounds of automatic moves."
    )
    balance_bytes_per_sec: int = Field(
        default=50 << 20,
        ge=0,
        le=1 << 40,
        description="Each node's send and receive throttle for automatic moves; 0: no limit.",
    )

    @field_validator("balance", mode="before")
    @classmethod
    def _off_from_yaml(cls, value: object) -> object:
        return "off" if value is False else value  # YAML reads the word as a boolean.

    @field_validator("voters", mode="before")
    @classmethod
    def _number_from_text(cls, value: object) -> object:
        return int(value) if value in ("3", "5") else value
