"""The records of caches."""

from kafka.partitioner.default import murmur2

from rivven.records.batch import build_batch
from rivven.records.cache_entries import EXPIRY_HEADER, cache_keys, digest_of
from rivven.records.record import Record
from rivven_shared.key_placement import partition_of


def test_cache_keys_are_partitioned_by_murmur2_like_other_clients_do():
    for key in (bytes(range(256 - length, 256)) for length in range(40)):
        assert partition_of(key, 1_000_003) == (murmur2(key) & 0x7FFF_FFFF) % 1_000_003


def test_record_header_can_shorten_the_ttl_of_a_cache_entry_but_never_extend_it():
    stated = [b"1500", b"9000", b"soon", b"-1", b"9" * 5_000, None]
    records = [Record(n, 1_000, b"%d" % n, b"v", [(EXPIRY_HEADER, text)]) for n, text in enumerate(stated)]
    found, following = cache_keys(bytes(build_batch(records)), 0, [], 1_000)
    assert [expiry for _, _, expiry in found] == [1_500, *[2_000] * 5] and following == 6


def test_last_record_of_a_key_determines_the_cache_entry():
    pairs = [(b"early", b"v"), (b"a", b"v"), (b"b", b"v"), (None, b"v"), (b"a", None)]
    batch = bytes(build_batch([Record(n, 0, *pair) for n, pair in enumerate(pairs)]))
    assert cache_keys(batch, 1, [], 10) == ([(digest_of(b"b"), 2, 10), (digest_of(b"a"), 4, 0)], 5)


def test_cache_entry_from_a_clock_that_was_ahead_lives_no_longer_than_its_ttl():
    batch = bytes(build_batch([Record(0, 10**9, b"a", b"v", [(EXPIRY_HEADER, b"%d" % (10**9 + 300))])]))
    for ttl_ms, expiry_ms in ((None, 5300), (100, 5100)):
        assert cache_keys(batch, 0, [], ttl_ms, 5000)[0] == [(digest_of(b"a"), 0, expiry_ms)]
