"""An observer sends the same requests to two brokers: to one alone, and to the other beside a neighbour."""

from __future__ import annotations

import json
import socket
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace

import yaml

from rivven.protocol import messages as m
from rivven.protocol.api import APIS
from rivven.protocol.api import ApiKey as K
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.conformance.wire import Closed
from tests.features.tenants.isolation import kafka, routes
from tests.features.tenants.isolation.aims import CANARY, GUESSED, SHARED, Ids, betrayals
from tests.features.tenants.isolation.party import Party
from tests.features.tenants.isolation.route_cases import (
    NEED_A_GRACE_PERIOD,
    NEED_A_STARTED_ERASURE,
    NEED_ANOTHER_CREDENTIAL,
)
from tests.features.tenants.isolation.sweep import Neighbour, Seen, Sweep
from tests.shipped.broker import NO_RETENTION_CHECK, ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until

PLAIN = "sasl_plaintext"
PASSWORD = "The pass-word of 4 realms!"
PREFIXES = {"": "", "acme/prod": "@acme/prod.3/", "acme/dev": "@acme/dev.4/", "zeta/prod": "@zeta/prod.8/"}

SETTINGS = NO_RETENTION_CHECK | {
    "auto.create.topics.enable": False,
    "connection.failed.authentication.delay.ms": 0,
    "group.streams.initial.rebalance.delay.ms": 0,
    # All groups and transactions share their partitions.
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    # Nothing ends by itself during a test.
    "offsets.retention.check.interval.ms": 3_600_000,
    "group.share.record.lock.duration.ms": kafka.LONG_MS,
    "group.share.max.record.lock.duration.ms": kafka.LONG_MS,
    **{
        f"group.{kind}.{bound}session.timeout.ms": kafka.LONG_MS
        for kind in ("consumer", "share", "streams")
        for bound in ("", "max.")
    },
}


@dataclass(frozen=True)
class Pair:
    """Two realms, and what the observer manages: its "tenant", its "namespace", the root as "operator", or
    nothing as the root's "readonly", who also has the role `consumer`."""

    observer: str
    rank: str
    neighbour: str
    moving: bool = False
    """The broker is part of a cluster, in which the partitions of both are on their way to another node."""


@contextmanager
def configuration():
    """The telemetry APIs are offered only with a collector. No metrics are pushed, so it need not answer.

    It also stands for the identity providers, whose tokens nobody shows.
    """
    with socket.create_server(("127.0.0.1", 0)) as collector:
        yield {
            "tenants": {"issuer_networks": ["127.0.0.1/32"]},
            "auth": {"scram": {"iterations": 4096}},
            "client_metrics": {"endpoint": f"http://127.0.0.1:{collector.getsockname()[1]}/v1/metrics"},
        }


@contextmanager
def broker_for(pair, directory, program=None):
    """`program` is started in the place of `rivven`."""
    with configuration() as extra:
        options = {"settings": SETTINGS, "protocols": (PLAIN, "sasl_ssl"), "extra": extra}
        if not pair.moving:
            broker = ShippedBroker(directory, **options)
            broker.program = program or broker.program
            with broker:
                yield broker
            return
        cluster = ShippedCluster(directory, 2, **options)
        cluster[1].program = program or cluster[1].program
        with cluster:
            assert cluster[2].stop() == 0  # So no move to it ends, and node 1 leads everything.
            cluster.until(lambda: len(cluster.metadata().brokers) == 1)
            yield cluster[1]


