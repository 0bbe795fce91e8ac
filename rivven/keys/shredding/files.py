"""Keeps the running erasure, the certificates and the history of KEKs in the key store.

Calls block. Certificates are JSON, ``certificates/<id>.json``; the KEKs are a framed file, ``keks``:

    "RVKH" frame, JSON: {KEK id: name of its key}

and so are the segments of a topic that were unencrypted before a re-encryption, ``plain/<topic id>``:

    "RVKP" frame, JSON: {partition: {"listed": [[base, end, bytes, seen ms]...], "more": count}}

Every KEK that ever wrapped a key must be destroyed with it. The history is needed because a provider lists
only the present KEKs of a name, and a KMS alias forgets its earlier targets.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Collection, Mapping
from dataclasses import astuple, replace
from typing import Any, Final
from uuid import UUID

from rivven.audit.events import timestamp
from rivven.keys import key_file
from rivven.keys.former_keks import FormerKekFile
from rivven.keys.key_file import KeyFileRefused, disk_failures
from rivven.keys.key_store import KeyStore
from rivven.keys.operations import CertificateEntry
from rivven.keys.public_keys import safe_name
from rivven.keys.shredding.certificate import CERTIFICATE_BYTES_MAX, PENDING
from rivven.keys.shredding.record import (
    FORMERLY_PLAIN_MAX,
    Erasure,
    ErasurePlan,
    FormerlyPlain,
    decode,
    encode,
)
from rivven.log.files import Files

KEKS_MAGIC: Final = b"RVKH"
PLAIN_MAGIC: Final = b"RVKP"
PLAN_MAGIC: Final = b"RVKE"
KEKS_MAX: Final = 1_000
"""The most KEKs in the key store's history of used KEKs, enough for one a day for nearly three years.

