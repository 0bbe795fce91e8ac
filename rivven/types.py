"""The vocabulary every layer shares: Kafka's resource, operation and principal terms.

Lowest layer: imports nothing of the product, holds no behaviour beyond naming.
Numeric codes are the wire codes of the ACL APIs (keys 29-31).
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple, Protocol
from uuid import UUID


class ResourceType(IntEnum):
    """What a permission is about (ACL wire codes)."""

    UNKNOWN = 0
    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7
    RULE = 100
    """A data rule, such as a mask. This type appears in no Kafka message and in no ACL."""


class PatternType(IntEnum):
    """How a resource name is matched; ANY and MATCH only occur in filters (KIP-290)."""

    UNKNOWN = 0
    ANY = 1
    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


class Operation(IntEnum):
    """What a subject wants to do (ACL wire codes)."""

    UNKNOWN = 0
    ANY = 1
    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15
    UNMASK = 27
    RBAC_VIEW = 28
    RBAC_POLICY_MANAGE = 29
    RBAC_ASSIGNMENT_MANAGE = 30
    ERASE = 31


KAFKA_OPERATIONS = tuple(each for each in Operation if Operation.ALL < each < Operation.UNMASK)
"""The operations that ``ALL`` stands for in an ACL.

Rivven's own operations (reading without masks, rights over a tenant's rules, and erasing records) are not
included: no ACL holds those, and no Kafka message carries them.
"""


class Permission(IntEnum):
    """Whether a rule grants or refuses (ACL wire codes)."""

    UNKNOWN = 0
    ANY = 1
    DENY = 2
    ALLOW = 3


CLUSTER_NAME = "kafka-cluster"
"""The one resource name of type CLUSTER."""

WILDCARD = "*"


@dataclass(frozen=True, slots=True)
class Principal:
    """Who a session acts as, written ``Type:name``; only the first colon splits.

    `realm` is where the session has logged in: the root, a tenant (``acme``) or a namespace (``acme/prod``).
    It is part of the identity, but not of the text that rules name.
    """

    kind: str
    name: str
    realm: str = ""

    def __str__(self) -> str:
        return f"{self.kind}:{self.name}"

    @property
    def qualified(self) -> str:
        """The principal with its tenant and namespace, ``@acme/prod/User:alice``, for keys and the log."""
        return f"@{self.realm}/{self}" if self.realm else str(self)

    @property
    def plain(self) -> Principal:
        """The principal without its tenant and namespace (`realm`), as that realm's own
        metadata stores it.
        """
        return Principal(self.kind, self.name) if self.realm else self

    @classmethod
    def parse(cls, text: str) -> Principal:
        """Parse ``Type:name``; raises ValueError when there is no colon or either half is empty."""
        kind, colon, name = text.partition(":")
        if not colon or not kind or not name:
            raise ValueError(f"principal {text!r} is not of the form Type:name")
        return cls(kind, name)


ANONYMOUS = Principal("User", "ANONYMOUS")


@dataclass(frozen=True, slots=True)
class AclBinding:
    """One stored ACL. ``host`` is ``*`` or an exact IP; ``principal`` is ``User:name`` or ``User:*``."""

    resource_type: ResourceType
    resource_name: str
    pattern_type: PatternType
    principal: str
    host: str
    operation: Operation
    permission: Permission


@dataclass(frozen=True, slots=True)
class AclFilter:
    """A filter of the ACL APIs; None matches anything."""

    resource_type: ResourceType = ResourceType.ANY
    resource_name: str | None = None
    pattern_type: PatternType = PatternType.ANY
    principal: str | None = None
    host: str | None = None
    operation: Operation = Operation.ANY
    permission: Permission = Permission.ANY


class TopicPartition(NamedTuple):
    """A partition by topic name."""

    topic: str
    partition: int


PartitionByName = tuple[str, int]
"""A topic's name and a partition's index, as a plain tuple."""

PartitionById = tuple[UUID, int]
"""A topic's id and a partition's index, as a plain tuple."""

GroupSets = tuple[tuple[str, ...], ...]
"""The groups that a user had at several times."""

QuotaEntity = tuple[tuple[str, str | None], ...]
"""Whom a quota is for: sorted pairs of entity type and name; the name None means every one without its own
(KIP-546). Types are user, client-id, ip and, beyond Kafka, topic."""


AUDITED_CHANGES = (
    "topic_create",
    "topic_delete",
    "topic_alter",
    "records_delete",
    "config_change",
    "acl_change",
    "user_change",
    "token_change",
    "role_change",
    "policy_change",
    "key_change",
    "session_change",
    "group_change",
    "quota_change",
    "cluster_change",
    "schema_change",
    "transform_change",
    "bridge_change",
)
"""The audit event types of administrative changes. Each is recorded before the change and after it."""


@dataclass(frozen=True, slots=True)
class Consent:
    """The limits of an API token with which another cluster's bridge reads from this one: what it may copy,
    and to which region.

    Without a `region`, the target cluster may lie anywhere.
    """

    name: str
    region: str
    topics: tuple[str, ...]
    groups: tuple[str, ...] = ()
    unmask: tuple[str, ...] = ()
    shares_mask_secret: bool = False


class Revocable(Protocol):
    """The fields of a credential that revocations are matched against, as in `authenticator.Credential`."""

    @property
    def kind(self) -> str: ...
    @property
    def id(self) -> str: ...
    @property
    def issuer(self) -> str: ...
    @property
    def subject(self) -> str: ...
    @property
    def serial(self) -> str: ...
    @property
    def issued_at_ms(self) -> int | None: ...
