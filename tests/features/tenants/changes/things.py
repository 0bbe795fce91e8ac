"""The things that changes act on. Every place has each of them, under the same names.

A thing's `make` may return the ids that a change needs. Its `remove` must also work if the thing has been
changed or is gone, because the two together undo every change.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256
from urllib.parse import quote
from uuid import uuid4

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.records.batch import build_batch
from rivven.records.record import Record
from rivven.types import Operation, ResourceType
from rivven_shared import wasm_signatures as signatures
from tests.conformance.client import Client, now_ms
from tests.conformance.sharing import TAKES_LETTERS, configure, send_dead_letters
from tests.conformance.transactional import Transactional
from tests.features.tenants.changes.probe import GUEST
from tests.features.tenants.isolation.modules import VENDOR_PEM, module
from tests.features.tenants.isolation.party import Party
from tests.features.tenants.isolation.world import PASSWORD, PLAIN
from tests.shipped.connection import Account

DAY_MS = 86_400_000
ADMINISTRATORS = ("user:admin", "user:alice", "user:idp-jane", "user:till")

NAMESPACES = ("acme/prod", "acme/dev", "acme/default", "zeta/prod")
TENANTS = ("acme", "zeta")
ROOT = ("",)


class Keeper(Party):
    """The administrator of one place, who makes its things."""

    def __init__(self, broker, realm, issuer):
        account = Account(f"alice@{realm}", PASSWORD) if realm else broker.admin
        super().__init__(broker, realm, account, "", issuer)
        self.broker, self.tenant = broker, realm.partition("/")[0]
        self.guests = {}

    def close(self):
        for guest in self.guests.values():
            guest.close()
        super().close()

    def must(self, method, url, body=None):
        answer = self.fetch(method, url, body)
        assert answer.status < 300, f"{method} {url} in {self.realm!r}: {answer.text}"
        return answer.json

    def drop(self, url, body=None, method="DELETE"):
        answer = self.fetch(method, url, body)
        assert answer.status < 300 or answer.status == 404, f"{method} {url} in {self.realm!r}: {answer.text}"

    def items(self, url):
        return self.must("GET", f"{url}?limit=1000")["items"]

    def lay_foundations(self, name):
        """Make what other things refer to, and no change removes."""
        for topic in ("log", "out", "shared"):
            self.client.create_topic(f"{name}-{topic}")
        self.client.produced(f"{name}-log", b"a", b"b", b"c")
        self.client.create_topic(f"dlq.{name}", **TAKES_LETTERS)
        assert send_dead_letters(self.client, f"{name}-workers", f"dlq.{name}") == 0
        self.client.create_topic(f"{name}-people", erasure_enable="true")
        self.client.produced(f"{name}-people", b"v", timestamps=[SEARCHED["timestamps"][0]])
        erasing = [{"resource": f"topic:{name}-people", "actions": ["erase"]}]
        self.must("POST", "/v1/roles", {"name": f"{name}-erasers", "permissions": erasing})
        self.must("POST", f"/v1/roles/{name}-erasers/members", {"members": ADMINISTRATORS})
        self.fetch("POST", "/v1/wasm/vendors", {"pem": VENDOR_PEM})
        self.must("POST", "/v1/wasm/modules", module(f"{name}-used", 1))
        for other in NAMESPACES if self.realm == LENDER else ():
            if other != LENDER:
                self.must("POST", "/v1/exports", {"topic": f"{name}-log", "to": other})


@dataclass(frozen=True)
class Thing:
    places: tuple[str, ...]
    make: Callable[[Keeper, str], dict | None]
    remove: Callable[[Keeper, str], object]


LENDER = "zeta/prod"
"""The namespace that exports a topic to all others, and to which they export theirs."""
SEARCHED = {"partition": 0, "start": 0, "end": 1, "offsets": [0], "timestamps": [now_ms()]}


def vendor_pem(name):
    return signatures.public_pem(_vendor_key(name))


def schema(name):
    return json.dumps({"type": "record", "name": name, "fields": []})


def mask(name):
    return {"name": name, "topics": [f"{name}-masked"], "type": "MaskField", "config": {"fields": ["card"]}}


def deployment(name):
    return {"module": f"{name}-used", "input": f"{name}-log", "outputs": [f"{name}-out"]}


def erasure_order(keeper, name):
    topic = f"{name}-people"
    searched = {"topic": topic, "topic_id": str(keeper.client.topic_id(topic)), "partitions": [SEARCHED]}
    return {"id": uuid4().hex, "topics": [searched]}


def _vendor_key(name):
    return signatures.public_key_of(sha256(name.encode()).digest())


def _remove_topic(keeper, name):
    keeper.drop(f"/v1/topics/{name}")
    keeper.drop(f"/v1/deleted-topics/{name}/purge", {}, "POST")


def _make_topic(keeper, name):
    keeper.client.create_topic(name)
    keeper.client.produced(name, b"a", b"b")


def _make_deleted_topic(keeper, name):
    keeper.client.create_topic(f"{name}-gone")
    keeper.must("DELETE", f"/v1/topics/{name}-gone")


def _make_cache(keeper, name):
    keeper.client.create_topic(f"cache.{name}", cleanup_policy="compact,delete")
    keeper.must("PUT", f"/v1/caches/{name}/{name}", b"v")


def _make_queue(keeper, name):
    keeper.client.create_topic(f"{name}-queue")


def _remove_queue(keeper, name):
    _remove_group(keeper, f"{name}-queue")
    for topic in (f"{name}-queue", f"dlq.{name}-queue"):
        _remove_topic(keeper, topic)


def _make_group(keeper, name):
    assert keeper.client.commit(name, f"{name}-log", 1) == 0
    assert configure(keeper.client, name, "consumer", session_timeout_ms=46_000) == 0


def _remove_group(keeper, name):
    def is_gone():
        """A command does not wait long for its consumer to leave."""
        [result] = keeper.send(m.DeleteGroupsRequest(groups_names=[name])).results
        return result.error_code != ErrorCode.NON_EMPTY_GROUP

    keeper.broker.until(is_gone, 120)
    resource = m.AlterConfigsRequest.AlterConfigsResource(resource_type=32, resource_name=name, configs=[])
    assert keeper.send(m.AlterConfigsRequest(resources=[resource])).responses[0].error_code == 0


def _make_share_group(keeper, name):
    keeper.must(
        "PUT", f"/v1/groups/{name}-share/start-offsets", {"topic": f"{name}-log", "offsets": {"0": 0}}
    )


def _make_dead_letter(keeper, name):
    facts = {"topic": f"{name}-out", "partition": "0", "offset": "0", "group": f"{name}-workers"}
    keeper.client.produced(f"{name}-out", b"job")
    headers = [(f"__dlq.errors.{key}", value.encode()) for key, value in facts.items()]
    letter = bytes(build_batch([Record(0, now_ms(), b"k", b"job", headers)]))
    assert keeper.client.produce(f"dlq.{name}", letter).error_code == 0


def _make_transaction(keeper, name):
    producer = Transactional(keeper.client, name)
    assert producer.init(DAY_MS) == producer.send(f"{name}-shared", b"v") == 0


def _make_idle_transactional_id(keeper, name):
    assert Transactional(keeper.client, f"{name}-idle").init() == 0


def _make_subject(keeper, name):
    keeper.must("POST", f"/registry/subjects/{name}/versions", {"schema": schema(name)})


def _remove_subject(keeper, name):
    for url in (f"mode/{name}", f"config/{name}", f"subjects/{name}", f"subjects/{name}?permanent=true"):
        keeper.drop(f"/registry/{url}")


def _make_rule(keeper, name):
    before = keeper.must("GET", "/v1/rules")["revision"]
    keeper.must("PATCH", "/v1/rules", {"rules": [mask(name)]})
    return {"revision": before}


def _remove_rule(keeper, name):
    if any(rule["name"] == name for rule in keeper.must("GET", "/v1/rules")["rules"]):
        keeper.must("PATCH", "/v1/rules", {"remove": [name], "lift": [name]})


def _make_vendor(keeper, name):
    keeper.must("POST", "/v1/wasm/vendors", {"pem": vendor_pem(name), "name": name})
    return {"vendor": signatures.key_id(_vendor_key(name))}


def _make_module(keeper, name):
    """A revocation is for ever, so each module has other code."""
    return {"sha256": keeper.must("POST", "/v1/wasm/modules", module(name, 1, uuid4().hex))["sha256"]}


def _make_transform(keeper, name):
    return {"serial": keeper.must("PUT", f"/v1/transforms/{name}", deployment(name))["serial"]}


def role_name(place, name):
    """A role of a tenant is also one of its namespaces, so it cannot have the name of theirs."""
    return f"{name}-all" if place in TENANTS else name


def _make_role(keeper, name):
    role, permissions = (
        role_name(keeper.realm, name),
        [{"resource": f"topic:{name}-log", "actions": ["consume"]}],
    )
    keeper.must("POST", "/v1/roles", {"name": role, "permissions": permissions})
    keeper.must("POST", f"/v1/roles/{role}/members", {"members": [f"group:{name}"]})


def _remove_role(keeper, name):
    keeper.drop(f"/v1/roles/{role_name(keeper.realm, name)}")


def _make_grouping(keeper, name):
    """The role is the tenant's, wherever it has this member."""
    if keeper.realm in TENANTS:
        permissions = [{"resource": f"topic:{name}-log", "actions": ["consume"]}]
        keeper.fetch("POST", "/v1/roles", {"name": f"{name}-wide", "permissions": permissions})
    keeper.must(
        "POST", f"/v1/roles/{name}-wide/members", {"members": [f"group:{role_name(keeper.realm, name)}"]}
    )


