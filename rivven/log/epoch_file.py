"""Reads and writes a partition's file `leader-epochs`, and rebuilds a lost one from the batches.

The file lists each leader epoch with the offset at which it begins. Recovery loads it when it opens a
partition. A partition whose epoch never rose has no such file: all its batches carry epoch 0. So a missing
file counts as lost only if something shows a higher epoch. The calls block.

Terms
-----
- `saved` is the partition's entry in the checkpoint. It has the leader epoch of that moment, and the recovery
  point.
- `names` are the files in the partition's directory before recovery changed any.
- A recovery that has left a cut file has raised the epoch.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from rivven.errors import StorageFailed
from rivven.log import framed_file
from rivven.log.checkpoint import CheckpointEntry
from rivven.log.encryption_header import headers_from
from rivven.log.epochs import EPOCHS_MAGIC, EPOCHS_VERSION, LeaderEpochs, decode_epochs
from rivven.log.files import FileCache, Files
from rivven.log.framed_file import FramedFileDamaged
from rivven.log.segment import Segment
from rivven.log.segment_scan import BatchDamaged
from rivven.log.truncated_data import cut_file_names
from rivven.records.batch import BatchHeader

EPOCHS_NAME = "leader-epochs"

_log = logging.getLogger("rivven.log")


class _Entry(NamedTuple):
    epoch: int
    start_offset: int


def read_epochs(files: Files, directory: str) -> LeaderEpochs | None:
    """Reads a partition's leader epochs from its file. Returns None if that is missing or damaged. Raises
    FormatTooNew and OSError.
    """
    with suppress(FramedFileDamaged, ValueError):
        found = framed_file.read(files, f"{directory}/{EPOCHS_NAME}", EPOCHS_MAGIC, EPOCHS_VERSION)
        if found is not None:
            return decode_epochs(found[1])
    return None


def load_epochs(
    files: Files,
    cache: FileCache,
    directory: str,
    segments: list[Segment],
    saved: CheckpointEntry,
    names: list[str],
    *,
    seen: bool = False,
) -> LeaderEpochs:
    """Load a partition's leader epochs, or rebuild them. `seen` means that recovery met an epoch above 0.
    Raises OSError, and StorageFailed if the rebuild needs a damaged segment."""
    epochs = read_epochs(files, directory)
    if epochs is not None:
        return epochs
    if not (seen or saved.leader_epoch > 0 or EPOCHS_NAME in names):
        return LeaderEpochs()
    epochs = rebuild_epochs(_batch_headers(cache, segments), saved, names)
    # The checkpoint's epoch has no batch yet, so it begins at the log's end.
    if epochs.current < saved.leader_epoch:
        epochs.assign(saved.leader_epoch, _log_end_offset(cache, segments))
    if epochs.current or EPOCHS_NAME in names:
        _log.error("%s/%s is missing or damaged: rebuilt from the batches", directory, EPOCHS_NAME)
        save_epochs(files, directory, epochs)
    return epochs


def save_epochs(files: Files, directory: str, epochs: LeaderEpochs) -> None:
    """Durably replaces a partition's file `leader-epochs`. Raises OSError."""
    framed_file.replace(files, f"{directory}/{EPOCHS_NAME}", encode_epochs_file(epochs))


def encode_epochs_file(epochs: LeaderEpochs) -> bytes:
    return framed_file.encode(EPOCHS_MAGIC, EPOCHS_VERSION, epochs.encode())


def rebuild_epochs(headers: Iterable[BatchHeader], saved: CheckpointEntry, names: list[str]) -> LeaderEpochs:
    """Derive the leader epochs from batch headers. `names` lists the directory as it was before recovery.

    No checksum covers a batch's epoch, so a batch starts an epoch only if the next batch does not contradict
    it. The last batch has no successor, and needs other evidence that the epoch may have risen.
    """
    had_file = saved.leader_epoch > 0 or EPOCHS_NAME in names
    # Without a trace of an epoch file, everything below the recovery point has epoch 0.
    since = 0 if had_file else saved.recovery_point
    entries = [_Entry(epoch=0, start_offset=0)]
    first_offset = None
    unconfirmed = False  # Whether only one batch so far has the epoch of the newest entry.
    for header in headers:
        epoch = header.leader_epoch
        if first_offset is None:
            first_offset = header.base_offset
        if header.base_offset < since:
            continue
        # The same epoch confirms that entry. A plausible lower one shows that its batch was damaged.
        if unconfirmed and entries[-2].epoch <= epoch <= entries[-1].epoch:
            unconfirmed = False
            if epoch < entries[-1].epoch:
                entries.pop()
        if epoch > entries[-1].epoch:
            entries.append(_Entry(epoch, header.base_offset))
            unconfirmed = True
    newest = entries[-1]
    # Neither a later batch nor the checkpoint confirms the newest epoch.
    if unconfirmed and newest.epoch > saved.leader_epoch:
        checkpoint_lost = saved.log_start_offset < 0
        rose_before = len(entries) > 2
        may_have_risen = had_file or checkpoint_lost or rose_before or cut_file_names(names)
        # The checkpoint would know an epoch that began below its recovery point.
        if newest.start_offset < saved.recovery_point or not may_have_risen:
            entries.pop()
    return LeaderEpochs([(0, first_offset or 0), *entries[1:]])


def _batch_headers(cache: FileCache, segments: list[Segment]) -> Iterator[BatchHeader]:
    for segment in segments:
        try:
            for _, header in headers_from(cache, segment):
                yield header
        except BatchDamaged as damage:
            _log.error("%s: cannot read epochs after %s", segment.data.path, damage)


def _log_end_offset(cache: FileCache, segments: list[Segment]) -> int:
    end = segments[-1].base_offset if segments else 0
    if segments:
        try:
            for _, header in headers_from(cache, segments[-1]):
                end = header.last_offset + 1
        except BatchDamaged as damage:
            raise StorageFailed(f"{segments[-1].data.path}: {damage}") from None
    return end
