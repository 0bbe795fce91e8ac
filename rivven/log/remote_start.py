"""The file `remote-start` holds the offset from which the records below the local log start are in a bucket.

A replica writes the file before it deletes or skips the first such record. It therefore knows the log start
offset while the bucket is down, and can tell lost remote records from records that were never written.
"""

from __future__ import annotations

import logging
import struct
from typing import NamedTuple

from rivven.log import framed_file
from rivven.log.files import Files
from rivven.log.framed_file import FormatTooNew, FramedFileDamaged
from rivven.log.partition_files import REMOTE_START_NAME

REMOTE_START_MAGIC = b"RVWS"
REMOTE_START_VERSION = 1

_payload = struct.Struct(">qq")
_log = logging.getLogger("rivven.log")


class RemoteStart(NamedTuple):
    """The log start offset of a partition with records in the bucket.

    The topic's `era` rises whenever its data in the bucket is deleted, which voids a start from an earlier
    era.
    """

    offset: int
    era: int


def load(files: Files, directory: str, era: int) -> int | None:
    """Returns the tiered log's start offset: None without a remote part, 0 if the file is unreadable."""
    path = f"{directory}/{REMOTE_START_NAME}"
    try:
        found = framed_file.read(files, path, REMOTE_START_MAGIC, REMOTE_START_VERSION)
        saved = None if found is None else RemoteStart(*_payload.unpack(found[1]))
    except (FramedFileDamaged, FormatTooNew, OSError, struct.error) as error:
        _log.warning("%s is not read, so only the bucket says where the log starts: %s", path, error)
        return 0
    return saved.offset if saved is not None and saved.era >= era else None


def save(files: Files, directory: str, start: RemoteStart | None) -> None:
    """Replace the file durably, or remove it. Raises OSError."""
    path = f"{directory}/{REMOTE_START_NAME}"
    if start is not None:
        content = framed_file.encode(REMOTE_START_MAGIC, REMOTE_START_VERSION, _payload.pack(*start))
        framed_file.replace(files, path, content)
    elif files.exists(path):
        files.remove(path)
        files.sync_directory(directory)
