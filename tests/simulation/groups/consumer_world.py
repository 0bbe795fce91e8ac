"""One group whose members speak either protocol, with a journal that commits late, crashes and is compacted.

A client is a generator that yields wherever others may act. What must hold:

* No partition has two owners among the members, and a commit from before a partition was given up is refused.
* No member is given a topic that it may not describe.
* The compacted journal replays to what memory has.
* Once the faults end, every partition gets an owner, and the group has the type that fits its members.
"""

import itertools
import random
from collections import Counter, deque
from uuid import UUID

from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.topics import PartitionsAdded, TopicCreated
from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.errors import ErrorCode as E
from rivven.errors import RivvenError
from rivven.groups import commands as c
from rivven.groups.consumer import embedded_protocol
from rivven.groups.consumer.assignors import run_to_completion
from rivven.groups.consumer.target_assignment import PlanTargets
from rivven.groups.groups import GroupMachine
from rivven.groups.settings import GroupSettings
from rivven.machine.state_machine import Wake
from rivven.protocol.codec import parse_data, write_data
from rivven.protocol.messages.consumer_records import ConsumerProtocolSubscription
from tests.unit.moments import RestlessClock, at

NAMES = {UUID(int=number): name for number, name in enumerate(("a", "b", "c", "secret"), 1)}
PUBLIC = frozenset("abc")
TIMEOUT_MS = 40_000


def new_image():
    return MetadataImage(
        EffectiveBrokerConfigs(1, {name: setting.default for name, setting in BROKER_SETTINGS.items()})
    )


def flat(partitions):
    return {(topic_id, index) for topic_id, indexes in partitions.items() for index in indexes}


def nested(pairs):
    return {key: frozenset(index for other, index in pairs if other == key) for key in sorted(dict(pairs))}


def subscription(names, owned=()):
    entry = ConsumerProtocolSubscription.TopicPartition
    entries = [entry(topic=NAMES[key], partitions=sorted(indexes)) for key, indexes in nested(owned).items()]
    value = ConsumerProtocolSubscription(topics=sorted(names), owned_partitions=entries)
    return b"\0\1" + write_data("ConsumerProtocolSubscription", 1, value)


