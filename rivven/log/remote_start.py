"""The file `remote-start` holds the log start offset of a partition whose oldest records are in object
storage.

A *tiered* topic uploads its segments to a bucket and then deletes them locally. So its log starts below its
first local offset, and the local files alone would not show that.

A replica writes the file before it deletes or skips the first such record. It therefore knows the log start
offset while the bucket is down, and can tell lost remote records from records that were never written. The
calls block.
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
    """Returns a tiered log's start offset from its file `remote-start`.

    The result is None if the log has no records in the bucket, which includes a file from before the topic's
    current `era`. It is 0 if the file is unreadable, so that only the bucket limits the start.
    """
    path = f"{directory}/{REMOTE_START_NAME}"
    try:
        found = framed_file.read(files, path, REMOTE_START_MAGIC, REMOTE_START_VERSION)
        saved = None if found is None else RemoteStart(*_payload.unpack(found[1]))
    except (FramedFileDamaged, FormatTooNew, OSError, struct.error) as error:
        _log.warning("%s is not read, so only the bucket says where the log starts: %s", path, error)
        return 0
    return saved.offset if saved is not None and saved.era >= era else None


def save(files: Files, directory: str, start: RemoteStart | None) -> None:
    """Durably replaces a partition's file `remote-start`. A `start` of None removes it. Raises OSError."""
    path = f"{directory}/{REMOTE_START_NAME}"
    if start is not None:
        content = framed_file.encode(REMOTE_START_MAGIC, REMOTE_START_VERSION, _payload.pack(*start))
        framed_file.replace(files, path, content)
    elif files.exists(path):
        files.remove(path)
        files.sync_directory(directory)
