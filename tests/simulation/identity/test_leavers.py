"""Seeded histories of one name in a cluster whose nodes stop, lag, misread their source, and lose it."""

import random

import msgspec
import pytest

from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.roles import RoleGranted, RoleRevoked, Roles
from rivven.identity.removed_principals import Departure, Leavers, StoredNames
from tests.seeds import seeds

SEEDS = seeds(40)
NAME, GRACE = "User:ann", 60
OF_LEAVER, OF_NEWCOMER = ("admin", NAME), ("clerk", NAME)
DISABLED = "disabled"
LOST = {"file": "ended", "provider": "suspended"}
SOURCES = pytest.mark.parametrize("source", ["file", "provider"])


class Cluster:
    """Each node has a clock of its own, which begins anywhere at each start."""

    def __init__(self, seed, source):
        self.random, self.source = random.Random(seed), source
        self.size = self.random.choice([1, 2, 3, 3, 5])
        self.image = MetadataImage()
        self.grant(OF_LEAVER)
        self.now, self.entry = 0, "first"
        self.disks = dict.fromkeys(range(self.size), b"{}")
        self.running, self.offsets = {}, {}
        for node in self.disks:
            self.start(node)

    def grant(self, membership):
        self.image.of(Roles).apply(RoleGranted(membership[0], (NAME,)), 1)

    def has(self, membership):
        return membership in set(self.image.of(Roles).bindings())

    def counts_on(self, node, membership):
        suspended = any(membership in each.memberships for each in self.running[node].departures)
        return self.has(membership) and not suspended

    def start(self, node):
        self.offsets[node] = self.random.uniform(-1e6, 1e6)
        stored = msgspec.json.decode(self.disks[node], type=StoredNames)
        self.running[node] = Leavers(stored, GRACE, self.now + self.offsets[node])
        self.learn(node, is_starting=True)
        self.read(node, self.entry)

    def learn(self, node, is_starting=False):
        others = [each for key, each in self.running.items() if key != node]
        sent = msgspec.json.encode([told for each in others for told in each.shared_departures()])
        told = msgspec.json.decode(sent, type=list[Departure])
        self.running[node].learn(told, self.image, lambda _name: is_starting)
        if is_starting:
            self.running[node].learn_revocations(told)

    def read(self, node, entry):
        found = {NAME: None if entry in (None, DISABLED) else frozenset(entry.split("+"))}
        leavers, now = self.running[node], self.now + self.offsets[node]
        leavers.observe(self.source, found, self.image, now, alone=self.size == 1, may_end=entry == DISABLED)
        self.save(node)

    def read_everywhere(self):
        for node in self.running:
            self.read(node, self.entry)

    def save(self, node):
        self.disks[node] = msgspec.json.encode(self.running[node].stored(self.image))

    def ask(self, node):
        leavers = self.running[node]
        self.learn(node)
        leavers.forget_entries_without_grants()
        for departure in leavers.open_questions():
            views = [(key, each.view(self.source, NAME)) for key, each in self.running.items() if key != node]
            verdict = leavers.decide(departure, views, node, self.size)
            if verdict == "adopt":
                leavers.adopt(departure, [view for _, view in views])
            if verdict == "end":
                for role, member in filter(self.has, departure.memberships):
                    self.image.of(Roles).apply(RoleRevoked(role, (member,)), 1)
            if verdict in ("end", "keep"):
                leavers.settle(departure)
        self.save(node)

    def churn(self, reads=None, spared=()):
        """One step: time passes, or a node crashes, starts, asks the others, or `reads` its source."""
        node, step = self.random.randrange(self.size), self.random.randrange(6)
        if node not in self.running:
            self.start(node)
        elif step == 0 and node not in spared:
            del self.running[node]
        elif step == 1:
            self.now += self.random.choice([1, GRACE / 2, 2 * GRACE])
        elif step < 4:
            self.ask(node)
        elif reads is not None:
            self.read(node, reads(node))

    def calm_down(self):
        for node in self.disks.keys() - self.running.keys():
            self.start(node)
        for _ in range(3):
            self.now += GRACE + 1
            self.read_everywhere()
            for node in self.running:
                self.ask(node)
        may_last = self.source == "provider" and self.entry != DISABLED
        if self.entry == "first" and not self.has(OF_NEWCOMER):
            may_last = False
        for each in self.running.values():
            assert each.departures == (each.shared_departures() if may_last else [])

    def state_of(self, membership):
        """All nodes must agree."""
        [counts] = {self.counts_on(node, membership) for node in self.running}
        if not self.has(membership):
            return "ended"
        return "valid" if counts else "suspended"

    def change_to(self, entry):
        self.entry = entry
        self.calm_down()


