"""Power cut at every operation of a re-encryption: what was acknowledged is there, under keys that exist.

The keys outlive the disk, as a key store on another one does, and a retired key is gone at once: retiring one
that any file needs after any crash would be loss. Random lives follow.
"""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from rivven.config.topic_settings import TopicConfig
from rivven.testing.files import CrashFiles, PowerCut
from tests.seeds import seeds
from tests.simulation.log.life import Life
from tests.simulation.log.logged import in_wal, with_wal_everywhere
from tests.simulation.log.wal_rules import switch_off
from tests.unit.log.encryption.reencryption_keys import ReencryptionTestKeys
from tests.unit.log.harness import TOPIC

SEEDS = seeds(8)
PLAIN = TopicConfig(segment_bytes=700, index_interval_bytes=0)
SEALED = replace(PLAIN, encryption_enabled=True)


def recovered(
    files: CrashFiles, keys: ReencryptionTestKeys, config: TopicConfig, promised: list[bytes]
) -> Life:
    """The next life, with everything promised in it."""
    life = Life(files, keys, config)
    assert life.broker.log.online, life.broker.log.offline_reason
    assert life.broker.read_all() == promised
    return life


def finish(life: Life, promised: list[bytes]) -> None:
    """What was asked for comes to its end, whoever asked."""
    if TOPIC in life.keys.asked:
        life.run(life.task.run_round())
    assert not life.keys.asked, life.task.progress(TOPIC)
    assert life.broker.read_all() == promised


def key_ids(life: Life) -> set[bytes | None]:
    return {info.topic_key_id for info in life.broker.log.segments_view() if info.stored_bytes}


@pytest.mark.medium
@pytest.mark.parametrize("before", [PLAIN, SEALED], ids=["plain", "encrypted"])
def test_reencryption_survives_a_power_cut_at_every_operation(before: TopicConfig) -> None:
    cut_at_every_operation(before)


@pytest.mark.slow
@pytest.mark.nightly_variants
@pytest.mark.parametrize("before", [PLAIN, SEALED], ids=["plain", "encrypted"])
def test_reencryption_with_a_wal_survives_a_power_cut_at_every_operation(
    before: TopicConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    replayed = with_wal_everywhere(monkeypatch)
    cut_at_every_operation(before)
    assert replayed


def test_reencryption_simulation_finds_plaintext_in_the_wal_if_the_wait_for_it_is_disabled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with_wal_everywhere(monkeypatch)
    switch_off(monkeypatch, "a change waits until the frames are gone")
    files = CrashFiles()
    life = Life(files, ReencryptionTestKeys(), PLAIN)
    for number in range(3):
        life.append(number, [])
    life.broker.log.update_config(SEALED)
    life.reencrypt()
    life.broker.kill()
    assert not life.keys.asked and in_wal(files, b"value ")


def cut_at_every_operation(before: TopicConfig) -> None:
    cut, finished = 0, False
    while not finished:
        cut += 1
        files, keys, promised = CrashFiles(), ReencryptionTestKeys(), list[bytes]()
        life = Life(files, keys, before)
        for number in range(8):
            life.append(number, promised)
        life.broker.log.update_config(SEALED)
        life.append(8, promised)
        keys.renew(TOPIC)
        files.cut_power_at = files.operations + cut
        try:
            life.reencrypt()
            finished = True
            assert not keys.asked
            assert not in_wal(files, b"value ")
        except PowerCut:
            pass
        life.broker.kill()
        files.crash(random.Random(f"{before.encryption_enabled} {cut}"))
        life = recovered(files, keys, SEALED, promised)
        finish(life, promised)
        if cut > 1:
            assert key_ids(life) == {keys.newest(TOPIC)}
            assert len(keys.older_key_ids(TOPIC)) == 0
        life.broker.kill()
    assert cut > 30


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS)
def test_reencryption_loses_nothing_in_random_power_cuts(seed: int) -> None:
    live(seed)


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS)
def test_reencryption_with_a_wal_loses_nothing_in_random_power_cuts(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_wal_everywhere(monkeypatch, seed)
    live(seed)


def live(seed: int) -> None:
    """Appends, new keys, re-encryption, switching on and off, and crashes in the middle of any of them."""
    print(f"seed {seed}")
    chance = random.Random(f"reencryption {seed}")
    files, keys, promised = CrashFiles(), ReencryptionTestKeys(), list[bytes]()
    config = chance.choice((PLAIN, SEALED))
    life = Life(files, keys, config)
    number = 0
    for _ in range(5):
        for _ in range(chance.randrange(1, 8)):
            life.append(number, promised)
            number += 1
        if chance.random() < 0.4:
            config = chance.choice((PLAIN, SEALED, SEALED))
            if not config.encryption_enabled:
                keys.marked.discard(TOPIC)  # `prepare` comes before a log has its settings
            life.broker.log.update_config(config)
        if chance.random() < 0.6:
            keys.renew(TOPIC)
        if chance.random() < 0.8:
            files.cut_power_at = files.operations + chance.randrange(1, 150)
        try:
            life.reencrypt()
        except PowerCut:
            pass
        files.cut_power_at = None
        life.broker.kill()
        files.crash(chance)
        life = recovered(files, keys, config, promised)
        if chance.random() < 0.5:
            finish(life, promised)
    life.broker.kill()
