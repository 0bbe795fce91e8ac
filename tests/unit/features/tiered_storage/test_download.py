"""Downloading a partition from the bucket into a log on a simulated disk."""

import errno
from contextlib import contextmanager
from functools import partial

import pytest

from rivven.errors import StorageFailed
from rivven.features.tiered_storage.backup.log_restore import Download
from rivven.log.write_queue import WriteQueue
from rivven.remote.store import Sizes
from rivven.testing.files import Fault
from tests.unit.log.harness import TOPIC, broker
from tests.unit.remote.tiers import tiers

BATCHES = 12
BATCH_BYTES = 300_000


@contextmanager
def backup_and_empty_node(batches_in_a_piece):
    with tiers(Sizes(batches_in_a_piece * (BATCH_BYTES + 100)), segment_bytes=1 << 30) as t, broker() as node:
        t.write(BATCHES, BATCH_BYTES)
        t.upload()
        yield t, node


def download(t, node):
    """Continues what the node has, and returns its log."""

    def current_log():
        return node.run(node.directory.open_partition(TOPIC, 0, node.config))

    log = current_log()
    renew = partial(node.directory.renew, log)
    node.run(Download(renew, log, t.remote, 0, lambda _: None).copy(resume=True))
    return current_log()


def test_decrypted_batches_of_a_whole_piece_never_wait_in_memory(monkeypatch):
    advance, waiting = WriteQueue.advance, []

    def counting(queue, *batch):
        advance(queue, *batch)
        waiting.append(len(queue._waiting))

    with backup_and_empty_node(BATCHES) as (t, node):
        monkeypatch.setattr(WriteQueue, "advance", counting)
        assert download(t, node).size_bytes == t.log.size_bytes
    assert 0 < max(waiting) <= 2


@pytest.mark.parametrize("batches_in_a_piece", [1, 3, BATCHES])
@pytest.mark.parametrize("skip", [0, 1, 4, BATCHES - 1])
def test_batch_whose_write_has_failed_is_not_taken_for_a_gap(batches_in_a_piece, skip):
    with backup_and_empty_node(batches_in_a_piece) as (t, node):
        node.files.faults.append(Fault("write", errno.EFBIG, ".log", skip=skip))
        with pytest.raises(StorageFailed):
            download(t, node)
        assert download(t, node).size_bytes == t.log.size_bytes