class World:
    """The realms of a pair on a running broker. Close it."""

    def __init__(self, broker, pair, *, alone):
        self.broker, self.pair, self._parties = broker, pair, ExitStack()
        make_tenant(broker, "acme", ("prod", "dev", "spare"), password=PASSWORD)
        if pair.neighbour.startswith("zeta") and not (alone and pair.observer):
            make_tenant(broker, "zeta", password=PASSWORD)  # The root may know which tenants there are.
        accounts = [self._manager(realm) for realm in (pair.observer, pair.neighbour)]
        self.observer = self.keeper = self._party(pair.observer, accounts[0])
        if pair.rank == "readonly":
            self.observer = self._party("", self._user("", "reader", "readonly", "consumer"))
        self.neighbour = None if alone else self._party(pair.neighbour, accounts[1], CANARY)
        theirs = {name: Ids() for name in (SHARED, GUESSED, CANARY)}
        if self.neighbour:
            if pair.rank == "namespace":  # Only the tenant's administrator makes users.
                self._user(pair.neighbour, CANARY)
            for name in theirs:
                self.neighbour.furnish(name)
            theirs = self.neighbour.ids
            if (
                pair.rank == "namespace"
            ):  # Tokens are the tenant's, and who has a secret knows that it is one.
                theirs = {name: replace(ids, secret=Ids.secret) for name, ids in theirs.items()}
            stored = PREFIXES[pair.neighbour] + CANARY
            assert f'"{stored}"' in web_of(broker).get("/v1/metadata").text.decode(), "PREFIXES is wrong"
        self.keeper.furnish(SHARED)
        for party in filter(None, (self.keeper, self.neighbour)) if pair.moving else ():
            self._move(party)
        known = Neighbour(pair.neighbour, PREFIXES[pair.neighbour], theirs)
        self.sweep = Sweep(self.observer, self.keeper, pair.rank, PREFIXES[pair.observer], known)

    def close(self):
        self._parties.close()

    def _party(self, realm, account, note="own"):
        collector = yaml.safe_load(self.broker.config_path.read_text())["client_metrics"]["endpoint"]
        url = collector.replace("http:", "https:")
        party = self._parties.enter_context(closing(Party(self.broker, realm, account, note, url)))
        if realm:
            name = SHARED if note == "own" else note
            self._export(party.sister, (name, f"{name}-changelog"), realm)
        return party

    def _export(self, namespace, topics, to):
        account = Account(f"alice@{namespace}", PASSWORD)
        with Client(self.broker.connection(PLAIN, account)) as client:
            for topic in topics:
                client.produced(client.create_topic(topic), topic.encode())
                offered = web_of(self.broker).as_user(account).post("/v1/exports", {"topic": topic, "to": to})
                assert offered.status < 300, offered.text

    def _move(self, party):
        topics = [PREFIXES[party.realm] + name for name in party.ids]
        moves = [{"topic": topic, "partition": 0, "before": [1], "after": [1, 2]} for topic in topics]
        answer = web_of(self.broker).post("/v1/cluster/rebalance", {"items": moves})
        assert answer.status < 300, answer.text
        assert {topic.name for topic in party.send(m.ListPartitionReassignmentsRequest()).topics} >= {
            *party.ids
        }

    def _manager(self, realm):
        if self.pair.rank == "namespace":
            return self._user(realm, realm.partition("/")[2] + "-manager", "admin")
        return Account(f"alice@{realm}", PASSWORD) if realm else self.broker.admin

    def _user(self, realm, name, *roles):
        web = web_of(self.broker)
        web = web.as_user(Account(f"alice@{realm}", PASSWORD)) if realm else web
        answers = [web.post("/v1/users", {"name": name, "password": PASSWORD})]
        answers += [web.post(f"/v1/roles/{role}/members", {"members": [f"user:{name}"]}) for role in roles]
        assert all(answer.status < 300 for answer in answers), [answer.text for answer in answers]
        return Account(f"{name}@{realm}" if realm else name, PASSWORD)

    def answers(self):
        """All that the observer gets to see."""
        yield from self.sweep
        if self.pair.rank == "tenant":
            events = self.trail(self.observer)
            # Usage, repeated decisions and repeated changes are summed up by the clock.
            first = [event for event in events if event.get("details", {}).get("first_use", True)]
            first = [event for event in first if event["event_type"] != "usage"]
            first = [event for event in first if "counted_since" not in event.get("details", {})]
            kinds = {repr(routes.comparable(routes.without_the_chain(event))) for event in first}
            yield Seen("the audit trail", "", sorted(kinds), repr(events), succeeded=False)

    def trail(self, party):
        """The events in the trail of the party's tenant, up to a change that it makes now."""
        party.client.create_topic("the-end")
        account = Account(f"alice@{party.realm.partition('/')[0]}/default", PASSWORD)
        with Client(self.broker.connection(PLAIN, account)) as client:

            def whole():
                events = [json.loads(value) for value in client.values("__rivven_audit")]
                ends = [at for at, event in enumerate(events) if event.get("resource") == "topic:the-end"]
                return ends and events[: ends[0]]

            return until(whole)


def answers_alone(broker, pair):
    """The observer's answers when it is alone."""
    with closing(World(broker, pair, alone=True)) as world:
        yield from world.answers()


def findings(broker, pair, alone):
    """Whatever breaks the isolation beside a neighbour, as sentences and as soon as it shows."""
    try:
        yield from _findings(broker, pair, alone)
    except Closed:  # So the codec refuses to write a name of another namespace.
        yield f"A broker has closed a connection: {broker.tail(1500)}"


def _findings(broker, pair, alone):
    with closing(World(broker, pair, alone=False)) as world:
        neighbour = world.neighbour
        before = neighbour.view(neighbour.ids)
        for expected, seen in zip(alone, world.answers(), strict=True):
            yield from _faults(expected, seen, world.sweep.stored)
        for place, now in neighbour.view(neighbour.ids).items():
            if (was := neighbour.steady(before[place], place[0])) != (now := neighbour.steady(now, place[0])):
                yield f"The neighbour's view has changed in {place}: {_difference(was, now)}"
        for answer in neighbour.carry_on():
            yield f"The neighbour cannot go on: {answer}"
        if pair.neighbour.startswith("zeta") and pair.observer:
            for event in world.trail(neighbour):
                # Anybody can fail to log in at a tenant's token endpoint, with a name of their choice.
                if "acme" in repr(event) and (event["action"], event["result"]) != ("login", "failure"):
                    yield f"The neighbour's trail has {event}"


def never_succeeded(alone):
    """The APIs and routes that a tenant may use, but that were always refused. They would prove nothing."""
    wanted = {
        key.name for key in APIS.keys() - kafka.OPERATORS_APIS - {K.SASL_HANDSHAKE, K.SASL_AUTHENTICATE}
    }
    wanted |= {route.key for route in routes.catalogue() if not route.operators}
    wanted -= NEED_ANOTHER_CREDENTIAL.keys() | NEED_A_GRACE_PERIOD | NEED_A_STARTED_ERASURE
    wanted -= {seen.what for seen in alone if seen.succeeded}
    return {what: [seen.text[:200] for seen in alone if seen.what == what][-1:] for what in sorted(wanted)}


def _faults(expected, seen, sent):
    place = f"{seen.what} ({seen.how})"
    assert (seen.what, seen.how) == (expected.what, expected.how), "The two runs are out of step."
    if seen.trespass:
        yield f"{place} is not refused: {seen.text[:300]}"
    if found := betrayals(seen.text, sent):
        yield f"{place} gives away {found[0]}"
    elif seen.compared != expected.compared:
        yield f"{place} depends on the neighbour: {_difference(expected.compared, seen.compared)}"


def _difference(one, other):
    one, other = repr(one), repr(other)
    at = next((at for at, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), len(one))
    return " became ".join(f"...{text[max(0, at - 120) : at + 160]}..." for text in (one, other))