def _remove_groupings(keeper, name):
    for group in (role_name(keeper.realm, name), f"{name}-too"):
        keeper.drop(f"/v1/roles/{name}-wide/members/group:{group}")


def _make_disabled_user(keeper, name):
    keeper.must("POST", "/v1/users", {"name": f"{name}-off"})
    keeper.must("PATCH", f"/v1/users/{name}-off", {"enabled": False})


def _make_suspended_tenant(keeper, name):
    keeper.must("POST", "/v1/tenants", {"name": f"{name}-off", "admin": name})
    keeper.must("POST", f"/v1/tenants/{name}-off/suspend")


def _policy(keeper, name):
    stream = f"stream:{keeper.realm}/{name}-out"
    body = {"subject": f"role:{name}-policy", "action": "stream.subscribe", "object": stream}
    return f"/v1/tenants/{keeper.tenant}/rbac/policies", body


def _remove_acls(keeper, name):
    everything = m.DeleteAclsRequest.DeleteAclsFilter(
        resource_type_filter=1,
        resource_name_filter=None,
        pattern_type_filter=1,
        principal_filter=f"User:{name}",
        host_filter=None,
        operation=1,
        permission_type=1,
    )
    keeper.client.call(ApiKey.DELETE_ACLS, 3, m.DeleteAclsRequest(filters=[everything]))