@SOURCES
@pytest.mark.parametrize("seed", SEEDS)
def test_slips_destroy_nothing_while_one_node_reads_its_source_well(seed, source):
    cluster = Cluster(seed, source)
    for _ in range(200):
        cluster.churn(lambda node: None if node and cluster.random.random() < 0.7 else "first", spared=[0])
    cluster.calm_down()
    assert cluster.has(OF_LEAVER)


@pytest.mark.parametrize("seed", SEEDS)
def test_replaced_entry_of_a_provider_inherits_nothing_whichever_nodes_were_stopped(seed):
    cluster = Cluster(seed, "provider")
    for node in cluster.random.sample(range(cluster.size), cluster.random.randint(0, cluster.size)):
        del cluster.running[node]
    cluster.entry = "newcomer"
    for _ in range(200):
        cluster.churn(lambda _node: "newcomer")
    cluster.calm_down()
    assert cluster.state_of(OF_LEAVER) == "suspended"


@pytest.mark.parametrize("seed", SEEDS)
def test_nodes_that_never_knew_a_providers_leaver_do_not_overrule_one_that_saw_it_leave(seed):
    cluster = Cluster(seed, "provider")
    cluster.read(0, None)
    cluster.entry = "newcomer"
    for node in range(1, cluster.size):  # As after an upgrade.
        cluster.disks[node] = b"{}"
        cluster.start(node)
    cluster.calm_down()
    assert cluster.state_of(OF_LEAVER) == "suspended"


@pytest.mark.parametrize("seed", SEEDS)
def test_new_passwords_destroy_nothing_whichever_nodes_were_stopped(seed):
    cluster = Cluster(seed, "file")
    for step in range(200):
        if cluster.random.random() < 0.1:
            cluster.entry = f"password {step}"
        cluster.churn(lambda _node: cluster.entry)
    cluster.calm_down()
    assert cluster.has(OF_LEAVER)


@SOURCES
@pytest.mark.parametrize("seed", SEEDS)
def test_absence_that_is_not_confirmed_after_the_grace_period_destroys_nothing(seed, source):
    cluster = Cluster(seed, source)
    cluster.entry = None
    cluster.read_everywhere()
    for _ in range(200):  # Only a node that starts gets an answer.
        cluster.churn()
        assert not any(cluster.counts_on(node, OF_LEAVER) for node in cluster.running)
    cluster.entry = "first"
    cluster.read_everywhere()
    cluster.calm_down()
    assert cluster.has(OF_LEAVER)


