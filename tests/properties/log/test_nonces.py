"""No key is ever used twice with the same nonce: over crashes, cuts, failed writes and restored copies.

Restored copies are why a nonce may not come from anything on the disk: the same offsets, positions and
counters come back, with other records and under the same keys.
"""

from __future__ import annotations

import copy
import errno
import random
from dataclasses import replace
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rivven.config.topic_settings import TopicConfig
from rivven.errors import RivvenError
from rivven.log.encryption.sealing import SEALS_MAX, Sealer, SegmentHeader
from rivven.log.files import Buffer
from rivven.testing.files import CrashFiles, Fault
from rivven.testing.segment_keys import StaticSegmentKeys
from tests.effort import examples
from tests.unit.log.harness import DIRECTORY, LIMITS, ROOT, TOPIC, batch_of, broker, noted_up_to
from tests.unit.log.passing import append_in_a_pass

SEALED = TopicConfig(encryption_enabled=True, segment_bytes=1000)


class Recording:
    """A sealer that remembers what it was used with."""

    def __init__(self, sealer: Sealer, key: bytes, used: dict[tuple[bytes, bytes], int]) -> None:
        self._sealer = sealer
        self.compiled = sealer.compiled
        self._key = key
        self._used = used

    def seal(self, nonce: bytes, plain: Buffer, associated: bytes, into: memoryview) -> None:
        place = self._key, bytes(nonce)
        assert place not in self._used, "a nonce was used again"
        self._used[place] = len(self._used)
        self._sealer.seal(nonce, plain, associated, into)

    def open(self, nonce: Buffer, sealed: Buffer, associated: bytes) -> bytes:
        assert (self._key, bytes(nonce)) in self._used
        return self._sealer.open(nonce, sealed, associated)


class RecordingKeys(StaticSegmentKeys):
    """Keys by the wrapped data key, which is what names one in every copy of the disk."""

    def __init__(self) -> None:
        super().__init__(11)
        self.used: dict[tuple[bytes, bytes], int] = {}

    def create(self, topic_id: UUID, partition: int) -> tuple[SegmentHeader, Sealer]:
        header, sealer = super().create(topic_id, partition)
        return header, Recording(sealer, self.export(header), self.used)

    def sealer(self, header: SegmentHeader) -> Sealer:
        return Recording(super().sealer(header), self.export(header), self.used)


def _live(files: CrashFiles, keys: RecordingKeys, seed: int) -> None:
    """A life of a broker: appends, some of which fail, a new key now and then, an end of some kind."""
    chance = random.Random(seed)
    with broker(files, config=SEALED, keys=keys, limits=LIMITS) as b:
        for number in range(chance.randint(1, 8)):
            if chance.random() < 0.2:
                files.faults.append(Fault("write", errno.ENOSPC, path=".log", written=chance.randint(0, 300)))
            if chance.random() < 0.1:
                keys.renew(TOPIC)
            try:
                b.append(batch_of(b"%d" % seed, b"%d" % number * chance.randint(1, 40)))
            except RivvenError:
                continue
            if chance.random() < 0.7:
                b.settle()
        files.faults.clear()
        b.read_all()
        b.stop(clean=chance.random() < 0.3)
    if chance.random() < 0.5:
        files.crash(chance)


def _truncate(files: CrashFiles, seed: int) -> None:
    """Cut the end off, and forget that it was durable."""
    names = [name for name in files.list(DIRECTORY) if name.endswith(".log")]
    if names:
        path = f"{DIRECTORY}/{names[-1]}"
        content = files.content(path)
        files.put(path, content[: random.Random(seed).randint(0, len(content))])
    if files.exists(f"{ROOT}/log-checkpoint"):
        files.remove(f"{ROOT}/log-checkpoint")
    noted_up_to(files, 0)


@pytest.mark.medium
@settings(max_examples=examples(100))
@given(
    st.lists(
        st.tuples(st.sampled_from(("live", "truncate", "copy", "restore")), st.integers(0, 1 << 30)),
        max_size=8,
    )
)
def test_log_encryption_never_uses_a_nonce_twice_with_one_key(actions: list[tuple[str, int]]) -> None:
    files, keys = CrashFiles(), RecordingKeys()
    _live(files, keys, 0)
    copies: list[CrashFiles] = [copy.deepcopy(files)]
    for action, seed in actions:
        if action == "live":
            _live(files, keys, seed)
        elif action == "truncate":
            _truncate(files, seed)
            _live(files, keys, seed)
        elif action == "copy":
            copies.append(copy.deepcopy(files))
        else:
            files = copy.deepcopy(copies[seed % len(copies)])
            _live(files, keys, seed)
    assert keys.used


def test_restored_copy_of_a_log_repeats_no_nonce():
    files, keys = CrashFiles(), RecordingKeys()
    with broker(files, config=SEALED, keys=keys) as b:
        b.commit(batch_of(b"first"))
    for value in (b"one", b"two"):
        with broker(copy.deepcopy(files), config=SEALED, keys=keys) as b:
            b.commit(batch_of(value))
            append_in_a_pass([b.log], [batch_of(value)], b.clock.ms)
    assert len(keys.used) == 5
    assert len({key for key, _ in keys.used}) == 1


def test_batches_that_the_write_queue_encrypts_together_have_different_nonces():
    keys = RecordingKeys()
    with broker(config=SEALED, keys=keys, limits=replace(LIMITS, thread_write_bytes=1)) as b:
        b.commit(*(batch_of(b"%d" % number) for number in range(6)))
        assert len(b.read_all()) == len(keys.used) == 6


def test_bulk_appends_use_new_nonces_and_stop_at_the_limit_of_their_key():
    keys = RecordingKeys()
    with broker(config=SEALED, keys=keys) as b:
        b.commit(batch_of(b"first"), batch_of(b"second"))
        b.log.loaded.active.seals = SEALS_MAX - 3
        in_bulk = [append_in_a_pass([b.log], [batch_of(b"%d" % n)], b.clock.ms)[1] for n in range(4)]
        b.settle()
    assert in_bulk == [1, 1, 1, 0]
    assert len(keys.used) == 6
    assert len({key for key, _ in keys.used}) == 2


def test_bulk_append_never_encrypts_under_a_replaced_topic_key():
    keys = RecordingKeys()
    with broker(config=SEALED, keys=keys) as b:
        b.commit(batch_of(b"first"), batch_of(b"second"))
        keys.renew(TOPIC)
        append_in_a_pass([b.log], [batch_of(b"third")], b.clock.ms)
        assert b.log.loaded.active.sealed.topic_key_id == keys.newest(TOPIC)
