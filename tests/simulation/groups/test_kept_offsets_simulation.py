"""Topics are deleted, made anew, restored and purged, while their coordinator lags, moves offsets late and
crashes. A group always finds the offset that it committed to that very topic, and never another's."""

import random
from uuid import UUID

import pytest

from rivven.cluster.metadata.commands import CreateTopic, DeleteTopic, PurgeTopic, RestoreTopic
from rivven.cluster.metadata.controller import MetadataMachine
from rivven.cluster.metadata.effective_broker_configs import EffectiveBrokerConfigs
from rivven.cluster.metadata.soft_delete import oldest_first
from rivven.config.broker_settings import broker_defaults
from rivven.errors import ErrorCode
from rivven.groups import topic_renames
from rivven.groups.commands import CommitOffsets, MoveOffsets, OffsetToCommit
from rivven.groups.groups import GroupMachine
from rivven.groups.settings import GroupSettings
from rivven.records.control import Marker
from rivven.shards.transactional_records import ProducerEpoch, TransactionEnded
from tests.unit.cluster.metadata.controller import do
from tests.unit.moments import RestlessClock

NAMES = ("a", "b", "c")
PRODUCER = ProducerEpoch(1, 0)


class World:
    def __init__(self, seed):
        self.random, self.now = random.Random(seed), 0
        self.clock = RestlessClock(lambda: self.now, seed)
        self.metadata = MetadataMachine(EffectiveBrokerConfigs(1, broker_defaults()))
        self.image, self.log = self.metadata.image, []
        self.committed, self.staged = {}, {}
        self.crash()

    def crash(self):
        self.groups = GroupMachine(GroupSettings(), lambda: self.image)
        for record in self.log:
            self.groups.apply(self.groups.decode(record))

    def ask(self, command):
        outcome = self.groups.decide(command, 1, self.clock.moment())
        for event in outcome.events:
            self.log.append(self.groups.encode(event))
            self.groups.apply(event)
        return outcome.replies[0][1]

    def move(self):
        return self.ask(MoveOffsets(("g",)))

    def end(self):
        self.ask(TransactionEnded(PRODUCER, Marker(True, 0)))
        self.committed, self.staged = self.committed | self.staged, {}

    def commit(self, topic, producer):
        command = CommitOffsets("g", (OffsetToCommit(topic.name, 0, self.now, 0, ""),), producer=producer)
        if self.ask(command) == (ErrorCode.NONE,):
            self.staged.pop(topic.topic_id, None)
            (self.committed if producer is None else self.staged)[topic.topic_id] = self.now

    def step(self):
        self.now += 1
        name, luck, kept = self.random.choice(NAMES), self.random.random(), oldest_first(self.image)
        topic = self.image.topics.get(name)
        if luck < 0.3:
            self.random.choice((self.crash, self.move, self.end))()
        elif topic is not None and luck < 0.75:
            self.commit(topic, self.random.choice((None, None, PRODUCER)))
        elif topic is not None:
            do(self.metadata, DeleteTopic(topic.topic_id, grace_ms=1000), self.now)
        elif not kept or luck < 0.55:
            do(self.metadata, CreateTopic(name, UUID(int=self.now)))
        else:
            topic, facts = self.random.choice(kept)
            if luck < 0.9:
                do(self.metadata, RestoreTopic(topic.topic_id, facts.deleted_ms, name))
            else:
                do(self.metadata, PurgeTopic(topic.topic_id, facts.deleted_ms))
                self.move()

    def check(self):
        shown = topic_renames.under_current_names(self.image, self.groups.offsets_of("g"), ())
        ids = {name: topic.topic_id for name, topic in self.image.topics.items()}
        expected = {name: self.committed[key] for name, key in ids.items() if key in self.committed}
        assert {name: offsets[0].offset for name, offsets in shown.items()} == expected, (
            f"wrong offsets at {self.now}"
        )


def run(seeds):
    for seed in seeds:
        world = World(seed)
        for _ in range(60):
            world.step()
            world.check()
        world.end()
        assert world.move()
        assert not topic_renames.pending_renames(world.image, world.groups.offsets_of("g"), ())
        world.check()


def test_offsets_stay_with_their_topic_through_deletion_restore_and_purge():
    run(range(25))


@pytest.mark.parametrize(
    ("rule", "without"),
    [
        ("pending_renames", lambda *_: set()),
        ("_pending_under_old_names", lambda *_: iter(())),
        ("owner_of", lambda image, name, _topic_id: image.find_topic(name)),
    ],
)
def test_deleted_topic_offsets_simulation_detects_each_disabled_safety_rule(monkeypatch, rule, without):
    monkeypatch.setattr(topic_renames, rule, without)
    with pytest.raises(AssertionError, match="wrong offsets"):
        run(range(25))


def test_group_offsets_simulation_fails_if_offsets_of_a_purged_topic_are_kept(monkeypatch):
    monkeypatch.setattr(GroupMachine, "_topic_id_events", lambda *_: ())
    with pytest.raises(AssertionError, match="wrong offsets"):
        run(range(25))
