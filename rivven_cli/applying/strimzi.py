"""Converts Strimzi's `KafkaTopic` and `KafkaUser` to `rivven apply` entries."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal

from rivven.cluster.metadata.topic_names import RESERVED_TOPICS
from rivven_cli.applying.access import AclFileEntry, MovedUserEntry
from rivven_cli.applying.quotas import QuotaFileEntry
from rivven_cli.applying.resources import Amount, EntryFault, FileEntry
from rivven_cli.applying.topics import Count, TopicEntry
from rivven_cli.output import warn

STRIMZI_VERSIONS = tuple(f"kafka.strimzi.io/{each}" for each in ("v1", "v1beta2", "v1beta1", "v1alpha1"))

NO_MEANING_OF_STRIMZI = {
    "template": "it describes a Kubernetes Secret, and apply writes none",
    **dict.fromkeys(("validityDays", "renewalDays"), "apply issues no certificates"),
    **dict.fromkeys(("Kafka", "KafkaNodePool"), "the chart or the configuration file sets up the brokers"),
    **dict.fromkeys(("KafkaConnect", "KafkaConnector"), "Kafka Connect runs as a separate program"),
    **dict.fromkeys(("KafkaMirrorMaker", "KafkaMirrorMaker2"), "the list `bridges` copies another cluster"),
    "KafkaBridge": "Strimzi's HTTP bridge runs as a separate program",
    "KafkaRebalance": "`rivven cluster rebalance` moves replicas",
    "Secret": "a file holds no password; save each key as DIR/NAME/KEY, and give --secrets DIR",
    "Kustomization": "render it first, with `kustomize build DIR | rivven apply -f -`",
}

_BOOKKEEPING = (
    "namespace", "uid", "resourceVersion", "generation", "creationTimestamp",
    "finalizers", "managedFields", "ownerReferences", "selfLink",
)  # fmt: skip
_LEFT_ALONE = {"strimzi.io/managed": "false", "strimzi.io/pause-reconciliation": "true"}
_INTERNAL = RESERVED_TOPICS | {
    "__strimzi_store_topic",
    "__strimzi-topic-operator-kstreams-topic-store-changelog",
}
"""Matches the internal topics that `rivven apply` skips in Strimzi's documents.