class World:
    def __init__(self, seed):
        self.random, self.image, self.numbers = random.Random(seed), new_image(), itertools.count()
        self.cooperative, self.faults, self.now = seed % 3 > 0, True, 1
        self.clock = RestlessClock(lambda: self.now, seed)
        self.log, self.unsettled, self.answers, self.clients = [], deque(), {}, []
        self.seen, self.classic_share = Counter(), 0.7 if seed % 2 else 0.4
        for _ in range(5):
            self.grow()
        self.crash()

    def replayed(self):
        machine = GroupMachine(GroupSettings(initial_delay_ms=0), lambda: self.image)
        for record in self.log:
            machine.apply(machine.decode(record))
        return machine

    def crash(self):
        self.unsettled.clear()
        self.answers.update(dict.fromkeys(self.answers, c.MemberRefused("lost", E.NOT_COORDINATOR)))
        self.machine, self.wake_at = self.replayed(), 0
        self.clock.wander()

    def compact(self):
        """Remove some superseded records, and some tombstones that hide nothing any more."""
        newest, kept, keys = {record.key: record for record in self.log}, [], set()
        for record in self.log:
            needed = newest[record.key] is record and (record.value is not None or record.key in keys)
            if needed or self.random.random() < 0.2:
                kept.append(record)
                keys.add(record.key)
        self.log = kept

    def grow(self):
        topic_id = self.random.choice(list(NAMES))
        if topic := self.image.topics_by_id.get(topic_id):
            self.image.apply(PartitionsAdded(topic_id, topic.partitions + 1))
        else:
            self.image.apply(TopicCreated(NAMES[topic_id], topic_id, 3, {}, False))

    def moment(self):
        return self.clock.moment()

    def decide(self, command, ticket):
        was = self.consumers
        outcome = self.machine.decide(command, ticket, self.moment())
        for event in outcome.events + outcome.volatile:
            self.machine.apply(event)
        self.unsettled.append((list(map(self.machine.encode, outcome.events)), outcome.replies))
        self.wake_at = min(self.wake_at, outcome.wake_at or self.wake_at)
        if was is not self.consumers and len(self.members) > 1:
            self.seen["downgrades" if was else "upgrades"] += 1

    def settle(self, count):
        for _ in range(count):
            records, replies = self.unsettled.popleft()
            self.log += records
            for ticket, value in replies:
                assert self.answers[ticket] is ..., "answered twice"
                self.answers[ticket] = value

    def submit(self, command):
        self.answers[ticket := next(self.numbers)] = ...
        self.decide(command, ticket)
        while self.answers[ticket] is ...:
            yield
        answer = self.answers.pop(ticket)
        if self.faults and self.random.random() < 0.03:
            answer = c.MemberRefused("lost", E.NOT_COORDINATOR)
        if isinstance(answer, c.MemberRefused):
            raise RivvenError(answer.message, answer.error)
        return answer

    def ask(self, command):
        """As `api.group_members`, except that plans may overlap. A pattern matches every topic."""
        rights, resolved, assigned, prepared = self.image.version, None, False, None
        while True:
            reply = yield from self.submit(
                c.MemberRequest(command, rights, resolved, assigned, True, prepared, f"user{self.now % 3}")
            )
            if isinstance(reply, c.Subscription):
                resolved = c.Resolved(rights, reply, PUBLIC if reply.pattern else reply.names & PUBLIC)
            elif isinstance(reply, c.Unprepared):
                prepared = run_to_completion(reply.steps)
                yield
            elif isinstance(reply, c.Unassigned):
                if plan := (yield from self.submit(PlanTargets("g"))):
                    for part in run_to_completion(plan.steps()):
                        yield from self.submit(part)
                command, assigned = reply.command, True
            else:
                return reply

    @property
    def consumers(self):
        return self.machine.consumer_groups.get("g")

    @property
    def members(self):
        group = self.consumers or self.machine.group("g", self.now)
        return group.members if group else {}

    def step(self):
        if self.faults and self.random.random() < 0.04:
            self.disturb()
        self.now += 20
        if self.now >= self.wake_at:
            self.wake_at = float("inf")
            self.decide(Wake(), None)
        if self.clients:
            client = self.random.choices(self.clients, [each.speed for each in self.clients])[0]
            if next(client.life, "ended"):
                self.clients.remove(client)
        self.settle(self.random.randint(0, len(self.unsettled)))
        members = self.members
        for client in self.clients:
            client.expelled |= client.id not in members
        self.check_owners([client for client in self.clients if not client.expelled])

    def new_client(self, instance):
        return Client(self, instance)

    def check_owners(self, clients):
        owned = [pair for client in clients for pair in client.owned]
        assert len(owned) == len(set(owned)), "two owners"

    def disturb(self):
        luck, client = self.random.random(), self.random.choice(self.clients or [None])
        if client is None or luck < 0.8 / (len(self.clients) + 1):
            free = sorted({"i", "j"} - {each.instance for each in self.clients})
            self.clients.append(self.new_client(self.random.choice([None] * 6 + free)))
        elif luck < 0.45:
            client.leaving = client.leaving or not client.classic or luck > 0.4
        elif luck < 0.48:
            self.clients.remove(client)
        elif luck < 0.58:
            client.subscribe()
        elif luck < 0.65:
            self.grow()
        elif luck < 0.75:
            self.crash()
        elif luck < 0.82:
            self.check_replay()
        elif luck < 0.92:
            client.speed = self.random.choice((1, 1, 0.1))
        else:
            self.now += self.random.randrange(50_000)

    def check_replay(self):
        self.settle(len(self.unsettled))
        self.compact()
        other = self.replayed()
        classic, charges = self.machine.group("g", self.now), self.machine.charges
        charged = {member_id for _, member_id in charges._holdings if member_id}
        assert charged <= {*self.members, *(classic.pending if classic else ())}, "a charge for nobody"
        assert all(amount > 0 for ledger in charges.ledgers.values() for amount in ledger.holdings.values())
        assert (other.stored, list(other.consumer_groups)) == (
            self.machine.stored,
            list(self.machine.consumer_groups),
        )
        if self.consumers:
            assert not other.stored, "a group of both types"
            for part in ("stored", "instances", "holders", "stages", "supporters", "classic_count"):
                assert getattr(other.consumer_groups["g"], part) == getattr(self.consumers, part), part

    def converge(self):
        self.faults = False
        for client in self.clients:
            client.speed = 1
        for _ in range(200):
            for _ in range(15 * len(self.clients) + 1):
                self.step()
            self.now += 4_000
            if self.converged():
                return
        raise AssertionError("no convergence")

    def converged(self):
        if {client.id for client in self.clients} != set(self.members):
            return False
        if not self.clients:
            return True
        wanted = self.partitions(set().union(*(client.names or PUBLIC for client in self.clients)))
        return (
            sorted(pair for client in self.clients for pair in client.owned) == wanted
            and (self.consumers or self.machine.group("g", self.now)).state == "Stable"
            and (self.consumers is None) == all(client.classic for client in self.clients)
        )

    def partitions(self, names):
        topics = [topic for name, topic in self.image.topics.items() if name in names and name in PUBLIC]
        return sorted((topic.topic_id, index) for topic in topics for index in range(topic.partitions))