Even with the longest ids the file stays within its size limit. Beyond this number the oldest are forgotten.
"""

CERTIFICATES_MAX: Final = 100_000
"""Most certificates that a listing reads."""

PlainSegments = dict[int, tuple[tuple[FormerlyPlain, ...], int]]
"""By partition: the listed formerly unencrypted segments, and the number of unlisted ones."""

_ID: Final = re.compile(r"[0-9a-f]{32}")


class ErasureFiles:
    """The erasure records in the key store. Every call blocks, and a change is durable when it returns."""

    def __init__(self, files: Files, store: KeyStore) -> None:
        self._files = files
        self.store = store
        self.former = FormerKekFile(files, store)
        self._keks = f"{store.path}/keks"
        self._keks_changing = threading.Lock()
        self._certificates = f"{store.path}/certificates"
        self._plain = f"{store.path}/plain"
        self._plans = f"{store.path}/plans"
        self._entries: dict[str, CertificateEntry] = {}
        """A cache of at most CERTIFICATES_MAX entries. A stored certificate never changes."""

    # -- the running erasure ---------------------------------------------------------------------------------

    def load_erasure(self) -> Erasure | None:
        """The unfinished erasure, if any. Raises MalformedErasure and KeyProviderError."""
        found = self.store.operation()
        return None if found is None else decode(found)

    def save_erasure(self, erasure: Erasure) -> None:
        """Store the running erasure durably. Raises KeyProviderError."""
        self.store.set_operation(encode(erasure))

    def clear_erasure(self) -> None:
        """Record that no erasure is running. Raises KeyProviderError."""
        self.store.set_operation(None)

    def load_plan(self, order_id: str) -> ErasurePlan | None:
        """Returns this node's stored plan for a cluster-wide shredding, or None. Raises KeyProviderError."""
        found = key_file.read(self._files, self._plan_path(order_id), PLAN_MAGIC, "plan of an erasure")
        if found is None:
            return None
        try:
            erasure, names = json.loads(found[1])
            return ErasurePlan(decode(erasure), tuple(names))
        except ValueError, TypeError:
            raise KeyFileRefused(
                f"{self._plan_path(order_id)}: does not hold a plan for shredding a topic"
            ) from None

    def save_plan(self, order_id: str, plan: ErasurePlan) -> None:
        key_file.make_directory(self._files, self._plans)
        content = json.dumps([encode(plan.erasure), plan.names], separators=(",", ":")).encode()
        key_file.replace(self._files, self._plan_path(order_id), PLAN_MAGIC, content)

    def remove_plan(self, order_id: str) -> None:
        key_file.remove(self._files, self._plan_path(order_id))

    def _plan_path(self, order_id: str) -> str:
        return f"{self._plans}/{safe_name(order_id)}"

    # -- certificates ----------------------------------------------------------------------------------------

    def write_certificate(self, certificate_id: str, content: bytes) -> None:
        """Store a certificate durably. Raises KeyProviderError."""
        key_file.make_directory(self._files, self._certificates)
        key_file.replace_plain(self._files, self._path(certificate_id), content)
        self._entries.pop(certificate_id, None)
        self.store.changes += 1

    def read_certificate(self, certificate_id: str) -> bytes | None:
        """A certificate, None when there is none. Raises KeyProviderError."""
        if not _ID.fullmatch(certificate_id):
            return None
        path = self._path(certificate_id)
        with disk_failures(path):
            if not self._files.exists(path):
                return None
            return self._files.open(path, "read").read(CERTIFICATE_BYTES_MAX, 0)

    def certificates(self) -> list[CertificateEntry]:
        """List the certificates without checking their signatures. Raises KeyProviderError."""
        with disk_failures(self._certificates):
            if not self._files.exists(self._certificates):
                return []
            names = self._files.list(self._certificates)
        ids = sorted(name.removesuffix(".json") for name in names if name.endswith(".json"))
        found = [
            entry
            for certificate_id in ids[:CERTIFICATES_MAX]
            if (entry := self._entry(certificate_id)) is not None
        ]
        self._entries = {entry.id: entry for entry in found}
        completed = {entry.completes: entry.id for entry in found if entry.completes}
        return [replace(entry, completed_by=completed.get(entry.id, "")) for entry in found]

    def pending_certificates(self) -> dict[str, dict[str, Any]]:
        """Returns, by id, the fields of the pending certificates that have no completion yet. Signatures are
        not checked. Raises KeyProviderError.
        """
        found = {}
        for entry in self.certificates():
            if entry.state == PENDING and not entry.completed_by:
                fields = self._fields(entry.id)
                if (
                    fields is not None
                    and _has_pending_keks(fields)
                    and fields.get("certificate_id") == entry.id
                ):
                    found[entry.id] = fields
        return found

    def is_overdue(self, key_id: str, now_ms: int) -> bool:
        """Whether a certificate still awaits this KEK's destruction after its date. Raises
        KeyProviderError."""
        return any(
            kek["key_id"] == key_id and not kek["destroyed"]
            for fields in self.pending_certificates().values()
            if fields["pending_until"] <= timestamp(now_ms)
            for kek in fields["key_encryption_keys"]
        )

    def _entry(self, certificate_id: str) -> CertificateEntry | None:
        known = self._entries.get(certificate_id)
        if known is not None:
            return known
        fields = self._fields(certificate_id)
        if fields is None:
            return None
        whole = fields.get("part_of")
        return CertificateEntry(
            certificate_id,
            fields["topic"]["name"],
            str(fields["state"]),
            str(fields.get("completed_at", fields["finished_at"])),
            str(fields.get("completes", "")),
            part_of=str(whole.get("certificate_id")) if isinstance(whole, dict) else "",
        )

    def _fields(self, certificate_id: str) -> dict[str, Any] | None:
        """The fields of a certificate, or None if the file is not one."""
        try:
            fields: dict[str, Any] = json.loads(self.read_certificate(certificate_id) or b"")
            needed = (fields["topic"]["name"], fields["state"], fields["finished_at"])
        except ValueError, KeyError, TypeError, RecursionError:
            return None
        return fields if all(isinstance(certificate_id, str) for certificate_id in needed) else None

    def _path(self, certificate_id: str) -> str:
        return f"{self._certificates}/{certificate_id}.json"

    # -- formerly unencrypted segments -----------------------------------------------------------------------

    def plain_segments(self, topic_id: UUID) -> PlainSegments:
        """The segments of a topic that were once unencrypted. Raises KeyProviderError."""
        path = f"{self._plain}/{topic_id}"
        found = key_file.read(self._files, path, PLAIN_MAGIC, "list of plain segments")
        if found is None:
            return {}
        try:
            content: Any = json.loads(found[1])
            return {
                int(partition): (
                    tuple(FormerlyPlain(*map(int, segment)) for segment in part["listed"]),
                    int(part["more"]),
                )
                for partition, part in content.items()
            }
        except ValueError, KeyError, TypeError, AttributeError:
            raise KeyFileRefused(f"{path}: does not hold a list of plain segments") from None

    def remember_plain(self, topic_id: UUID, found: Mapping[int, Collection[FormerlyPlain]]) -> None:
        """Durably records a topic's unencrypted segments, skipping known ones. Raises KeyProviderError."""
        known = self.plain_segments(topic_id)
        room = FORMERLY_PLAIN_MAX - sum(len(listed) for listed, _ in known.values())
        changed = dict(known)
        for partition, segments in sorted(found.items()):
            listed, more = known.get(partition, ((), 0))
            there = {(segment.base_offset, segment.end_offset) for segment in listed}
            new = [segment for segment in segments if (segment.base_offset, segment.end_offset) not in there]
            if new:
                taken = new[: max(room, 0)]
                room -= len(taken)
                changed[partition] = ((*listed, *taken), more + len(new) - len(taken))
        if changed != known:
            content = {
                str(partition): {"listed": [astuple(segment) for segment in listed], "more": more}
                for partition, (listed, more) in changed.items()
            }
            key_file.make_directory(self._files, self._plain)
            payload = json.dumps(content, separators=(",", ":")).encode()
            key_file.replace(self._files, f"{self._plain}/{topic_id}", PLAIN_MAGIC, payload)

    def forget_plain(self, besides: Collection[UUID]) -> None:
        """Removes the lists of unencrypted segments, except for `besides`. Raises KeyProviderError."""
        with disk_failures(self._plain):
            names = self._files.list(self._plain) if self._files.exists(self._plain) else []
        kept = {str(topic_id) for topic_id in besides}
        for name in names:
            if name.removesuffix(".tmp") not in kept:
                key_file.remove(self._files, f"{self._plain}/{name}")

    # -- the history of KEKs ---------------------------------------------------------------------------------

    def keks(self) -> dict[str, str]:
        """Map each KEK id to its key name, the oldest first. Raises KeyProviderError."""
        found = key_file.read(self._files, self._keks, KEKS_MAGIC, "list of KEKs")
        if found is None:
            return {}
        try:
            content: Any = json.loads(found[1])
            return {str(kek): str(name) for kek, name in content.items()}
        except ValueError, AttributeError:
            raise KeyFileRefused(f"{self._keks}: does not hold a list of KEKs") from None

    def remember_keks(self, found: Mapping[str, str]) -> dict[str, str]:
        """Add KEKs durably and return all known ones. Raises KeyProviderError."""
        with self._keks_changing:  # Listings and rotations update the history from different threads.
            known = self.keks()
            if found.keys() <= known.keys():
                return known
            every = dict(list((known | dict(found)).items())[-KEKS_MAX:])
            self._write_keks(every)
            self.store.changes += 1  # So the backup learns of a rotation, which a rehearsal checks.
            return every

    def forget_keks(self, gone: Collection[str]) -> None:
        """Remove destroyed KEKs, durably. Raises KeyProviderError."""
        with self._keks_changing:
            known = self.keks()
            left = {kek: name for kek, name in known.items() if kek not in gone}
            if len(left) < len(known):
                self._write_keks(left)

    def _write_keks(self, keks: dict[str, str]) -> None:
        payload = json.dumps(keks, separators=(",", ":")).encode()
        key_file.replace(self._files, self._keks, KEKS_MAGIC, payload)


def _has_pending_keks(fields: dict[str, Any]) -> bool:
    """Whether a certificate lists keys that are yet to be destroyed."""
    try:
        waiting = [key["key_id"] for key in fields["key_encryption_keys"] if not key["destroyed"]]
    except KeyError, TypeError:
        return False
    return bool(waiting) and all(
        isinstance(moment, str) for moment in (*waiting, fields.get("pending_until"))
    )