Strimzi's older topic operator makes a `KafkaTopic` for every topic, also for the broker's and its own.
"""

StrimziOperation = Literal[
    "Read", "Write", "Create", "Delete", "Alter", "Describe",
    "ClusterAction", "AlterConfigs", "DescribeConfigs", "IdempotentWrite", "All",
]  # fmt: skip


class StrimziPart(FileEntry, frozen=True, kw_only=True, rename="camel"):
    """The base of the parts of a Strimzi document, whose keys are written in camel case."""


class StrimziMetadata(StrimziPart, frozen=True, kw_only=True):
    name: str
    labels: dict[str, str | bool] = {}
    annotations: dict[str, str | bool] = {}


class StrimziTopicSpec(StrimziPart, frozen=True, kw_only=True):
    topic_name: str | None = None
    partitions: Count | None = None
    replicas: Count | None = None
    config: dict[str, Amount | bool | list[str]] | None = None


class StrimziTopic(StrimziPart, frozen=True, kw_only=True):
    metadata: StrimziMetadata
    spec: StrimziTopicSpec = StrimziTopicSpec()


class StrimziSecretKey(StrimziPart, frozen=True, kw_only=True):
    name: str
    key: str
    optional: bool = False


class StrimziValueFrom(StrimziPart, frozen=True, kw_only=True):
    secret_key_ref: StrimziSecretKey


class StrimziPassword(StrimziPart, frozen=True, kw_only=True):
    value_from: StrimziValueFrom


class StrimziAuthentication(StrimziPart, frozen=True, kw_only=True):
    type: Literal["scram-sha-512", "tls", "tls-external"]
    password: StrimziPassword | None = None


class StrimziResource(StrimziPart, frozen=True, kw_only=True):
    type: Literal["topic", "group", "cluster", "transactionalId"]
    name: str = ""
    pattern_type: Literal["literal", "prefix"] = "literal"


class StrimziAcl(StrimziPart, frozen=True, kw_only=True):
    resource: StrimziResource
    operations: list[StrimziOperation] = []
    operation: StrimziOperation | None = None
    type: Literal["allow", "deny"] = "allow"
    host: str = "*"


class StrimziAuthorization(StrimziPart, frozen=True, kw_only=True):
    type: Literal["simple"]
    acls: list[StrimziAcl] = []


class StrimziQuotas(StrimziPart, frozen=True, kw_only=True):
    producer_byte_rate: Amount | None = None
    consumer_byte_rate: Amount | None = None
    request_percentage: Amount | None = None
    controller_mutation_rate: Amount | None = None


class StrimziUserSpec(StrimziPart, frozen=True, kw_only=True):
    authentication: StrimziAuthentication | None = None
    authorization: StrimziAuthorization | None = None
    quotas: StrimziQuotas = StrimziQuotas()


class StrimziUser(StrimziPart, frozen=True, kw_only=True):
    metadata: StrimziMetadata
    spec: StrimziUserSpec = StrimziUserSpec()


STRIMZI_KINDS: dict[str, type[StrimziTopic | StrimziUser]] = {
    "KafkaTopic": StrimziTopic,
    "KafkaUser": StrimziUser,
}


def strip_kubernetes_fields(document: dict[str, Any]) -> dict[str, Any]:
    """Returns a document without what Kubernetes adds to it, and without nulls, which Kubernetes drops."""
    found: dict[str, Any] = _without_nulls(document | {"status": None})
    if isinstance(found.get("metadata"), dict):
        found["metadata"] = {key: each for key, each in found["metadata"].items() if key not in _BOOKKEEPING}
    return found


def _without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_nulls(each) for key, each in value.items() if each is not None}
    return [*map(_without_nulls, value)] if isinstance(value, list) else value


StrimziEntry = tuple[str, FileEntry, tuple[str | int, ...]]
_WHOLE = ("kind",)


class StrimziReader:
    """Converts Strimzi's Kubernetes documents into entries for one run of `rivven apply`.

    `secrets` is a directory that holds Kubernetes Secrets as files, NAME/KEY.
    """

    def __init__(self, secrets: Path | None) -> None:
        self._secrets = secrets
        self._clusters: set[str] = set()

    def entries(self, document: Any) -> Iterator[StrimziEntry]:
        """Converts one Strimzi document, and yields each resulting entry with its section of the apply file
        and its key path in the document.

        Raises EntryFault.
        """
        name, spec = document.metadata.name, document.spec
        if isinstance(spec, StrimziTopicSpec) and (topic := spec.topic_name or name) in _INTERNAL:
            warn(f"skipped the KafkaTopic for {topic}, which is an internal topic")
            return
        self._check(document.metadata)
        if isinstance(spec, StrimziTopicSpec):
            given = spec.given("partitions", "replicas", "config")
            yield "topics", TopicEntry(name=spec.topic_name or name, **given), _WHOLE
        else:
            yield from self._convert_user(name, spec)

    def _check(self, metadata: StrimziMetadata) -> None:
        for key, value in _LEFT_ALONE.items():
            if str(metadata.annotations.get(key)).lower() == value:
                reason = f"{key} has no meaning here: apply manages all that its files name"
                raise EntryFault(("metadata", "annotations", key), f"{reason}, so leave the document out")
        if cluster := metadata.labels.get("strimzi.io/cluster"):
            self._clusters.add(str(cluster))
            if len(self._clusters) > 1:  # Otherwise a test cluster's users would get rights in production.
                reason = f"the documents are for the clusters {' and '.join(sorted(self._clusters))}"
                raise EntryFault(
                    ("metadata", "labels"), f"{reason}: apply the documents of one cluster at a time"
                )

    def _convert_user(self, name: str, spec: StrimziUserSpec) -> Iterator[StrimziEntry]:
        if name in ("", "*"):  # In an ACL, * would be everybody.
            raise EntryFault(("metadata", "name"), f"{name!r} is not the name of a user")
        login = spec.authentication
        if login and login.type == "scram-sha-512":
            file = self._password_file(name, login.password)
            yield "users", MovedUserEntry(name=name, password_file=file), _WHOLE
        elif login:
            if login.password:
                reason = f"password has no meaning here: a user of the type {login.type} has a certificate"
                raise EntryFault(("spec", "authentication", "password"), reason)
            name = f"CN={name}"
            if login.type == "tls":
                warn(f"apply issues no certificate: the client needs one for {name} that the broker trusts")
        for number, acl in enumerate(spec.authorization.acls if spec.authorization else ()):
            yield "acls", _convert_acl(name, acl, number), ("spec", "authorization", "acls", number)
        if values := spec.quotas.given(*StrimziQuotas.__struct_fields__):
            yield "quotas", QuotaFileEntry(entity={"user": name}, values=values), _WHOLE

    def _password_file(self, user: str, password: StrimziPassword | None) -> str | None:
        if password is None and self._secrets is None:
            return None
        generated = StrimziSecretKey(name=user, key="password", optional=True)  # where Strimzi puts its own
        secret = password.value_from.secret_key_ref if password else generated
        path = ("spec", "authentication", "password")
        if not all(re.fullmatch(r"\.?[\w-][\w.-]*", each) for each in (secret.name, secret.key)):
            raise EntryFault(path, "a Secret's name and key have only letters, digits, '.', '_' and '-'")
        if self._secrets is None:
            how = f"save the password as DIR/{secret.name}/{secret.key}, and give --secrets DIR"
            raise EntryFault(path, f"secretKeyRef: apply does not ask Kubernetes for Secrets; {how}")
        file = (self._secrets / secret.name / secret.key).absolute()
        return None if secret.optional and not file.exists() else str(file)


def _convert_acl(user: str, acl: StrimziAcl, number: int) -> AclFileEntry:
    path, resource = ("spec", "authorization", "acls", number), acl.resource
    if bool(acl.operation) == bool(acl.operations):
        raise EntryFault(path, "an ACL has either operations or operation")
    if resource.type != "cluster" and not resource.name:
        raise EntryFault(path, f'the {resource.type} of an ACL needs a name; "*" is every one')
    if resource.type != "cluster" and (resource.name, resource.pattern_type) == ("*", "prefix"):
        raise EntryFault(
            path, "an ACL with the prefix * matches nothing; with patternType: literal, * is every name"
        )
    kind, operations = (
        resource.type.replace("Id", "-id"),
        [acl.operation] if acl.operation else acl.operations,
    )
    return AclFileEntry(
        principal=f"user:{user}",
        resource=kind if kind == "cluster" else f"{kind}:{resource.name}",
        # In capitals they are Kafka's operations. An action such as `describe` would grant more.
        actions=[re.sub(r"\B(?=[A-Z])", "_", each).upper() for each in operations],
        permission=acl.type,
        pattern="prefixed" if resource.pattern_type == "prefix" else "literal",
        host=acl.host,
    )
