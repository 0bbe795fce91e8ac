"""A log on a simulated disk with its leader's `RemoteLog` on a simulated bucket."""

from __future__ import annotations

from contextlib import contextmanager

from rivven.config.topic_settings import TopicConfig
from rivven.log.retention import delete_records_before
from rivven.records.batch import iterate_batches
from rivven.remote.faults import BucketFaults
from rivven.remote.remote_log import RemoteLog
from rivven.remote.sealing import NoKeys
from rivven.remote.store import RemoteStore, Sizes
from rivven.testing.bucket import FakeBucket
from tests.unit.log.harness import TOPIC, batch_of, broker

FOLDER = f"{TOPIC}/0/"
HEAD = f"{FOLDER}head"
SMALL = Sizes(piece_bytes=1000, page_pieces=3)


class SegmentsOwnKeys(NoKeys):
    """Sealed pieces keep the header of their segment, which one of these `StaticSegmentKeys` opens."""

    def __init__(self, *keys):
        self._keys = keys

    async def admit(self, header):
        return b"" if header is None else header.encode()

    def sealer(self, header):
        return next(keys for keys in self._keys if header.topic_key_id in keys._keys).sealer(header)


class Tiers:
    def __init__(self, running, sizes, keys):
        self.broker, self.run, self.log, self.clock = running, running.run, running.log, running.clock
        self.bucket, self.sizes, self.keys = FakeBucket(running.clock), sizes, keys
        self.start = 0
        """The start of the whole log, as a replica saves it."""
        self.store = self.new_store()
        self.faults = self.store.faults.open
        self.remote = self.lead()

    def new_store(self, cluster_id="ours", generation=0):
        store = RemoteStore(self.bucket, BucketFaults(), self.clock, lambda: True, sizes=self.sizes)
        self.run(store.claim(cluster_id, generation))
        return store

    def lead(self, epoch=0, store=None):
        remote = RemoteLog(store or self.store, self.log, epoch, lambda: self.start, self.keys)
        self.run(remote.take_over())
        return remote

    def write(self, count, size=300):
        self.broker.commit(*(batch_of(bytes(size), timestamp=self.clock.ms) for _ in range(count)))

    def upload(self, remote=None, flush=True):
        while self.run((remote or self.remote).upload(flush)):
            pass

    def delete_locally(self, offset):
        self.run(delete_records_before(self.log, offset))

    def pieces(self, *where, remote=None):
        async def listing():
            return [piece async for piece in (remote or self.remote).pieces(*where)]

        return self.run(listing())

    def uploaded(self, remote=None):
        """The plain batches that the manifest lists."""
        remote, found = remote or self.remote, []
        for piece in self.pieces(remote=remote):
            data = bytes(self.run(remote.download(piece))[0])
            found += [data[at : at + header.size_bytes] for at, header in iterate_batches(data)]
        return found

    def unlisted(self, remote=None):
        remote = remote or self.remote
        listed = map(remote.key, (*remote.head.pages, *self.pieces(remote=remote)))
        return set(self.bucket.objects) - {"owner", HEAD, *listed}

    def wait(self, seconds, remote=None):
        self.clock.ms += seconds * 1000
        self.run((remote or self.remote).delete_unlisted())

    def reasons(self):
        return {reason for reason, _ in self.faults.values()}


@contextmanager
def tiers(sizes=SMALL, keys=None, **settings):
    config = TopicConfig(
        **{
            "remote_storage_enable": True,
            "segment_bytes": 2500,
            "retention_ms": -1,
            "index_interval_bytes": 0,
        }
        | settings
    )
    with broker(config=config, keys=keys) as running:
        yield Tiers(running, sizes, SegmentsOwnKeys(keys))
