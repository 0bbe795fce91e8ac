"""Every command and every route that changes something: what to send, and what it must change.

In a text, `{name}` is the name of the thing, and `{tenant}` and `{namespace}` say where the change is meant
to act. The other words in braces are the ids that `things` returns there, and the values of `Stage.words`.
A second case of a command has a remark in parentheses after its name.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.features.tenants.changes.things import LENDER, deployment, mask


@dataclass(frozen=True)
class Change:
    thing: str
    """Its key in `THINGS`. The places that have this thing are those in which the change can act."""
    kinds: str
    """The kinds of facts that it changes, no fewer and no others. One with `?` may stay as it is."""
    given: object = ""
    """A command's arguments, or a route's body."""
    creates: bool = False
    """The thing is removed first, but its namesakes stay."""
    path: dict = field(default_factory=dict)
    """The route's parameters that are not the thing's name."""
    for_operator: bool = False
    """It names the tenant itself, and the operator may make it there."""
    names_no_thing: bool = False
    """What it stores does not have the thing's name."""
    names_login: bool = False
    """The command reports the place of its login, which may be wider or narrower than that of the thing."""
    not_by: tuple[str, ...] = ()
    """The kinds of credentials with which it is refused everywhere."""

    @property
    def required(self):
        return {kind for kind in self.kinds.split() if not kind.endswith("?")}

    @property
    def allowed(self):
        return set(self.kinds.replace("?", "").split())


def creation(thing, kinds, given="", **options):
    return Change(thing, kinds, given, creates=True, **options)


_UNLASTING = ("JWT", "certificate")
"""The broker could not check the rights of these later."""
_DEPLOYED = "transform token?"
"""A transform that is deployed with a token runs with that one."""
_TOPIC = "topic placed?"
_SOFT_DELETION = "topic topic-renamed records?"
_PURGE = "topic topic-renamed placed?"
_POLICY = "{name}-policy stream.subscribe stream:{namespace}/{name}-out"
_ACL = "--principal user:{name} --resource topic:{name}"
_SCHEMA = "schema subject-version"
_USER = "scram user?"
_TENANT = "tenant namespace scram role? role-granted user?"

