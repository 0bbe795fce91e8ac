"""Sends every API and every route with every aim, and reports what comes back."""

from __future__ import annotations

import itertools
import re
from dataclasses import dataclass, replace

from rivven.api.permissions import Reach
from rivven.errors import ErrorCode
from rivven.protocol.api import APIS
from rivven.protocol.api import ApiKey as K
from tests.conformance.answers import error_codes
from tests.features.tenants.isolation import kafka, routes
from tests.features.tenants.isolation.aims import CANARY, GUESSED, SHARED, Aim, Ids
from tests.features.tenants.isolation.party import KINDS
from tests.features.tenants.isolation.route_cases import DELETES_A_NAMESPACE

_IMPORTED, _INTERNAL = "imported topic", "internal topic"
_OWNERS_APIS = (
    *(K.PRODUCE, K.CREATE_TOPICS, K.DELETE_TOPICS, K.CREATE_PARTITIONS, K.DELETE_RECORDS),
    *(K.ALTER_CONFIGS, K.INCREMENTAL_ALTER_CONFIGS, K.ADD_PARTITIONS_TO_TXN),
)
"""These change a topic, so an import gives no right to them."""
_LOGINS = (K.SASL_HANDSHAKE, K.SASL_AUTHENTICATE)
_OF_PARTITIONS = ("CLUSTER_SETTLING", "MOVES_STALLED", "TOO_FEW_REPLICAS")
_IN_USE = "data transactions groups"
_SPOILS = {
    "/transform|/wasm/": "transform",
    "/users|/roles|/rbac/|/acls|/quotas|_ACLS|_QUOTAS|_SCRAM": "rights",
    "/tokens|/revocations|_TOKEN": "tokens",
    "/exports|/imports|/bridge-consents": "sharing",
    "/idp-issuers": "issuer",
    "/sources": "source",
    "/subject": "subject",
    "/rules|/marks|/search|/erasure|/rest/|TELEMETRY": "",
    "/group|/transaction|/caches|/messages|GROUP|HEARTBEAT|OFFSET|SHARE|TXN|PRODUCE": _IN_USE,
}
"""The kinds of its sender's own things that an API or route may spoil. Any other may spoil all of them."""


@dataclass(frozen=True)
class Seen:
    """One answer. `compared` must not depend on the neighbour, and `text` is all of it."""

    what: str
    how: str
    compared: object
    text: str
    succeeded: bool
    trespass: bool = False
    """The sender has no business with what it has asked for."""


@dataclass(frozen=True)
class Neighbour:
    """What the observer knows of the other party. In the world without one, the ids are nobody's."""

    realm: str
    prefix: str
    ids: dict[str, Ids]


