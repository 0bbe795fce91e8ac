"""Reads the certificates of erasure orders from files, and verifies their signatures."""

from __future__ import annotations

import os
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import NamedTuple, NoReturn

import msgspec

from rivven_client.failures import FailureKind, Refused, WrongArgument
from rivven_shared.erasure_signatures import CERTIFICATE_BYTES_MAX, RECORDS_FORMAT, CertificateRefused, verify


class CertifiedPartition(msgspec.Struct, frozen=True):
    partition: int
    offsets: list[int]
    searched_from: int
    searched_to: int
    timestamps: list[int] | None = None
    """One for each offset. Certificates of 0.5.0 have none."""

    def __post_init__(self) -> None:
        if self.timestamps is not None and len(self.timestamps) != len(self.offsets):
            raise ValueError("the offsets and the timestamps differ in number")


class CertifiedTopic(msgspec.Struct, frozen=True):
    name: str
    topic_id: str
    compacted: bool
    partitions: list[CertifiedPartition]


class RequesterStatement(msgspec.Struct, frozen=True):
    """What the requester of an erasure has said about the search."""

    undecodable: int
    copies: list[str]
    doubts: list[str] = []
    places: list[str] = []


class RecordsCertificate(msgspec.Struct, frozen=True):
    """The fields of a verified certificate that are needed to apply it again."""

    certificate_id: str
    cluster_id: str
    namespace: str
    ticket: str
    requested_at: datetime
    finished_at: datetime
    topics: list[CertifiedTopic]
    requester_states: RequesterStatement
    search_again: list[str] = []

    @property
    def requested_ms(self) -> int:
        return round(self.requested_at.timestamp() * 1000)

    @property
    def finished_ms(self) -> int:
        return round(self.finished_at.timestamp() * 1000)


class CertificateFiles(NamedTuple):
    certificates: dict[Path, RecordsCertificate]
    """Oldest first, and each once."""
    passed_over: list[Path]
    """The folders' other files, and their links to folders."""


def read_certificates(paths: Sequence[str | Path], public_keys: bytes) -> CertificateFiles:
    """Reads the certificates in these files, and in the `*.json` of these folders and their subfolders.

    `public_keys` has one or more keys as PEM. One file that does not verify raises Refused, so that nobody
    takes a partial run for a whole one.
    """
    if not paths:
        raise WrongArgument("name a certificate, or a folder of certificates")
    files: dict[str, Path] = {}
    certificates: dict[Path, RecordsCertificate] = {}
    passed_over: list[Path] = []
    for path in map(Path, paths):
        chosen = [path]
        if path.is_dir():
            entries = _entries_below(path)
            chosen = [each for each in entries if _is_json(each)]
            passed_over += [each for each in entries if not _is_json(each)]
        if not chosen:
            reason = f"the folder {path} has no readable file whose name ends in .json"
            raise Refused(reason, FailureKind.NOT_FOUND)
        for file in chosen:
            certificate = _read_and_verify(file, public_keys)
            first = files.setdefault(f"{certificate.namespace} {certificate.certificate_id}", file)
            # A newer node may have issued the same order's certificate again, now with timestamps.
            if first == file or _has_timestamps(certificate):
                certificates[first] = certificate
    oldest_first = dict(sorted(certificates.items(), key=lambda item: item[1].finished_at))
    named = set(map(Path, paths))
    return CertificateFiles(oldest_first, [each for each in passed_over if each not in named])


def _has_timestamps(certificate: RecordsCertificate) -> bool:
    return all(each.timestamps is not None for topic in certificate.topics for each in topic.partitions)


def _entries_below(folder: Path) -> list[Path]:
    """Returns the files at any depth, and the links to folders, which are not followed for fear of loops."""

    def refuse(error: OSError) -> NoReturn:
        raise Refused(f"{error.filename}: {error.strerror}", FailureKind.NOT_FOUND)

    entries = []
    for parent, folders, files in os.walk(folder, onerror=refuse):
        entries += [Path(parent, name) for name in files]
        entries += [Path(parent, name) for name in folders if Path(parent, name).is_symlink()]
    return sorted(entries)


def _is_json(entry: Path) -> bool:
    return entry.name.lower().endswith(".json") and not entry.is_dir()


def _read_and_verify(file: Path, public_keys: bytes) -> RecordsCertificate:
    try:
        with file.open("rb") as opened:
            content = opened.read(CERTIFICATE_BYTES_MAX + 1)
    except OSError as error:
        raise Refused(f"{file}: {error.strerror}", FailureKind.NOT_FOUND) from None
    try:
        return msgspec.convert(verify(content, public_keys, RECORDS_FORMAT).fields, RecordsCertificate)
    except CertificateRefused as error:
        raise Refused(f"{file}: {error}", FailureKind.INVALID) from None
    except msgspec.ValidationError as error:
        raise Refused(f"{file}: the certificate is malformed: {error}", FailureKind.INVALID) from None