COMMANDS = {
    "topic create": creation("topic", _TOPIC, "{name}"),
    "topic alter": Change("topic", "topic topic-configs?", "{name} --set max.message.bytes=5000"),
    "topic add-partitions": Change("topic", "topic topic-sized? placed?", "{name} 2"),
    "topic trim": Change("topic", "records", "{name} --all --yes"),
    "topic delete": Change("topic", _SOFT_DELETION, "{name} --yes"),
    "topic restore": Change("deleted topic", "topic topic-renamed", "{name}-gone"),
    "topic purge": Change("deleted topic", _PURGE, "{name}-gone --yes"),
    "topic export": creation("export", "topic-export", f"{{name}}-out --to {LENDER}"),
    "topic unexport": Change("export", "topic-export", f"{{name}}-out --to {LENDER}"),
    "topic import": creation("import", "topic-import", f"{LENDER}/{{name}}-log --as {{name}}-imported"),
    "topic unimport": Change("import", "topic-import", "{name}-imported"),
    "produce": Change("topic", "records", "{name} value"),
    "consume": Change("group", "OffsetStored GroupStored?", "{name}-log --group {name} --exit-at-end"),
    "group alter": Change("group", "group-configs", "{name} --set consumer.session.timeout.ms=50000"),
    "group delete": Change("group", "OffsetStored GroupStored? group-configs?", "{name} --yes"),
    "group reset-offsets": Change("group", "OffsetStored", "{name} --topic {name}-log --to-earliest --yes"),
    "group redrive": Change("dead letter", "records ShareStored", "{name}-workers --topic {name}-out --yes"),
    "schema create": creation("subject", _SCHEMA, "{name} schema.avsc", not_by=("JWT",)),
    "schema delete": Change("subject", "subject-version", "{name} --yes", not_by=("JWT",)),
    "schema compatibility": Change("subject", "subject-settings", "{name} --set FULL", not_by=("JWT",)),
    "schema mode": Change("subject", "subject-settings", "{name} --set READONLY", not_by=("JWT",)),
    "apply": creation("topic", _TOPIC, "--file topics.yaml", names_login=True),
    "apply (a user)": creation("user", _USER, "--file users.yaml", names_login=True),
    "rules apply": creation("rule", "data-rules", "--file all-rules.yaml --yes", names_no_thing=True),
    "rules create": creation("rule", "data-rules", "--file rule.yaml --yes", names_no_thing=True),
    "rules delete": Change("rule", "data-rules", "{name} --yes", names_no_thing=True),
    "rules rollback": Change("rule", "data-rules", "{revision} --lift {name} --yes", names_no_thing=True),
    # If the Admin API refuses the login, it only warns that the group's start is not stored.
    "queue create": creation("queue", f"{_TOPIC} group-configs ShareStored?", "{name}-queue"),
    "cache create": creation("cache", _TOPIC, "{name} --ttl 1d"),
    "cache put": Change("cache", "records", "{name} {name} value"),
    "cache remove": Change("cache", "records", "{name} {name}"),
    "cache delete": Change("cache", _SOFT_DELETION, "{name} --yes"),
    "transaction abort": Change("transaction", "StoredTransaction records", "{name} --yes"),
    "transaction delete": Change("transactional id", "StoredTransaction", "{name}-idle --yes"),
    "transform create": creation(
        "transform",
        _DEPLOYED,
        "{name} --module {name}-used --input-topic {name}-log --output-topic {name}-out",
        not_by=_UNLASTING,
    ),
    "transform delete": Change("transform", "transform token", "{name} --yes"),
    "wasm import": creation("module", "wasm-module wasm-piece", "module.wasm"),
    "wasm delete": Change("module", "wasm-module wasm-piece", "{name} --version 1"),
    "wasm revoke": Change("module", "wasm-revoked wasm-module wasm-piece", "{name} --reason {name} --yes"),
    "wasm trust": creation("vendor", "wasm-vendor", "vendor.pub --name {name}"),
    "wasm distrust": Change("vendor", "wasm-vendor", "{vendor}"),
    "source delete": Change("source", "source", "{name}"),
    "user create": creation("user", _USER, "{name} --generate"),
    "user delete": Change("user", _USER, "{name} --yes"),
    "user disable": Change("user", "user", "{name}"),
    "user enable": Change("disabled user", "user", "{name}-off"),
    "user groups": Change("user", "user", "{name} --remove staff"),
    "user passwd": Change("user", "scram", "{name} --generate"),
    "auth token create": creation(
        "new token", "token", "--name {name}-new --owner user:{name}-guest", not_by=("token",)
    ),
    "auth token rotate": Change("token", "token", "{name}"),
    "auth token revoke": Change("token", "token", "{name} --yes"),
    "session delete": Change("session", "session", "{session} --yes", names_login=True),
    "revocation create": creation("revocation", "revoked", "--jti {name}"),
    "revocation delete": Change("revocation", "revoked", "{revocation} --yes"),
    "role create": creation("role", "role", "{role} --permission topic:{name}:consume"),
    "role delete": Change("role", "role role-granted", "{role} --yes"),
    "role grant": Change("role", "role-granted", "{role} group:{name}-too"),
    "role revoke": Change("role", "role-granted", "{role} group:{name}"),
    "acl create": creation("acl", "acls", f"{_ACL} --action READ --allow"),
    "acl delete": Change("acl", "acls", f"{_ACL} --yes"),
    "tenant create": creation("tenant", _TENANT, "{name} --admin {name}"),
    "tenant alter": Change("tenant", "tenant", "{name} --quota topics=9"),
    "tenant suspend": Change("tenant", "tenant", "{name} --yes"),
    "tenant resume": Change("suspended tenant", "tenant", "{name}-off"),
    "tenant recover-admin": Change("tenant", _USER, "{name} --admin {name} --yes"),
    "tenant delete": Change("tenant", _TENANT, "{name} --yes"),
    "tenant rotate-key": Change(
        "signing key", "signing-generations", "{tenant}", for_operator=True, names_no_thing=True
    ),
    "tenant issuer create": creation(
        "issuer", "idp-issuer", "{tenant} {issuer} --audience {name} --prefix {name}-idp-"
    ),
    "tenant issuer delete": Change("issuer", "idp-issuer", "{tenant} {issuer} --yes"),
    "namespace create": creation("namespace", "namespace", "{tenant}/{name}", for_operator=True),
    "namespace alter": Change(
        "namespace", "namespace", "{tenant}/{name} --quota topics=9", for_operator=True
    ),
    "namespace delete": Change("namespace", "namespace", "{tenant}/{name} --yes", for_operator=True),
    "rbac create": creation("policy", "role", _POLICY),
    "rbac delete": Change("policy", "role", _POLICY),
    "rbac grant": Change("grouping", "role-granted", "{name}-wide group:{name}-too"),
    "rbac revoke": Change("grouping", "role-granted", "{name}-wide group:{role}"),
    "quota alter": Change("quota", "quotas", "--user {name} request_percentage=60"),
    "quota delete": Change("quota", "quotas", "--user {name} request_percentage"),
    "bridge allow": creation("consent", "token", "{name} --topics {name}", not_by=("token",)),
    "bridge revoke": Change("consent", "token", "{name} --yes"),
    "erase records": creation("order", "erasure-order erasure-status?", "{name}-people --key k --yes"),
    "erase cancel": Change("order", "erasure-status erasure-order?", "{order} --yes"),
}

