"""Opens a partition as a start would, with every change kept in memory.

`rivven log verify` and `rivven log repair` both ask here, so neither can call a partition sound that a start
takes offline. The calls block.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from rivven.config.topic_settings import TopicConfig
from rivven.errors import StorageFailed
from rivven.log import partition_notes
from rivven.log.context import LogLimits
from rivven.log.files import FileCache, Files
from rivven.log.offline.losses import OPEN_FILES, Known
from rivven.log.offline.overlay_files import DryRun
from rivven.log.partition_files import (
    OpenPlan,
    PartitionDamaged,
    finish_interrupted_operations,
    load_notes,
    may_have_gaps,
)
from rivven.log.partition_notes import PartitionNotes
from rivven.log.recovery import open_clean, recover
from rivven.log.segment import segment_bases


def files_at_startup(files: Files, directory: str) -> Files:
    """Returns a view in which the file operations that a crash has interrupted are complete. Raises
    FormatTooNew and OSError.
    """
    view = DryRun().view(files)
    with _without_log_lines():
        finish_interrupted_operations(view, directory)
    return view


def notes_at_start(
    files: Files, directory: str, known: Known, log_start: int | None = None
) -> PartitionNotes:
    """Returns the partition's notes, or those that a start assumes if their file is lost.

    If the checkpoint is lost too, the log begins at `log_start`, or else with its first segment. Raises
    FormatTooNew and OSError.
    """
    names = files.list(directory)
    if (notes := partition_notes.load(files, directory)) is not None:
        return notes
    if known.saved.log_start_offset >= 0 and log_start is None:
        with _without_log_lines():
            return load_notes(files, _default_open_plan(directory, known), names)[0]
    bases = segment_bases(names) or [0]
    return PartitionNotes(
        bases[0] if log_start is None else log_start, bases[-1] if may_have_gaps(names) else 0
    )


def startup_failure(files: Files, directory: str, known: Known) -> PartitionDamaged | None:
    """Returns why a start would take the partition offline, or None if it would serve it. Raises OSError."""
    view = DryRun().view(files)
    open_log = open_clean if known.clean else recover
    try:
        with _without_log_lines():
            open_log(view, FileCache(view, OPEN_FILES), _default_open_plan(directory, known))
    except PartitionDamaged as damage:
        return damage
    except StorageFailed as error:
        return PartitionDamaged(directory, 0, error.message)
    return None


def _default_open_plan(directory: str, known: Known) -> OpenPlan:
    """Only the metadata has the topic's settings. Its defaults find the same damage."""
    return OpenPlan(
        directory,
        known.saved,
        interval=TopicConfig().index_interval_bytes,
        producers_max=LogLimits().producers_per_partition,
        now_ms=0,
        durable_end=known.durable_end,
        replicated=known.saved.high_watermark >= 0,
    )


@contextmanager
def _without_log_lines() -> Iterator[None]:
    """Recovery logs what it changes, and here it changes nothing."""
    logger = logging.getLogger("rivven.log")
    was_disabled, logger.disabled = logger.disabled, True
    try:
        yield
    finally:
        logger.disabled = was_disabled
