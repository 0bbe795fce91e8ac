"""Checks the metadata's journal of a stopped broker, for `rivven log verify` and `repair`. The calls block.

It only reads and needs no key, so it sees the header, the checksums and the length. It cannot tell whether a
key opens the journal, or whether the journal is an older copy. Only a start finds that out.
"""

from __future__ import annotations

from rivven.app.storage import METADATA_JOURNAL, QUORUM_JOURNAL
from rivven.log.files import Files
from rivven.log.identity import IDENTITY_NAME, DirectoryRefused, read_identity
from rivven.log.offline.verify import PARTITIONS_NAME, LogFinding
from rivven.machine import journal_end
from rivven.machine.journal import JournalCorrupt
from rivven.machine.journal_frames import FILE_HEADER, FRAME, MAGIC, PLAIN_VERSION, frame_at, proof_of_damage
from rivven.machine.journal_sealing import SEALED_HEADER_BYTES, SEALED_VERSION

_HEADER_BYTES = {PLAIN_VERSION: len(FILE_HEADER), SEALED_VERSION: SEALED_HEADER_BYTES}


def metadata_damage(files: Files, directory: str) -> LogFinding | None:
    """The damage for which a start would refuse this directory's metadata, if any. Raises OSError."""
    identity_path = f"{directory}/{IDENTITY_NAME}"
    try:
        identity = read_identity(files, identity_path)
    except DirectoryRefused as error:
        return _damage_finding(identity_path, error.message)
    if identity is None:  # This may be a partition's directory, or a copy of the logs alone.
        return None
    path = f"{directory}/{QUORUM_JOURNAL if identity.member else METADATA_JOURNAL}"
    if files.exists(path):
        return _journal_damage(files, path)
    # A member that is being replaced has no journal for a moment, and a new directory has none yet.
    if not identity.member and _has_partitions(files, directory):
        return _damage_finding(path, "is missing")
    return None


def _has_partitions(files: Files, directory: str) -> bool:
    folder = f"{directory}/{PARTITIONS_NAME}"
    return files.exists(folder) and bool(set(files.list(folder)) - {"lost+found"})


def _journal_damage(files: Files, path: str) -> LogFinding | None:
    """Checks the metadata journal for damage as `LocalJournal.load` does.

    An incomplete last write is no damage, because a start truncates it.
    """
    file = files.open(path, "read")
    data = file.read(file.size(), 0)
    if not data.startswith(MAGIC) or len(data) < len(FILE_HEADER):
        return _damage_finding(path, "not a metadata journal", 0)
    version = data[len(MAGIC)]
    if version not in _HEADER_BYTES:
        return _damage_finding(
            path, f"written in format {version}, this version reads up to {SEALED_VERSION}", 0
        )
    position = _HEADER_BYTES[version]
    if len(data) < position:
        return _damage_finding(path, "the header is cut short", 0)
    try:
        journal_end.check(files, path, len(data))
    except JournalCorrupt as error:
        return _damage_finding(path, error.message)
    while (found := frame_at(data, position)) is not None:
        position += FRAME.size + len(found[0])
    if proof_of_damage(data, position) is not None:
        return _damage_finding(path, "a committed frame is damaged", position)
    return None


def _damage_finding(path: str, reason: str, position: int | None = None) -> LogFinding:
    return LogFinding(path, position, reason.removeprefix(f"{path}: "), damage=True)
