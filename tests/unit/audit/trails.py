"""Audit files with lines of chosen times, written without a broker."""

from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from rivven.audit.chain import Chain, Head
from rivven.audit.events import AuditEvent
from rivven.testing.files import CrashFiles
from tests.unit.audit.world import LOG

KEY = Ed25519PrivateKey.from_private_bytes(bytes(32))
PUBLIC = KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
START_MS = 1_770_000_000_000
USE = AuditEvent("authorization", "describe", "topic:orders", "allowed", "user:exporter", "rule 7")


def empty_disk() -> CrashFiles:
    files = CrashFiles()
    files.make_directory("/data")
    files.make_directory("/data/audit")
    files.sync_directory("/")
    files.sync_directory("/data")
    return files


class Written:
    """A trail in the making. A test moves `now_ms` to step the clock."""

    def __init__(self, files: CrashFiles) -> None:
        self.files = files
        self.chain = Chain(Head())
        self.now_ms = START_MS
        self.lines: list[bytes] = []
        self._file_begins = 0

    def add(self, count: int, event: AuditEvent = USE, apart_ms: int = 10) -> None:
        for _ in range(count):
            self.now_ms += apart_ms
            self.lines.append(self.chain.append(event, self.now_ms).data)

    def close_file(self) -> None:
        self._write(f"{LOG}.{self._file_begins:020d}")
        self._file_begins = len(self.lines)

    def store(self) -> Written:
        self._write(LOG)
        return self

    def _write(self, path: str) -> None:
        file = self.files.open(path, "create")
        file.write([b"".join(line + b"\n" for line in self.lines[self._file_begins :])], 0)
        file.sync()
        self.files.sync_directory("/data/audit")
