"""A journal file on a disk in memory."""

from __future__ import annotations

import random

from rivven.log.committer import Committer
from rivven.machine.journal_frames import FILE_HEADER
from rivven.machine.journal_sealing import SEALED_HEADER_BYTES, JournalKey
from rivven.machine.local_journal import LocalJournal
from rivven.machine.state_machine import JournalRecord
from rivven.testing.files import CrashFiles
from rivven.testing.threads import StepThreads

PATH = "/data/metadata.journal"
KEY = JournalKey(bytes(range(32)), "aes-256-gcm")


class Disk:
    """A directory with one journal on it, run by hand."""

    def __init__(self, key: JournalKey | None = None) -> None:
        self.key = key
        self.was_sealed = False
        self.files = CrashFiles()
        self.files.make_directory("/data")
        self.files.sync_directory("/")
        self.failures: list[OSError] = []
        self.threads = StepThreads()
        self.journal: LocalJournal

    async def open(self) -> list[JournalRecord]:
        self.threads = StepThreads()
        committer = Committer(self.files, "/data", self.threads, self.failures.append)
        self.journal = LocalJournal(
            self.files, PATH, committer, self.threads, self.key, was_sealed=self.was_sealed
        )
        return [record async for record in self.journal.load()]

    @property
    def header_bytes(self) -> int:
        return len(FILE_HEADER) if self.key is None else SEALED_HEADER_BYTES

    async def reopen(self, crash: int | None = None) -> list[JournalRecord]:
        """Open again after kill -9, or after losing power with that seed."""
        if crash is None:
            self.files.restart()
        else:
            self.files.crash(random.Random(crash))
        return await self.open()

    async def commit(self, *texts: str) -> None:
        future = self.journal.append(records(*texts))
        self.threads.run_until_idle()
        await future


def records(*texts: str) -> list[JournalRecord]:
    return [JournalRecord(text.encode(), f"value of {text}".encode()) for text in texts]