def _set_quota(keeper, name, value):
    keeper.must("POST", "/v1/quotas", {"entity": {"user": name}, "values": {"request_percentage": value}})


def _make_token(keeper, name):
    return {
        "token": keeper.must("POST", "/v1/tokens", {"name": name, "owner": f"User:{name}{GUEST}"})["info"][
            "id"
        ]
    }


def _remove_tokens(keeper, name):
    for token in keeper.items("/v1/tokens"):
        if token["name"] == name and token["state"] == "active":
            keeper.must("DELETE", f"/v1/tokens/{token['id']}")


def _make_revocation(keeper, name):
    return {"revocation": keeper.must("POST", "/v1/revocations", {"kind": "jwt-id", "value": name})["id"]}


def _remove_revocations(keeper, name):
    for each in keeper.items("/v1/revocations"):
        if each["value"] == name:
            keeper.must("DELETE", f"/v1/revocations/{each['id']}")


def _make_session(keeper, name):
    def sessions():
        return {each["id"] for each in keeper.items("/v1/sessions") if GUEST in each["principal"]}

    before, user = sessions(), name + GUEST + (keeper.realm and f"@{keeper.realm}")
    keeper.guests[name] = Client(keeper.broker.connection(PLAIN, Account(user, PASSWORD)))
    [session] = sessions() - before
    return {"session": session}