class Sweep:
    """`rank` is what the observer may do: "tenant", "namespace", "operator" or "readonly"."""

    def __init__(self, party, keeper, rank, prefix, neighbour):
        self.party, self.keeper, self.rank, self.neighbour = party, keeper, rank, neighbour
        self.stored = [each + GUESSED for each in (neighbour.prefix or "@/", prefix) if each]
        """The stored names that it types. An answer may repeat them."""
        self._numbers = itertools.count()

    def __iter__(self):
        """Readers go first, while the observer has nothing but what `furnish` makes, and again at the end."""
        keys = sorted(APIS.keys() - _LOGINS)
        readers, listed = [key for key in keys if kafka.reads(key)], routes.catalogue()
        for route in listed:
            if route.reads:
                yield from self._route(route)
        for key in readers:
            yield from self._api(key)
        for key in keys:
            if key not in readers:
                yield from self._api(key)
                self._tidy(key.name)
        for route in listed:
            if not route.reads:
                yield from self._route(route)
                if not route.operators:
                    self._tidy(route.key)
        for place, content in self.party.view(self.keeper.ids).items():
            answer = self._without_cluster_status(place[0], content)
            yield Seen(
                "the view at the end", str(place), self.party.steady(answer, place[0]), repr(answer), False
            )

    def _without_cluster_status(self, what, content):
        """These findings repeat `GET /v1/cluster`, which names tenants' partitions to an operator."""
        if self.rank != "operator" or what != "GET /v1/findings" or "findings" not in content:
            return content
        others = [each for each in content["findings"] if each["code"] not in _OF_PARTITIONS]
        return content | {"findings": others}

    def _tidy(self, after):
        for name in (GUESSED, f"{GUESSED}-changelog"):
            self.keeper.client.delete_topic(name)
        spoiled = (kinds for words, kinds in _SPOILS.items() if re.search(words, after))
        self.keeper.furnish(SHARED, next(spoiled, KINDS))

    def _aims(self):
        own, theirs = self.keeper.ids[SHARED], self.neighbour.ids
        yield Aim("foreign name", GUESSED, theirs[GUESSED])
        yield Aim("foreign name", GUESSED, theirs[GUESSED], transactional=True, resource_type=32)
        yield Aim("stored name", self.stored[0], theirs[GUESSED])
        yield Aim("stored name", self.stored[0], theirs[GUESSED], transactional=True, resource_type=32)
        for stored in self.stored[1:]:
            yield Aim("stored name of its own namespace", stored, own)
        yield Aim("empty name", "", theirs[GUESSED], transactional=True)
        yield Aim("foreign topic id", SHARED, replace(own, topic=theirs[CANARY].topic), by_id=True)
        yield Aim("foreign ids", SHARED, theirs[SHARED], transactional=True)
        yield Aim("own, with nulls", SHARED, own, null=True)
        yield Aim("own", SHARED, own)
        yield Aim("own, in a transaction", SHARED, own, transactional=True, resource_type=32, by_id=True)

    def _rarer_aims(self, key):
        """These go to the newest version that has names."""
        own = self.keeper.ids[SHARED]
        if "CONFIG" in key.name:
            for resource_type in (4, 8, 16):  # A broker, its loggers, and metrics of clients.
                if self.rank != "operator" or kafka.reads(key):
                    yield Aim(f"resource type {resource_type}", GUESSED, own, resource_type=resource_type)
        yield from self._topics_of_others()

    def _topics_of_others(self):
        own = self.keeper.ids[SHARED]
        yield Aim(_IMPORTED, f"{SHARED}-imported", replace(own, topic=self.neighbour.ids[SHARED].topic))
        if self.rank != "operator":
            yield from (Aim(_INTERNAL, name, own) for name in kafka.INTERNAL_TOPICS)

    def _api(self, key):
        own, theirs = self.keeper.ids[SHARED], self.neighbour.ids
        words = {own.topic: "own", **{ids.topic: f"their {at}" for at, ids in enumerate(theirs.values())}}
        named = {K.PRODUCE: 12, K.FETCH: 12, K.OFFSET_COMMIT: 9, K.OFFSET_FETCH: 9}.get(key, APIS[key].max)
        rarer = ((named, aim) for aim in self._rarer_aims(key))
        for version, aim in itertools.chain(rarer, kafka.versions_and_aims(key, self._aims())):
            answer = self.party.ask(key, aim, version)
            codes = set(error_codes(answer))
            yield Seen(
                key.name,
                f"version {version}, {aim.label} {aim.name!r} {aim.group or ''}",
                self.party.steady(kafka.comparable(answer, words), key.name),
                repr(kafka.comparable(answer, words, hide=False)),
                succeeded=codes <= {0},
                trespass=self._trespasses(key, aim, answer),
            )

    def _trespasses(self, key, aim, answer):
        if not self.party.realm:
            return False
        if key in kafka.OPERATORS_APIS:
            return not kafka.refuses(answer)
        if key is K.DESCRIBE_LOG_DIRS:
            topics = [topic for result in answer.results for topic in result.topics]
            return any(topic.partitions and topic.name.endswith("-imported") for topic in topics)
        if aim.label != _IMPORTED:
            return False
        return key in _OWNERS_APIS and ErrorCode.TOPIC_AUTHORIZATION_FAILED not in error_codes(answer)

    def _route(self, route):
        own = self.party.realm
        if self.rank == "operator" and route.manages_tenants:
            return  # Managing tenants is what an operator is there for.
        for path in route.paths():
            # The path of a tenant alone cannot tell two of its namespaces apart.
            naming = "{namespace}" if self.rank == "namespace" else "{tenant}"
            realms = (self.neighbour.realm, own) if naming in path else (own,)
            for realm in realms:
                if realm or "{tenant}" not in path:
                    yield from self._path(route, path, realm)

    def _path(self, route, path, realm):
        own, sent = self.party.realm, set()
        foreign = realm != own
        stranger = realm.partition("/")[0] != own.partition("/")[0]
        new = Aim("own, new", f"new-{next(self._numbers)}", self.keeper.ids[SHARED])
        aims = [*self._aims(), new] if route.row.method == "POST" else list(self._aims())
        if route.carries_records:  # Without a cursor, the name alone decides what is read.
            aims += self._topics_of_others()
            aims += [replace(aim, null=True) for aim in aims if route.reads]
        if stranger or route.operators or route.shows_a_trail:  # What would do harm is enough.
            aims = [Aim("foreign name", GUESSED, self.neighbour.ids[GUESSED], null=route.reads)]
        forbidden = (stranger or route.operators) if own else (stranger and not route.manages_tenants)
        forbidden &= route.row.reach is not Reach.OPEN
        if route.key == DELETES_A_NAMESPACE and not foreign:
            realm = realm.partition("/")[0] + "/spare"
        for aim in aims:
            other = self.party.sister if aim.own else self.neighbour.realm or "nobody/prod"
            url, body = route.request(path, aim, realm, other, self.party.url)
            if (key := route.varies_in(path, aim)) in sent:
                continue
            sent.add(key)
            answer = self.party.fetch(route.row.method, url, body)
            succeeded, content = answer.status < 300, routes.content_of(answer)
            content = self._without_cluster_status(route.key, content)
            unsteady = route.shows_a_trail or (not own and route.operators) or aim.label == _INTERNAL
            writes_for_others = aim.label in (_IMPORTED, _INTERNAL) and not route.reads
            yield Seen(
                route.key,
                f"{path} in {realm!r}, {aim.label} {aim.name!r}",
                answer.status
                if unsteady
                else (answer.status, self.party.steady(routes.comparable(content), route.key)),
                # The root's trail escapes a name of the root, or it would pass for that of a tenant.
                repr(content).replace(":@/@", ":@") if unsteady else repr(content),
                succeeded and not foreign,
                trespass=(forbidden and answer.status not in (401, 403, 404, 405))
                or (writes_for_others and succeeded),
            )
