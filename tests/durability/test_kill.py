"""kill -9 at random moments under load: every acknowledged record is there once, in order, none invented.

All runs use one data directory, so each recovery stands on the ones before it; once with encryption at rest
and once without. A run's number is its seed. Odd runs have a write-ahead log, and lose what only that has.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition

from tests.durability.ledger import Ledger
from tests.durability.load import PARTITIONS, SETTLE_SECONDS_MAX, Load, Site, stored
from tests.interop.reference import Reference
from tests.seeds import seeds
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import execute
from tests.shipped.on_disk import segments
from tests.shipped.wal import WIDE, lose_unsynced, make_live

pytestmark = pytest.mark.durability

SEEDS = seeds(1)
PRODUCERS = 2
LOAD_SECONDS = (0.05, 1.2)  # from "hardly anything written" to a few segment rolls
SETTINGS = {"segment.bytes": str(262_144)}  # rolls often: a kill shall meet them
RUNS_PER_TOPIC = 25  # each run reads the whole topic; the earlier ones stay in the directory that recovers
GROUP = "observer"


@pytest.fixture(scope="module", params=[pytest.param("plain", marks=pytest.mark.slow), "sealed"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    encryption = {"storage": {"encryption": {"enabled": request.param == "sealed"}}}
    with ShippedBroker(tmp_path_factory.mktemp("kill"), extra=encryption) as broker:
        reference = Reference(broker.connection())
        topic = reference.create_topic("ledger", PARTITIONS, SETTINGS)
        yield Site(broker, reference, topic, Ledger(), {})
        kinds = {content[:4] == b"RVNS" for _, content in segments(broker.data)}
        assert kinds == {request.param == "sealed"}, "it did not test what it says"


class Observer(threading.Thread):
    """A consumer in a group: what it was given and what it committed must survive too."""

    def __init__(self, site: Site, stop: threading.Event) -> None:
        super().__init__(name="observer")
        self._site, self._stop_now = site, stop
        settings = {"group_id": GROUP, "enable_auto_commit": False, "auto_offset_reset": "earliest"}
        self._consumer = Consumer(site.broker.connection().librdkafka(**settings))
        self._consumer.assign([TopicPartition(site.topic, partition) for partition in range(PARTITIONS)])

    def run(self) -> None:
        while not self._stop_now.is_set():
            for message in self._consumer.consume(200, 0.05):
                if message.error() is None:
                    self._site.ledger.observe(message.partition(), message.offset(), message.value())
            self._commit()
        self._consumer.close()

    def _commit(self) -> None:
        try:
            rows = self._consumer.commit(asynchronous=False)
        except KafkaException:  # nothing new to commit, or the broker is dead already
            return
        for row in rows or ():
            if row.error is None and row.offset >= 0:
                self._site.committed[row.partition] = row.offset


@pytest.mark.medium
@pytest.mark.parametrize("run", SEEDS)
def test_kill_under_load_loses_and_duplicates_no_acknowledged_record(
    site: Site, run: int, stop: threading.Event
) -> None:
    if run in SEEDS[RUNS_PER_TOPIC::RUNS_PER_TOPIC]:
        site.begin_again(site.reference.create_topic(f"ledger-{run}", PARTITIONS, SETTINGS))
    if run % 2:
        if "wide" not in site.reference.admin.list_topics(timeout=SETTLE_SECONDS_MAX).topics:
            site.reference.create_topic("wide", WIDE)
        make_live(site.broker.connection(), "wide", site.broker)
    chance = random.Random(run)
    loads = [Load(site, f"{run}.{number}", run, stop) for number in range(PRODUCERS)]
    observer = Observer(site, stop)
    before = site.ledger.acknowledged
    for thread in (*loads, observer):
        thread.start()
    first_answer = time.monotonic() + SETTLE_SECONDS_MAX
    while site.ledger.acknowledged == before and time.monotonic() < first_answer:
        time.sleep(0.005)
    time.sleep(chance.uniform(*LOAD_SECONDS))
    site.broker.kill()
    if run % 2:
        lose_unsynced(site.broker)
    resumes = chance.random() < 0.5  # else the producers die with the broker
    if not resumes:
        stop.set()
        for load in loads:
            load.join(SETTLE_SECONDS_MAX)
            load.producer.purge()
            load.producer.flush(5)
    site.broker.start()
    if resumes:
        time.sleep(0.2)
        stop.set()
        for load in loads:
            load.join(SETTLE_SECONDS_MAX)
            assert load.producer.flush(SETTLE_SECONDS_MAX) == 0, (
                "a producer could not go on after the restart"
            )
    observer.join(SETTLE_SECONDS_MAX)
    assert site.ledger.acknowledged > before, "the run proved nothing: no record was acknowledged"
    site.ledger.check(stored(site))
    check_committed(site)


def check_committed(site: Site) -> None:
    """Offsets whose commit was answered are there, or later ones."""
    consumer = Consumer(site.broker.connection().librdkafka(group_id=GROUP))
    asked = [TopicPartition(site.topic, partition) for partition in range(PARTITIONS)]
    now = {row.partition: row.offset for row in consumer.committed(asked, 15)}
    consumer.close()
    lost = {p: (offset, now[p]) for p, offset in site.committed.items() if now[p] < offset}
    assert not lost, f"committed offsets went back: {lost}"


@pytest.mark.medium
def test_clean_restart_after_kills_keeps_every_acknowledged_record(site: Site) -> None:
    site.broker.restart()
    site.ledger.check(stored(site))
    check_committed(site)


@pytest.mark.medium
def test_log_verify_finds_no_damage_after_kills_under_load(site: Site) -> None:
    """The offline checker agrees after all those recoveries."""

    from tests.shipped.broker import RIVVEN

    assert site.broker.stop() == 0
    done = execute([RIVVEN, "log", "verify", Path(site.broker.data)])
    site.broker.start()
    assert done.returncode == 0, done.stdout + done.stderr