def _remove_session(keeper, name):
    def sessions():
        return [each for each in keeper.items("/v1/sessions") if each["id"] == keeper.ids[name]["session"]]

    keeper.guests.pop(name).close()
    keeper.broker.until(lambda: not sessions())


def _make_order(keeper, name):
    return {"order": keeper.must("POST", "/v1/erasures", erasure_order(keeper, name))["id"]}


def _remove_orders(keeper, name):
    for order in keeper.items("/v1/erasures"):
        if order["state"] == "waiting" and f"{name}-people" in repr(order):
            keeper.must("POST", f"/v1/erasures/{order['id']}/cancel", {})


def _set_mark(keeper, name, state):
    marks = [each for each in keeper.items("/v1/marks") if each["set"] == name]
    names = [each["name"] for each in marks] if state == "dropped" else [f"topic::{name}-marked"]
    if names:
        after = marks[0]["revision"] if marks else 0
        keeper.must("POST", "/v1/marks", {"set": name, "after": after, "marks": dict.fromkeys(names, state)})


def _make_issuer(keeper, name):
    body = {"issuer": f"{keeper.url}/{name}", "audiences": [name], "prefix": f"{name}-idp-"}
    keeper.must("POST", f"/v1/tenants/{keeper.tenant}/idp-issuers", body)


def _remove_issuer(keeper, name):
    keeper.drop(f"/v1/tenants/{keeper.tenant}/idp-issuers/{quote(f'{keeper.url}/{name}', safe='')}")


def _remove_consent(keeper, name):
    if any(
        each["name"] == name and each["state"] == "active" for each in keeper.items("/v1/bridge-consents")
    ):
        keeper.must("DELETE", f"/v1/bridge-consents/{name}")


def _posted(places, make, body, remove):
    """A thing that one request makes and another removes. The texts may have `{name}` and `{tenant}`."""

    def fill(text, keeper, name):
        return text.replace("{name}", name).replace("{tenant}", keeper.tenant)

    def post(keeper, name):
        keeper.must("POST", fill(make, keeper, name), json.loads(fill(json.dumps(body), keeper, name)))

    return Thing(places, post, lambda keeper, name: keeper.drop(fill(remove, keeper, name)))


def _nothing(_keeper, _name):
    """Making the thing again replaces it."""


_DATA, _LOGINS = ROOT + NAMESPACES, ROOT + TENANTS
_OF_ACME = NAMESPACES[:3]

