"""One side of the test of isolation: somebody who makes things in a realm, and looks at them."""

from __future__ import annotations

import http.client
import json
import ssl
from dataclasses import replace
from urllib.parse import urlsplit

from rivven.protocol import messages as m
from rivven.protocol.api import APIS, TELEMETRY_APIS
from rivven.protocol.api import ApiKey as K
from tests.conformance.answers import error_codes
from tests.conformance.client import Client
from tests.conformance.transactional import PASSING
from tests.conformance.web import SECONDS_MAX, Answer, Web
from tests.console.visitor import Visitor
from tests.features.tenants.isolation import kafka, routes
from tests.features.tenants.isolation.aims import Aim, Ids
from tests.features.tenants.isolation.modules import VENDOR_PEM, module
from tests.shipped.pki import https_context
from tests.shipped.records_http import media_type
from tests.shipped.waiting import until

_LIVE_GROUPS = (K.CONSUMER_GROUP_HEARTBEAT, K.SHARE_GROUP_HEARTBEAT, K.STREAMS_GROUP_HEARTBEAT)
_OF_TOPICS = ("GET /v1/topics", "GET /v1/topics/{topic}")
"""These reach a tenant's own audit topic, whose size depends on the moment."""
_SIZES = (*_OF_TOPICS, "LIST_OFFSETS", "OFFSET_FOR_LEADER_EPOCH", "DESCRIBE_LOG_DIRS")
_SIZES += tuple(f"GET {routes.CONSOLE}/{page}" for page in ("topics", "partitions"))
KINDS = "data transactions groups rights issuer sharing tokens subject transform source erasure session"
"""The kinds of things that a party makes, in their order."""


def _without_lag_in_internal_topics(group):
    """The console sums a group's lag over its topics, so the sum grows with an internal one among them."""
    return group if set(group["topics"]).isdisjoint(kafka.INTERNAL_TOPICS) else group | {"lag": None}