@SOURCES
@pytest.mark.parametrize("seed", SEEDS)
def test_leaver_stays_gone_whichever_minority_was_stopped_and_a_newcomer_keeps_its_own(seed, source):
    cluster = Cluster(seed, source)
    for node in cluster.random.sample(range(cluster.size), cluster.random.randint(0, cluster.size // 2)):
        del cluster.running[node]
    witnesses, cluster.entry = set(cluster.running), None
    cluster.read_everywhere()
    for _ in range(cluster.random.choice([0, 5, 50])):
        cluster.churn(lambda _node: None, spared=witnesses)
    cluster.entry = "newcomer"
    cluster.read_everywhere()
    cluster.grant(OF_NEWCOMER)
    for _ in range(200):
        cluster.churn(lambda _node: "newcomer")
        assert not any(cluster.counts_on(node, OF_LEAVER) for node in cluster.running)
    cluster.calm_down()
    assert cluster.state_of(OF_LEAVER) == LOST[source]
    assert cluster.state_of(OF_NEWCOMER) == "valid"


@SOURCES
@pytest.mark.parametrize("seed", SEEDS)
def test_only_a_majority_that_saw_no_absence_overrules_one(seed, source):
    cluster = Cluster(seed, source)
    saw_absence = cluster.random.sample(range(cluster.size), cluster.random.randint(1, cluster.size))
    for node in saw_absence:
        cluster.read(node, None)
    cluster.entry = "second"
    cluster.calm_down()
    # A node asks its provider only now and then, so it is no witness against an absence.
    is_overruled = source == "file" and 2 * len(saw_absence) < cluster.size
    assert cluster.state_of(OF_LEAVER) == ("valid" if is_overruled else LOST[source])


@pytest.mark.parametrize("fault", [None, "standby"])
@pytest.mark.parametrize("seed", SEEDS)
def test_missing_entry_is_suspended_also_on_replaced_nodes_until_it_returns(seed, fault):
    cluster = Cluster(seed, "provider")
    cluster.change_to(fault)
    for node in range(cluster.size) if cluster.size > 1 else ():
        cluster.disks[node] = b"{}"
        cluster.start(node)
    for _ in range(100):
        assert not any(cluster.counts_on(node, OF_LEAVER) for node in cluster.running)
        cluster.churn(lambda _node: cluster.random.choice([None, "standby"]))
    cluster.change_to("first+added id")
    assert cluster.state_of(OF_LEAVER) == "valid"


@pytest.mark.parametrize("seed", SEEDS)
def test_grace_period_of_a_missing_entry_begins_when_it_is_seen_disabled(seed):
    cluster = Cluster(seed, "provider")
    cluster.change_to(None)
    cluster.now += 2 * GRACE
    cluster.entry = DISABLED
    cluster.read_everywhere()
    cluster.ask(0)
    assert cluster.state_of(OF_LEAVER) == "suspended"
    cluster.calm_down()
    assert cluster.state_of(OF_LEAVER) == "ended"


@pytest.mark.parametrize("seed", SEEDS)
def test_third_entry_of_a_name_inherits_from_neither_and_the_second_gets_only_its_own_back(seed):
    cluster = Cluster(seed, "provider")
    cluster.change_to("second")
    cluster.grant(OF_NEWCOMER)
    for entry, state in ("third", "suspended"), ("second", "valid"):
        cluster.change_to(entry)
        assert (cluster.state_of(OF_LEAVER), cluster.state_of(OF_NEWCOMER)) == ("suspended", state)


@pytest.mark.parametrize("seed", SEEDS)
def test_returning_entry_gets_only_its_own_grants_whichever_nodes_saw_its_namesake_leave(seed):
    cluster = Cluster(seed, "provider")
    cluster.change_to("second")
    cluster.grant(OF_NEWCOMER)
    for node in cluster.random.sample(range(cluster.size), cluster.random.randrange(cluster.size)):
        cluster.read(node, None)
    cluster.entry = "first"
    for _ in range(100):
        cluster.churn(lambda _node: "first")
    cluster.calm_down()
    assert (cluster.state_of(OF_LEAVER), cluster.state_of(OF_NEWCOMER)) == ("valid", "suspended")
    cluster.change_to("second")
    assert (cluster.state_of(OF_LEAVER), cluster.state_of(OF_NEWCOMER)) == ("suspended", "valid")


@pytest.mark.parametrize("seed", SEEDS)
def test_role_that_a_namesake_is_granted_anew_counts_also_on_nodes_that_were_stopped(seed):
    cluster = Cluster(seed, "provider")
    cluster.change_to("newcomer")
    for node in cluster.random.sample(range(cluster.size), cluster.size // 2):
        del cluster.running[node]
    for node, leavers in cluster.running.items():
        leavers.forget_memberships([OF_LEAVER])
        cluster.ask(node)
    cluster.calm_down()
    assert cluster.state_of(OF_LEAVER) == "valid"
