"""Users of a real directory, which locks accounts, use three nodes while their access changes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from typing import NamedTuple

from rivven.errors import ErrorCode
from tests.cli.in_process import Terminal
from tests.conformance.client import Client
from tests.conformance.web import web_of
from tests.conformance.wire import Closed, Refused
from tests.generated.access.cluster_model import (
    FAILURES_MAX,
    FOREIGN,
    GROUPS,
    HIDDEN,
    NODES,
    PASSWORDS,
    READABLE,
    TOPICS,
    USERS,
    ClusterModel,
    Rule,
)
from tests.generated.driver import Scenario, step
from tests.shipped import slapd
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.hold_clock import HoldClock
from tests.shipped.plain_logins import MECHANISMS

_KAFKA = "Kafka"
_WAYS = (_KAFKA, "/v1/whoami", "/registry/subjects")
_NOBODY = slapd.dn_of("nobody")
"""A `groupOfNames` needs one member at least."""

_PROOFS = {
    "a refusal without a bind",
    "a locked account",
    "the right password, remembered as refused",
    "a grant",
    "a denial by a deny-only group",
    "a grant that a deny-only group does not give",
}


class Running(NamedTuple):
    """A client that stays connected."""

    node: int
    client: Client
    standing: object


class ClusterScenario(Scenario):
    def __init__(self, cluster, directory, clock):
        super().__init__()
        self.cluster, self.directory = cluster, directory
        self.clock = clock
        self.model = ClusterModel()
        self.running: dict[str, Running] = {}
        self.tokens: dict[str, str] = {}
        self.seen: set[str] = set()

    def close(self):
        for each in self.running.values():
            each.client.close()

    def lacking(self):
        return super().lacking() | (_PROOFS - self.seen)

    def command(self, line):
        node = self.pick(self.cluster.running)
        self.note(f"node {node}: rivven {line}")
        return Terminal(self.cluster[node]).json(line)

    def spell(self, name):
        return self.pick([name, name.lower(), name.upper(), name.swapcase()])

    # -- logins ----------------------------------------------------------------------------------------------

    def connect(self, node, account):
        """Returns a client, or None if the password is refused."""
        try:
            return Client(self.cluster[node].connection(account=account).with_mechanism("PLAIN"))
        except Refused as refusal:
            assert refusal.code == ErrorCode.SASL_AUTHENTICATION_FAILED
            return None

    def is_accepted(self, node, account, way):
        if way == _KAFKA:
            if client := self.connect(node, account):
                client.close()
            return client is not None
        status = web_of(self.cluster[node]).as_user(account).get(way).status
        assert status in (200, 401)
        return status == 200

    @contextmanager
    def predicted(self, node, name, password):
        """Yields whether a login must be accepted, and afterwards compares the directory with the model."""
        person, before = self.model.people[name], self.directory.binds(slapd.dn_of(name))
        was_remembered = self.model.is_held((node, name, password))
        outcome = self.model.log_in(node, name, password)
        self.note(f"node {node}: {name} with {password}: {outcome}")
        yield outcome.is_accepted
        assert self.directory.binds(slapd.dn_of(name)) - before == outcome.binds
        assert self.directory.is_locked(name) == (person.is_locked or person.is_disabled)
        if was_remembered:
            self.seen.add("a refusal without a bind")
        if was_remembered and password == person.password and not person.is_locked:
            self.seen.add("the right password, remembered as refused")
        if person.is_locked:
            self.seen.add("a locked account")

    def mistype(self, node, name, password):
        """Three clients send it at once, in any spelling and by any way."""
        tries = [(node, Account(self.spell(name), password), self.pick(_WAYS)) for _ in range(3)]
        with self.predicted(node, name, password), ThreadPoolExecutor(len(tries)) as threads:
            assert not any(threads.map(lambda each: self.is_accepted(*each), tries))

    def pick_wrong_password(self, name):
        return self.pick(set(PASSWORDS) - {self.model.people[name].password})

    @step(2)
    def repeat_a_typo_on_all_nodes(self):
        name = self.pick(USERS)
        password = self.pick_wrong_password(name)
        for node in NODES * 2:
            self.mistype(node, name, password)

    @step(2)
    def let_a_minute_pass(self):
        self.require(self.model.minute < 14)
        self.note("a minute passes")
        self.model.minute += 1
        self.clock.advance(60)

    @step(1)
    def guess(self):
        name = self.pick(USERS)
        for _ in range(FAILURES_MAX + 1):
            self.mistype(self.pick(NODES), name, self.pick_wrong_password(name))

    @step(2)
    def clear_refusals(self):
        name = self.pick({name for _, name, _ in self.model.refused})
        answer = self.command(f"auth clear-refusals {self.spell(name)}")
        assert (answer["cleared"], answer["silent_nodes"]) == (self.model.clear_refusals(name), [])

    @step(0.5)
    def clear_refusals_while_a_node_is_down(self):
        node, name = self.pick(NODES), self.pick(USERS)
        self.note(f"node {node} stops")
        for user in [user for user, each in self.running.items() if each.node == node]:
            self.running.pop(user).client.close()
        self.cluster[node].stop()
        self.model.stop(node)
        answer = self.command(f"auth clear-refusals {name}")
        assert (answer["cleared"], answer["silent_nodes"]) == (self.model.clear_refusals(name), [node])
        self.cluster.start(node)
        self.cluster.wait_whole()

    # -- the directory's administrator -----------------------------------------------------------------------

    @step(4)
    def unlock_or_enable(self):
        people = self.model.people
        name = self.pick(name for name in USERS if people[name].is_locked or people[name].is_disabled)
        self.note(f"{name} is unlocked")
        self.directory.unlock(name)
        people[name].failures, people[name].is_disabled = 0, False

    @step(1)
    def disable(self):
        name = self.pick(name for name, person in self.model.people.items() if not person.is_disabled)
        self.note(f"{name} is disabled")
        self.directory.disable(name)
        self.model.people[name].is_disabled = True

    @step(1)
    def change_password(self):
        name = self.pick(name for name, person in self.model.people.items() if not person.is_disabled)
        person = self.model.people[name]
        person.password, person.failures = self.pick_wrong_password(name), 0
        self.note(f"{name} gets {person.password}")
        self.directory.replace(slapd.dn_of(name), userPassword=person.password)

    @step(4)
    def join_or_leave(self):
        name, group = self.pick(USERS), self.pick(GROUPS)
        self.set_membership(name, group, is_member=group not in self.model.people[name].groups)

    def set_membership(self, name, group, *, is_member):
        self.note(f"{name} {'joins' if is_member else 'leaves'} {group}")
        self.model.people[name].groups ^= {group}
        if group == FOREIGN:
            self.directory.set_foreign_group(group, slapd.dn_of(name), is_member=is_member)
        else:
            self.directory.set_member(_group_dn(group), slapd.dn_of(name), is_member=is_member)

    # -- the cluster's administrator -------------------------------------------------------------------------

    @step(2)
    def take_or_release_a_groups_name(self):
        group = self.pick(READABLE)
        self.command(f"user groups etl --{'remove' if group in self.model.local_groups else 'add'} {group}")
        self.model.local_groups ^= {group}

    @step(6)
    def add_rule(self):
        principal = self.pick([f"user:{self.pick(USERS)}", *(f"group:{group}" for group in GROUPS)])
        rule = Rule(self.pick(["allow", "role", "deny"]), principal, self.pick(TOPICS))
        self.require(rule not in self.model.rules)
        self.create(rule)

    def create(self, rule):
        if rule.effect == "role":
            self.command(f"role grant sees-{rule.topic} {rule.principal}")
        else:
            self.command(f"acl create {_acl_options(rule)}")
        self.model.rules.add(rule)

    @step(3)
    def remove_rule(self):
        rule = self.pick(self.model.rules)
        if rule.effect == "role":
            self.command(f"role revoke sees-{rule.topic} {rule.principal}")
        else:
            self.command(f"acl delete {_acl_options(rule)} --yes")
        self.model.rules.remove(rule)

    # -- checks ----------------------------------------------------------------------------------------------

    def check(self):
        for name in USERS:
            self.check_running_client(name)
            self.check_new_login(name, self.pick(NODES))
        name = self.pick(USERS)
        self.check_token(name, self.pick(NODES))
        if not self.model.people[name].is_disabled:
            self.check_explanation(name, self.pick(NODES), self.pick(TOPICS))

    def check_token(self, name, node):
        """A lock after wrong passwords leaves it alone. It is suspended while its owner is disabled."""

        def visible_topics():
            with suppress(Closed, OSError):  # A change of the owner may end the session at once.
                if (client := self.connect(node, Account("token", self.tokens[name]))) is None:
                    return "refused"
                with client:
                    return _visible_topics(client)
            return "ended"

        allowed = {topic for topic in TOPICS if self.model.allows_token(name, topic)}
        wanted = "refused" if self.model.people[name].is_disabled else allowed
        self.cluster.until(lambda: visible_topics() == wanted, f"node {node}: token of {name}: {wanted}")

    def check_explanation(self, name, node, topic):
        question = f"principal=user:{self.spell(name)}&action=describe&resource=topic:{topic}"
        wanted = self.model.allows(name, topic)

        def agrees():
            return web_of(self.cluster[node]).get(f"/v1/authz/explain?{question}").json["allowed"] == wanted

        self.cluster.until(agrees, f"node {node}: {question}: {wanted}")

    def allowed_topics(self, name):
        return {topic for topic in TOPICS if self.model.allows(name, topic)}

    def check_running_client(self, name):
        if (running := self.running.get(name)) is None:
            return
        if running.standing == self.model.standing(name):
            wanted = self.allowed_topics(name)
            self.cluster.until(lambda: _visible_topics(running.client) == wanted, f"{name} to see {wanted}")
            return
        self.cluster.until(lambda: _has_ended(running.client), f"the end of the session of {name}")
        self.running.pop(name).client.close()

    def check_new_login(self, name, node):
        password = self.model.people[name].password
        with self.predicted(node, name, password) as is_accepted:
            client = self.connect(node, Account(self.spell(name), password))
            assert (client is not None) == is_accepted
        if client is None:
            return
        kept = self.running.setdefault(name, Running(node, client, self.model.standing(name)))
        visible = _visible_topics(client)
        if kept.client is not client:
            client.close()
        assert visible == self.allowed_topics(name), f"what {name} sees on node {node}"
        self.note_proofs(name, visible)

    def note_proofs(self, name, visible):
        deny_only = self.model.people[name].groups - self.model.granting_groups(name)
        if visible:
            self.seen.add("a grant")
        for rule in self.model.rules:
            if rule.principal.removeprefix("group:") not in deny_only:
                continue
            is_granted = self.model.is_granted(name, rule.topic)
            if rule.effect == "deny" and is_granted:
                self.seen.add("a denial by a deny-only group")
            if rule.effect != "deny" and not is_granted:
                self.seen.add("a grant that a deny-only group does not give")

    def furnish(self):
        """Starts with some rules and members, so that a short history has something to decide."""
        self.command("user create etl --generate")
        for topic in TOPICS:
            self.cluster.create_topic(name=topic)
            self.command(f"role create sees-{topic} --permission topic:{topic}:describe")
        self.create(Rule("allow", f"group:{READABLE[0]}", TOPICS[0]))
        self.create(Rule("deny", f"group:{FOREIGN}", TOPICS[0]))
        self.create(Rule("role", f"group:{HIDDEN}", TOPICS[1]))
        for name, group in zip(USERS, (READABLE[1], HIDDEN, FOREIGN), strict=True):
            self.set_membership(name, READABLE[0], is_member=True)
            self.set_membership(name, group, is_member=True)
            self.tokens[name] = self.command(f"auth token create --name job --owner user:{name} --ttl 1h")[
                "token"
            ]
            self.model.people[name].first_groups = frozenset(self.model.people[name].groups)


def _acl_options(rule):
    return f"--principal {rule.principal} --resource topic:{rule.topic} --action describe --{rule.effect}"


def _group_dn(group):
    return f"cn={group},{slapd.HIDDEN if group == HIDDEN else slapd.GROUPS}"


def _visible_topics(client):
    codes = {topic: client.describe_topic(topic).error_code for topic in TOPICS}
    assert set(codes.values()) <= {0, ErrorCode.TOPIC_AUTHORIZATION_FAILED}
    return {topic for topic, code in codes.items() if not code}


def _has_ended(client):
    try:
        client.metadata()
    except Closed, OSError:
        return True
    return False


@contextmanager
def cluster_scenario(folder):
    with slapd.Slapd(folder / "slapd") as directory:
        directory.lock_after(FAILURES_MAX)
        for name in USERS:
            directory.add_user(name, userPassword=PASSWORDS[0])
        for group in (*READABLE, HIDDEN):
            directory.add(_group_dn(group), objectClass="groupOfNames", cn=group, member=_NOBODY)
        provider = {"name": "ldap", "settings": directory.settings(groups_by="memberOf")}
        provider |= {"timeout_secs": 60, "cache_secs": 0, "recheck_secs": 1.5}
        auth = {"mechanism": MECHANISMS, "password_provider": provider, "removal_grace_secs": 3600}
        settings = {"connection.failed.authentication.delay.ms": 0}
        cluster = ShippedCluster(folder / "cluster", settings=settings, extra={"auth": auth})
        clock = HoldClock(folder)
        for node in NODES:
            cluster[node].patch(clock.patch, after_imports=True)
        with cluster, closing(ClusterScenario(cluster, directory, clock)) as scenario:
            scenario.furnish()
            yield scenario
