"""Tracks what is currently wrong with the object store (the bucket), for the log and for an alert.

A *fault* is a problem that lasts until it is cleared. Its *subject* is what it affects: an object's key, a
partition's folder, the bucket, or an action such as "listing". Its *reason* is one of `REASONS`. A subject
has at most one fault, and the gauge `rivven_remote_faults` counts them by reason.

Whoever calls the bucket reports failures here, on the event loop, and clears them after a success.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from rivven.remote.bucket import BucketError

_log = logging.getLogger("rivven.remote")

_DAMAGED_OBJECT_ADVICE: Final = (
    "Its records are not skipped; put the object back, or trim the topic, which `rivven remote verify` names"
)

REASONS: Final = {
    "unreachable": "Uploads and reads are tried again, and local segments stay until then",
    "denied": "Check the credentials, and the rights to get, put, delete and list under the prefix",
    "no_bucket": "Check storage.remote.bucket, region and endpoint_url",
    "wrong_region": "Nothing is uploaded; take a bucket in the region that storage.remote.region names",
    "no_folder": "Mount the folder's volume, or run `rivven remote init-folder` on a new or copied folder",
    "other_folder": "Mount the right volume; to change volumes, stop the broker and copy the whole folder",
    "folder_denied": "Give the folder and its files to the broker's user, and remove links from it",
    "folder_read_only": "Mount the folder's volume for writing; under systemd, update the unit, and use /mnt",
    "folder_full": "Enlarge the folder's volume, or keep fewer records; local segments stay until then",
    "conditions_ignored": "Nothing is uploaded to a server that ignores If-Match or If-None-Match",
    "conflict": "Another writer uses the prefix or folder",
    "diverged": "Nothing of the partition is uploaded or deleted; was its disk put back from an older copy?",
    "foreign_prefix": "Give each cluster a prefix or folder of its own",
    "superseded": (
        "Keep the newer one. If that is this cluster, stop any other copy of it for good and delete the"
        " object `fence`, so that uploads resume. Otherwise see docs/reference/bucket.md"
    ),
    "unknown_topic": "Its objects are kept; delete them by hand if nobody needs them",
    "backup_stalled": "The backup grows older until the key store and the metadata can be uploaded",
    "backup_damaged": (
        "A restore fails until that is uploaded again. If no disk has it, put the object back, or trim the"
        " topic, or delete and purge it"
    ),
    "waits_for_key": "Nothing more of the partition is uploaded, and its local segments stay",
    "not_downloaded": (
        "A compacted partition serves nobody until its leader has downloaded the backup; make room on that"
        " node's disk, or see docs/reference/bucket.md"
    ),
    "missing_object": _DAMAGED_OBJECT_ADVICE,
    "altered_object": _DAMAGED_OBJECT_ADVICE,
}
"""Every label of `rivven_remote_faults`, with what it means for the operator."""

_OF_A_FOLDER: Final = ("no_folder", "other_folder", "folder_denied", "folder_read_only", "folder_full")

OF_THE_WHOLE_BUCKET: Final = (
    "unreachable",
    "denied",
    "no_bucket",
    "wrong_region",
    *_OF_A_FOLDER,
)
"""The faults that affect every request of the node. Each is logged as an error only for the first object or
partition that it hits, and its end only for the last.
"""

UPLOADING: Final = "uploading"
"""The subject that the uploads of all partitions, and of the backup's heartbeat, share."""


def advice_for(reason: str) -> str:
    """Returns the advice for a fault, as a clause in lower case."""
    advice = REASONS[reason]
    return advice[0].lower() + advice[1:]


def remedy_for(error: Exception, otherwise: str) -> str:
    """Returns a command's hint for an error: the advice for a backup folder's fault, or else `otherwise`."""
    if isinstance(error, BucketError) and error.reason in _OF_A_FOLDER:
        return advice_for(error.reason)
    return otherwise


class BucketFaults:
    """The bucket's current faults, by subject: the object key, partition or bucket that is affected."""

    def __init__(self, changed: Callable[[str, int], None] = lambda reason, count: None) -> None:
        """`changed(reason, count)` is called with a reason's new number of faults, to set the gauge."""
        self._changed = changed
        self.open: dict[str, tuple[str, str]] = {}
        """The current faults: the reason and the message for each affected object key, partition or
        bucket."""
        self.by_folder: dict[str, set[str]] = {}
        """An index of the object keys that have a current fault: for each folder, the names in it."""
        self.failing_uploads: set[str] = set()
        """The folders whose last upload has failed. They keep the fault `UPLOADING` open: a heartbeat,
        a probe or another partition's small piece may fit where their records do not.
        """

    def report(self, subject: str, reason: str, message: str) -> None:
        """Records a fault, which raises the alert. A repeat of the same fault is not logged again."""
        before = self.open.get(subject)
        already_logged = self._is_outage(reason)  # It hits every partition, and one error line is enough.
        self.open[subject] = (reason, message)
        folder, name = _split(subject)
        self.by_folder.setdefault(folder, set()).add(name)
        if before is None or before[0] != reason:
            line = "remote storage: %s: %s. %s (RivvenRemoteFault)"
            _log.log(
                logging.DEBUG if already_logged else logging.ERROR, line, subject, message, REASONS[reason]
            )
            self._count(reason)
            if before is not None:
                self._count(before[0])

    def clear(self, subject: str) -> None:
        """Clears the fault of an object, partition or bucket, because it works again or no longer exists."""
        if subject == UPLOADING and self.failing_uploads:
            return
        if (before := self.open.pop(subject, None)) is not None:
            folder, name = _split(subject)
            self.by_folder[folder].remove(name)
            if not self.by_folder[folder]:
                del self.by_folder[folder]
            level = logging.DEBUG if self._is_outage(before[0]) else logging.INFO
            _log.log(level, "remote storage: %s: the fault %s has ended", subject, before[0])
            self._count(before[0])

    def clear_below(self, prefix: str) -> None:
        """Clears the faults of all objects and partitions whose keys start with `prefix`."""
        self.failing_uploads.discard(prefix)
        for subject in [subject for subject in self.open if subject.startswith(prefix)]:
            self.clear(subject)

    def _is_outage(self, reason: str) -> bool:
        """Whether a fault of the whole bucket with this reason is open."""
        return reason in OF_THE_WHOLE_BUCKET and any(found == reason for found, _ in self.open.values())

    def _count(self, reason: str) -> None:
        self._changed(reason, sum(found == reason for found, _ in self.open.values()))


def _split(subject: str) -> tuple[str, str]:
    """Splits an object key into its folder, with the final slash, and its name."""
    at = subject.rfind("/") + 1
    return subject[:at], subject[at:]