_PERMISSIONS = [{"resource": "topic:{name}", "actions": ["produce"]}]
_POLICY_BODY = {
    "subject": "role:{name}-policy",
    "action": "stream.subscribe",
    "object": "stream:{namespace}/{name}-out",
}
_GROUPING = {"role": "role:{name}-wide", "user": "group:{role}", "namespace": "{chosen}"}
_RUNNER = {"runner": "runner", "serial": "{serial}"}
_OF_TENANT = "/v1/tenants/{tenant}"
_ITSELF = {"tenant": "{name}"}
_ROLE = {"name": "{role}"}
_GONE = {"topic": "{name}-gone"}

ROUTES = {
    "POST /v1/topics": creation("topic", _TOPIC, {"name": "{name}"}),
    "PATCH /v1/topics/{topic}": Change(
        "topic", "topic topic-configs?", {"settings": {"max.message.bytes": "5000"}}
    ),
    "DELETE /v1/topics/{topic}": Change("topic", _SOFT_DELETION),
    "POST /v1/deleted-topics/{topic}/restore": Change("deleted topic", "topic topic-renamed", path=_GONE),
    "POST /v1/deleted-topics/{topic}/purge": Change("deleted topic", _PURGE, path=_GONE),
    "POST /v1/exports": creation("export", "topic-export", {"topic": "{name}-out", "to": LENDER}),
    "DELETE /v1/exports/{topic}/{to_tenant}/{to_namespace}": Change(
        "export", "topic-export", path={"topic": "{name}-out", "to_tenant": "zeta", "to_namespace": "prod"}
    ),
    "POST /v1/imports": creation(
        "import", "topic-import", {"source": f"{LENDER}/{{name}}-log", "alias": "{name}-imported"}
    ),
    "DELETE /v1/imports/{alias}": Change("import", "topic-import", path={"alias": "{name}-imported"}),
    "PUT /v1/groups/{id}/start-offsets": Change(
        "share group",
        "ShareStored",
        {"topic": "{name}-log", "offsets": {"0": 2}},
        path={"id": "{name}-share"},
    ),
    "PUT /v1/groups/{id}/held-letters/{topic}": Change(
        "share group",
        "ShareStored",
        {"partition": 0, "position": 2, "held": [1]},
        path={"id": "{name}-share", "topic": "{name}-log"},
    ),
    "PUT /v1/caches/{cache}/{key}": Change("cache", "records", b"value"),
    "DELETE /v1/caches/{cache}/{key}": Change("cache", "records"),
    "POST /v1/transactions/{id}/abort": Change("transaction", "StoredTransaction records"),
    "DELETE /v1/transactions/{id}": Change(
        "transactional id", "StoredTransaction", path={"id": "{name}-idle"}
    ),
    "POST /v1/transaction-deletions": Change(
        "transactional id", "StoredTransaction", {"prefix": "{name}-idle"}
    ),
    "PUT /v1/rules": creation(
        "rule", "data-rules", {"rules": [mask("{bystander}"), mask("{name}")]}, names_no_thing=True
    ),
    "PATCH /v1/rules": creation("rule", "data-rules", {"rules": [mask("{name}")]}, names_no_thing=True),
    "POST /v1/rules/rollback": Change(
        "rule", "data-rules", {"revision": "{revision}", "lift": ["{name}"]}, names_no_thing=True
    ),
    "PUT /v1/transforms/{name}": creation("transform", _DEPLOYED, deployment("{name}"), not_by=_UNLASTING),
    "DELETE /v1/transforms/{name}": Change("transform", "transform token"),
    "POST /v1/transforms/{name}/credential": Change("transform", "token", _RUNNER),
    "POST /v1/transforms/{name}/reports": Change(
        "transform", "transform", _RUNNER | {"event": "failed", "reason": "trap"}
    ),
    "POST /v1/wasm/modules": creation("module", "wasm-module wasm-piece", "{module}"),
    "DELETE /v1/wasm/modules/{name}/{version}": Change(
        "module", "wasm-module wasm-piece", path={"version": "1"}
    ),
    "POST /v1/wasm/revocations": Change(
        "module", "wasm-revoked wasm-module wasm-piece", {"sha256": "{sha256}", "reason": "{name}"}
    ),
    "POST /v1/wasm/vendors": creation("vendor", "wasm-vendor", {"pem": "{pem}", "name": "{name}"}),
    "DELETE /v1/wasm/vendors/{key_id}": Change("vendor", "wasm-vendor", path={"key_id": "{vendor}"}),
    "POST /v1/sources/{name}/reports": creation("source", "source", {"runner": "r", "state": "ended"}),
    "DELETE /v1/sources/{name}": Change("source", "source"),
    "POST /v1/users": creation("user", _USER, {"name": "{name}"}),
    "PATCH /v1/users/{name}": Change("user", "user", {"enabled": False}),
    "PUT /v1/users/{name}/password": Change("user", "scram"),
    "DELETE /v1/users/{name}": Change("user", _USER),
    "POST /v1/tokens": creation(
        "new token", "token", {"name": "{name}-new", "owner": "User:{name}-guest"}, not_by=("token",)
    ),
    "POST /v1/tokens/{id}/rotate": Change("token", "token", path={"id": "{token}"}),
    "DELETE /v1/tokens/{id}": Change("token", "token", path={"id": "{token}"}),
    "DELETE /v1/sessions/{id}": Change("session", "session", path={"id": "{session}"}),
    "POST /v1/revocations": creation("revocation", "revoked", {"kind": "jwt-id", "value": "{name}"}),
    "DELETE /v1/revocations/{id}": Change("revocation", "revoked", path={"id": "{revocation}"}),
    "POST /v1/roles": creation("role", "role", {"name": "{role}", "permissions": _PERMISSIONS}),
    "PUT /v1/roles/{name}": Change("role", "role", {"permissions": _PERMISSIONS}, path=_ROLE),
    "DELETE /v1/roles/{name}": Change("role", "role role-granted", path=_ROLE),
    "POST /v1/roles/{name}/members": Change(
        "role", "role-granted", {"members": ["group:{name}-too"]}, path=_ROLE
    ),
    "DELETE /v1/roles/{name}/members/{member}": Change(
        "role", "role-granted", path=_ROLE | {"member": "group:{name}"}
    ),
    "POST /v1/quotas": Change(
        "quota", "quotas", {"entity": {"user": "{name}"}, "values": {"request_percentage": 60}}
    ),
    "POST /v1/marks": creation(
        "mark", "set-marked", {"set": "{name}", "after": 0, "marks": {"topic::{name}-marked": "claimed"}}
    ),
    "POST /v1/bridge-consents": creation(
        "consent", "token", {"name": "{name}", "topics": ["{name}"]}, not_by=("token",)
    ),
    "DELETE /v1/bridge-consents/{name}": Change("consent", "token"),
    "POST /v1/erasures": creation("order", "erasure-order erasure-status?", "{new_order}"),
    "POST /v1/erasures/{id}/cancel": Change("order", "erasure-status erasure-order?", path={"id": "{order}"}),
    f"POST {_OF_TENANT}/rbac/policies": creation("policy", "role", _POLICY_BODY),
    f"DELETE {_OF_TENANT}/rbac/policies": Change("policy", "role", _POLICY_BODY),
    f"POST {_OF_TENANT}/rbac/groupings": Change(
        "grouping", "role-granted", _GROUPING | {"user": "group:{name}-too"}
    ),
    f"DELETE {_OF_TENANT}/rbac/groupings": Change("grouping", "role-granted", _GROUPING),
    f"POST {_OF_TENANT}/idp-issuers": creation(
        "issuer", "idp-issuer", {"issuer": "{issuer}", "audiences": ["{name}"], "prefix": "{name}-idp-"}
    ),
    f"DELETE {_OF_TENANT}/idp-issuers/{{issuer}}": Change(
        "issuer", "idp-issuer", path={"issuer": "{issuer}"}
    ),
    f"POST {_OF_TENANT}/rotate-key": Change(
        "signing key", "signing-generations", for_operator=True, names_no_thing=True
    ),
    f"POST {_OF_TENANT}/namespaces": creation(
        "namespace", "namespace", {"name": "{name}"}, for_operator=True
    ),
    f"PATCH {_OF_TENANT}/namespaces/{{namespace}}": Change(
        "namespace", "namespace", {"quotas": {"topics": 9}}, for_operator=True
    ),
    f"DELETE {_OF_TENANT}/namespaces/{{namespace}}": Change("namespace", "namespace", for_operator=True),
    "POST /v1/tenants": creation("tenant", _TENANT, {"name": "{name}", "admin": "{name}"}),
    f"PATCH {_OF_TENANT}": Change("tenant", "tenant", {"quotas": {"topics": 9}}, path=_ITSELF),
    f"POST {_OF_TENANT}/suspend": Change("tenant", "tenant", path=_ITSELF),
    f"POST {_OF_TENANT}/resume": Change("suspended tenant", "tenant", path={"tenant": "{name}-off"}),
    f"POST {_OF_TENANT}/recover-admin": Change("tenant", _USER, {"admin": "{name}"}, path=_ITSELF),
    f"DELETE {_OF_TENANT}": Change("tenant", _TENANT, path=_ITSELF),
    "POST /rest/topics/{topic}": Change("topic", "records", {"records": [{"value": "value"}]}),
    "POST /rest/topics/{topic}/records": Change("topic", "records", b"value"),
}

CHANGES = COMMANDS | ROUTES


def name_of(key):
    """The command or route of a key in `CHANGES`."""
    return key.partition(" (")[0]