class Client:
    beat = c.ConsumerHeartbeat

    def __init__(self, world, instance):
        self.world, self.instance, self.speed = world, instance, 1
        self.classic = world.random.random() < world.classic_share
        self.id = "" if self.classic else f"m{next(world.numbers)}"
        self.epoch, self.owned, self.leaving, self.expelled = 0, set(), False, False
        self.assignor, self.led = world.random.choice((None, "range", "uniform")), None
        self.given_up = None
        self.subscribe()
        self.life = self.live()

    def subscribe(self):
        """No names stand for a pattern."""
        luck = self.world.random
        self.names = frozenset(luck.sample(list(NAMES.values()), luck.randint(int(self.classic), 4)))
        self.full = True

    def live(self):
        while not self.leaving:
            try:
                yield from self.classic_round() if self.classic else self.heartbeat()
            except RivvenError as error:
                self.world.seen[error.code.name] += 1
                self.full = True
                if error.code not in (E.NOT_COORDINATOR, E.REBALANCE_IN_PROGRESS):
                    self.id, self.epoch, self.owned = "" if self.classic else self.id, 0, set()
        self.owned = set()
        last = self.beat("g", self.id, -2 if self.instance else -1, "", "", self.instance)
        try:
            yield from self.world.submit(
                c.LeaveGroup("g", ((self.id, None),)) if self.classic else c.MemberRequest(last, 0)
            )
        except RivvenError:
            return

    def topic(self, key):
        return NAMES[key]

    def fields(self):
        fields = {"rebalance_timeout_ms": TIMEOUT_MS, "names": self.names, "assignor": self.assignor}
        return fields | {"pattern": "" if self.names else ".*"} if self.full else {}

    def take(self, assignment):
        assert all(self.topic(key) in PUBLIC for key in assignment), "a hidden topic"
        if gone := self.owned - flat(assignment):
            self.given_up = self.epoch, min(gone)
        self.owned, self.expelled = flat(assignment), False
        self.world.seen["partitions"] += len(self.owned)

    def heartbeat(self):
        """The client takes its time to revoke, and sends heartbeats meanwhile."""
        if self.full:
            self.told = self.reported = None
        fields = self.fields()
        owned = None if self.reported == self.owned else nested(self.owned)
        self.full, self.reported = False, self.owned
        reply = yield from self.world.ask(
            self.beat("g", self.id, self.epoch, "", "", self.instance, owned=owned, **fields)
        )
        self.told = self.told if reply.assignment is None else reply.assignment
        if self.told is not None and (flat(self.told) >= self.owned or self.world.random.random() < 0.5):
            self.take(self.told)
            self.told = None
        self.epoch = reply.epoch
        self.commit_late()

    def commit_late(self):
        if self.given_up and self.world.consumers and not self.expelled:
            epoch, pair = self.given_up
            if any(
                pair in other.owned and not other.expelled
                for other in self.world.clients
                if other is not self
            ):
                offsets = (c.OffsetToCommit(self.topic(pair[0]), pair[1], 0, 0, ""),)
                commit = c.CommitOffsets("g", offsets, epoch, self.id, knows_missing_groups=True)
                assert not self.world.machine.decide(commit, 0, self.world.moment()).events, "a late commit"

    def classic_round(self):
        world = self.world
        if not self.full and self.led in (None, world.image.version):
            _check((yield from world.ask(c.Heartbeat("g", self.epoch, self.id, self.instance))))
            return
        self.full, self.owned = False, self.owned if world.cooperative else set()
        protocols, fresh = (("range", subscription(self.names, self.owned)),), str(next(world.numbers))
        joined = yield from world.ask(
            c.JoinGroup(
                "g", self.id, fresh, "", "", TIMEOUT_MS, TIMEOUT_MS, "consumer", protocols, self.instance
            )
        )
        if joined.error is E.MEMBER_ID_REQUIRED:
            self.id, self.full = joined.member_id, True
            return
        _check(joined.error)
        # A static member's return starts no rebalance in a classic group, even if its topics have changed.
        returned, self.id, self.epoch = not self.id, joined.member_id, joined.generation
        self.led = world.image.version if joined.members else None
        if returned:
            self.names ^= {"secret"} if len(self.names - {"secret"}) else {"a"}
            self.full = True
        sync = c.SyncGroup("g", self.epoch, self.id, self.instance, assignments=self.lead(joined.members))
        synced = yield from world.ask(sync)
        _check(synced.error)
        before, assigned = (
            self.owned,
            embedded_protocol.read_assignment("", synced.assignment, world.image)[0],
        )
        while world.faults and before - flat(assigned) and world.random.random() < 0.98:
            yield  # It takes its time to revoke.
        self.take(assigned)
        self.full |= bool(before - self.owned)

    def lead(self, members):
        """Round robin. A partition that another member still owns is given to nobody."""
        said = {
            each.member_id: parse_data("ConsumerProtocolSubscription", 1, each.metadata, 2)
            for each in members
        }
        claims = {
            (e.topic, index, who)
            for who in said
            for e in said[who].owned_partitions
            for index in e.partitions
        }
        given = {who: set() for who in said}
        for topic_id, index in self.world.partitions(
            {name for each in said.values() for name in each.topics}
        ):
            takers = sorted(who for who in said if NAMES[topic_id] in said[who].topics)
            taker = takers[index % len(takers)]
            if not any((NAMES[topic_id], index, who) in claims for who in said if who != taker):
                given[taker].add((topic_id, index))
        return tuple(
            (who, embedded_protocol.write_assignment("", nested(given[who]), self.world.image))
            for who in said
        )


def run(seeds, kind=World):
    seen = Counter()
    for seed in seeds:
        print(f"seed {seed}")
        world = kind(seed)
        for _ in range(1_200):
            world.step()
        world.converge()
        world.check_replay()
        seen += world.seen
    return seen


def check_that_the_date_decides_nothing(seed, kind=World):
    """A history has the same members and owners at every step as its twin, whose clock is true."""
    world, twin = kind(seed), kind(seed)
    twin.moment = lambda: at(twin.now)
    for step in range(1_200):
        states = []
        for each in world, twin:
            each.step()
            states.append((set(each.members), [(client.epoch, client.owned) for client in each.clients]))
        assert states[0] == states[1], f"seed {seed}: the wall clock has decided step {step}"


def _check(code):
    if code:
        raise RivvenError("refused", code)