class Party:
    """`realm` is a namespace, or empty for the root. `note` is the text of its records and commits."""

    def __init__(self, broker, realm, account, note, url):
        self.realm, self.note, self.ids = realm, note, {}
        self.sister = f"{realm.partition('/')[0] or 'nobody'}/default"
        """The namespace with which it shares topics."""
        self.url = url
        self._spare = {}
        """For each name, a connection that is there to be ended."""
        self._connection = broker.connection("sasl_plaintext", account)
        self.client = Client(self._connection)
        self._web = Web(broker.admin_url(), broker.pki.ca).as_user(account)
        self._console = Visitor(self._web).web.headers
        context = https_context(broker.pki.ca)
        port = urlsplit(self._web.url).port
        self._http = http.client.HTTPSConnection("localhost", port, context=context, timeout=SECONDS_MAX)

    def close(self):
        for client in (self.client, *self._spare.values()):
            client.close()
        self._http.close()

    def send(self, request, version=None):
        """The first answer that does not depend on the moment."""
        key = request.__api_key__

        def ask():
            answer = self.client.call(key, APIS[key].max if version is None else version, request)
            return PASSING.isdisjoint(error_codes(answer)) and answer

        return until(ask, why=lambda: f"{request} is never answered for good")

    def ask(self, key, aim, version=None):
        request = kafka.request_for(key, aim, version)
        if key not in TELEMETRY_APIS:
            return self.send(request, version)
        with Client(self._connection) as client:  # A connection may report only once in five minutes.
            asked = kafka.request_for(K.GET_TELEMETRY_SUBSCRIPTIONS, aim)
            answer = client.call(K.GET_TELEMETRY_SUBSCRIPTIONS, 0, asked)
            if key is K.PUSH_TELEMETRY:
                request.subscription_id = answer.subscription_id
                answer = client.call(key, 0, request)
            return answer

    def fetch(self, method, url, body=None):
        """An HTTP request. The connection is kept, because a handshake costs more than most routes."""
        headers = (
            self._console if url.startswith(routes.CONSOLE) else {"Authorization": self._web.authorization}
        )
        content, kind = body, "application/x-www-form-urlencoded"
        if not isinstance(body, bytes):
            content = None if method == "GET" else json.dumps(body or {}, default=bytes.decode)
            is_batch = url.startswith(routes.REST) and not url.partition("?")[0].endswith("/records")
            kind = media_type("json") if is_batch else "application/json"
        for last in (False, True):
            try:
                self._http.request(method, url, content, {"Content-Type": kind, **headers})
                answer = self._http.getresponse()
                return Answer(answer.status, dict(answer.getheaders()), answer.read())
            except ConnectionError, ssl.SSLEOFError:  # The broker closes idle connections.
                self._http.close()
                if last:
                    raise
        raise AssertionError

    def visit(self, key, aim, body=None):
        [route] = [route for route in routes.catalogue() if route.key == key and not route.prefix]
        url, usual = route.request(route.row.path, aim, self.realm, self.sister, self.url)
        return self.fetch(route.row.method, url, body or usual)

    def furnish(self, name, kinds=KINDS):
        """Make things of these kinds with this name, or make them whole again."""
        first, ids = name not in self.ids, self.ids.setdefault(name, Ids())
        aim = Aim("own", name, ids)
        if first:  # No request takes this version away.
            self.visit("POST /v1/wasm/vendors", aim, {"pem": VENDOR_PEM})
            made = self.visit("POST /v1/wasm/modules", aim, module(name, 1, self.note))
            assert made.status == 201, made.text
        for kind in kinds.split():
            getattr(self, f"_furnish_{kind}")(aim)

    def _furnish_erasure(self, aim):
        """The order is made once, and waits for the rest of the test."""
        self.visit("PATCH /v1/topics/{topic}", aim, {"settings": {"erasure.enable": "true"}})
        if (order := self.visit("GET /v1/erasures/{id}", aim)).status == 404:
            permissions = [{"resource": "topic:*", "actions": ["erase"]}]
            self.fetch("POST", "/v1/roles", {"name": "erasers", "permissions": permissions})
            user = self._connection.account.user.partition("@")[0]
            self.fetch("POST", "/v1/roles/erasers/members", {"members": [f"user:{user}"]})
            [route] = [each for each in routes.catalogue() if each.key == "POST /v1/erasures"]
            url, body = route.request(route.row.path, aim, self.realm)
            order = self.fetch("POST", url, body | {"id": body["id"][:-1] + "0", "ticket": self.note})
        assert order.status < 300, order.text

    def _furnish_source(self, aim):
        self.visit("POST /v1/sources/{name}/reports", aim)

    def _furnish_transform(self, aim):
        found = [
            each for each in self.visit("GET /v1/transforms", aim).json["items"] if each["name"] == aim.name
        ]
        made = found[0] if found else self.visit("PUT /v1/transforms/{name}", aim).json
        aim.ids.serial = made["serial"]

    def _furnish_subject(self, aim):
        schema = json.dumps({"type": "string", "note": self.note})
        made = self.fetch("POST", f"/registry/subjects/{aim.name}-value/versions", {"schema": schema})
        assert made.status == 200, made.text

    def _furnish_session(self, aim):
        def sessions():
            return {each["id"]: each for each in self.visit("GET /v1/sessions", aim).json["items"]}

        if aim.ids.session not in (before := sessions()):
            if aim.name in self._spare:
                self._spare[aim.name].close()
            self._spare[aim.name] = Client(self._connection)
            [aim.ids.session] = sessions().keys() - before.keys()

    def _furnish_issuer(self, aim):
        if self.realm:
            self.visit("POST /v1/tenants/{tenant}/idp-issuers", aim)

    def _furnish_sharing(self, aim):
        for key in ("POST /v1/exports", "POST /v1/bridge-consents") if self.realm else ():
            self.visit(key, aim)
        self.visit(
            "POST /v1/imports", aim, {"source": f"{self.sister}/{aim.name}", "alias": f"{aim.name}-imported"}
        )

    def _furnish_rights(self, aim):
        for key in ("POST /v1/users", "POST /v1/roles", "POST /v1/roles/{name}/members"):
            self.visit(key, aim)
        if self.realm:
            self.visit("POST /v1/tenants/{tenant}/rbac/policies", aim)
        for key in (K.CREATE_ACLS, K.ALTER_CLIENT_QUOTAS):
            self._must(key, aim)
        self.ask(K.ALTER_USER_SCRAM_CREDENTIALS, aim)

    def _furnish_tokens(self, aim):
        ids = aim.ids
        if (token := self.visit("GET /v1/tokens/{id}", aim).json).get("state") != "active" or token[
            "version"
        ] > 1:
            created = self.send(m.CreateDelegationTokenRequest(max_lifetime_ms=-1))
            ids.token, ids.secret = created.token_id or ids.token, created.hmac or ids.secret
        revoked = replace(aim, name=f"{aim.name}-{self.note}")  # Its id follows from the name.
        ids.revocation = self.visit("POST /v1/revocations", revoked).json.get("id", ids.revocation)

    def _must(self, key, aim, version=None):
        answer = self.ask(key, aim, version)
        assert not any(error_codes(answer)), f"{self.realm or 'the root'} cannot make its things: {answer}"
        return answer

    def _furnish_data(self, aim):
        self.ask(K.CREATE_TOPICS, aim)
        aim.ids.topic = self._must(K.METADATA, aim).topics[0].topic_id
        self.client.produced(aim.name, self.note.encode())
        self.client.try_create_topic(f"cache.{aim.name}", cleanup_policy="compact,delete")
        self.visit("PUT /v1/caches/{cache}/{key}", aim, self.note)
        self._must(K.INCREMENTAL_ALTER_CONFIGS, replace(aim, resource_type=32))
        fetch = kafka.request_for(K.FETCH, aim)
        fetch.session_id, fetch.session_epoch = aim.ids.fetch_session, 0
        aim.ids.fetch_session = self.send(fetch).session_id

    def _furnish_groups(self, aim):
        assert self.client.commit(aim.name, aim.name, 1, self.note) == 0
        self.ask(K.LEAVE_GROUP, aim)
        joined = self._must(K.JOIN_GROUP, replace(aim, ids=Ids(member="")), 3)
        aim.ids.member, aim.ids.generation = joined.member_id, joined.generation_id
        self._must(K.SYNC_GROUP, aim)
        for group in ("-drained", "-share"):
            self.ask(K.ALTER_SHARE_GROUP_OFFSETS, replace(aim, group=group))
        self.ask(K.CREATE_TOPICS, replace(aim, name=f"{aim.name}-changelog"))
        for key in (*_LIVE_GROUPS, K.SHARE_FETCH):
            self._must(key, aim)

    def _furnish_transactions(self, aim):
        for name in (f"{aim.name}-idle", aim.name):
            request = m.InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=kafka.LONG_MS)
            producer = self.send(request)
        aim.ids.producer = producer.producer_id, producer.producer_epoch
        aim = replace(aim, transactional=True)
        self._must(K.TXN_OFFSET_COMMIT, aim)
        self._must(K.PRODUCE, aim)

    def view(self, things):
        """Everything that it can read about these things."""
        seen = {}
        for name, ids in things.items():
            aim = Aim("own", name, ids)
            for key in sorted(filter(kafka.reads, APIS.keys() - kafka.OPERATORS_APIS)):
                for version, each in kafka.versions_and_aims(key, [aim, replace(aim, resource_type=32)]):
                    if version == APIS[key].max:
                        answer = kafka.comparable(self.ask(key, each), {ids.topic: "own"})
                        seen[key.name, name, each.group, each.resource_type] = answer
            for route in routes.catalogue():
                if self._looks_at(route):
                    seen[route.key, name] = routes.comparable(routes.content_of(self.visit(route.key, aim)))
        return seen

    def _looks_at(self, route):
        if route.carries_records:
            return route.reads
        if route.shows_a_trail:
            return False
        if not route.reads or route.prefix or route.operators or not route.row.path.startswith("/v1"):
            return False
        return self.realm or not (route.manages_tenants or "{tenant}" in route.key)

    def steady(self, answer, api):
        """An answer without the sizes of internal topics. The root sees that tenants make them grow."""
        if not self.realm and api == f"GET {routes.CONSOLE}/groups" and "items" in answer:
            return answer | {"items": [_without_lag_in_internal_topics(group) for group in answer["items"]]}
        if api not in (_OF_TOPICS if self.realm else _SIZES):
            return answer
        if isinstance(answer, list):
            return sorted((self.steady(each, api) for each in answer), key=repr)
        if not isinstance(answer, dict):
            return answer
        if (name := answer.get("name") or answer.get("topic")) in kafka.INTERNAL_TOPICS:
            return answer | {"records": None, "size_bytes": None} if api in _OF_TOPICS else name
        return {key: self.steady(inner, api) for key, inner in answer.items()}

    def carry_on(self):
        """Go on in every session, group and transaction. Return the answers that say one has been lost."""
        answers = []
        for name, ids in self.ids.items():
            aim = Aim("own", name, ids, transactional=True)
            answers += [
                self._spare[name].metadata(name),
                self.send(m.FetchRequest(session_id=ids.fetch_session, session_epoch=1)),
                *(self.ask(key, aim) for key in (K.HEARTBEAT, K.SHARE_ACKNOWLEDGE, K.END_TXN)),
            ]
        return [answer for answer in answers if any(error_codes(answer))]