THINGS = {
    "topic": Thing(_DATA, _make_topic, _remove_topic),
    "deleted topic": Thing(_DATA, _make_deleted_topic, lambda k, name: _remove_topic(k, f"{name}-gone")),
    "cache": Thing(_DATA, _make_cache, lambda k, name: _remove_topic(k, f"cache.{name}")),
    "queue": Thing(_DATA, _make_queue, _remove_queue),
    "group": Thing(_DATA, _make_group, _remove_group),
    "share group": Thing(_DATA, _make_share_group, lambda k, name: _remove_group(k, f"{name}-share")),
    "dead letter": Thing(_DATA, _make_dead_letter, _nothing),
    "transaction": Thing(_DATA, _make_transaction, _nothing),
    "transactional id": Thing(_DATA, _make_idle_transactional_id, _nothing),
    "subject": Thing(_DATA, _make_subject, _remove_subject),
    "rule": Thing(_DATA, _make_rule, _remove_rule),
    "vendor": Thing(
        _DATA,
        _make_vendor,
        lambda k, name: k.drop(f"/v1/wasm/vendors/{signatures.key_id(_vendor_key(name))}"),
    ),
    "module": Thing(_DATA, _make_module, lambda k, name: k.drop(f"/v1/wasm/modules/{name}/1")),
    "transform": Thing(_DATA, _make_transform, lambda k, name: k.drop(f"/v1/transforms/{name}")),
    "source": _posted(
        _DATA, "/v1/sources/{name}/reports", {"runner": "r", "state": "ended"}, "/v1/sources/{name}"
    ),
    "acl": Thing(
        _DATA, lambda k, name: k.client.allow(name, Operation.READ, ResourceType.TOPIC, name), _remove_acls
    ),
    "quota": Thing(_DATA, lambda k, name: _set_quota(k, name, 50), lambda k, name: _set_quota(k, name, None)),
    "order": Thing(_DATA, _make_order, _remove_orders),
    "consent": Thing(
        _DATA,
        lambda k, name: k.must("POST", "/v1/bridge-consents", {"name": name, "topics": [name]}) and None,
        _remove_consent,
    ),
    "session": Thing(_DATA, _make_session, _remove_session),
    "role": Thing(_DATA + TENANTS, _make_role, _remove_role),
    "grouping": Thing(TENANTS + NAMESPACES, _make_grouping, _remove_groupings),
    "mark": Thing(
        _DATA + TENANTS,
        lambda k, name: _set_mark(k, name, "claimed"),
        lambda k, name: _set_mark(k, name, "dropped"),
    ),
    "policy": Thing(
        NAMESPACES,
        lambda k, name: k.must("POST", *_policy(k, name)),
        lambda k, name: k.drop(f"/v1/roles/{name}-policy"),
    ),
    "export": _posted(
        _OF_ACME, "/v1/exports", {"topic": "{name}-out", "to": LENDER}, f"/v1/exports/{{name}}-out/{LENDER}"
    ),
    "import": _posted(
        _OF_ACME,
        "/v1/imports",
        {"source": f"{LENDER}/{{name}}-log", "alias": "{name}-imported"},
        "/v1/imports/{name}-imported",
    ),
    "user": _posted(
        _LOGINS,
        "/v1/users",
        {"name": "{name}", "password": PASSWORD, "groups": ["staff"]},
        "/v1/users/{name}",
    ),
    "disabled user": Thing(_LOGINS, _make_disabled_user, lambda k, name: k.drop(f"/v1/users/{name}-off")),
    "token": Thing(_LOGINS, _make_token, _remove_tokens),
    "new token": Thing(_DATA + TENANTS, _nothing, lambda k, name: _remove_tokens(k, f"{name}-new")),
    "revocation": Thing(_LOGINS, _make_revocation, _remove_revocations),
    "issuer": Thing(TENANTS, _make_issuer, _remove_issuer),
    "namespace": _posted(
        TENANTS,
        "/v1/tenants/{tenant}/namespaces",
        {"name": "{name}"},
        "/v1/tenants/{tenant}/namespaces/{name}",
    ),
    "suspended tenant": Thing(
        ROOT, _make_suspended_tenant, lambda k, name: k.drop(f"/v1/tenants/{name}-off")
    ),
    "signing key": Thing(TENANTS, _nothing, _nothing),
    "tenant": _posted(ROOT, "/v1/tenants", {"name": "{name}", "admin": "{name}"}, "/v1/tenants/{name}"),
}
