"""A process that re-encrypts a log on a disk that forgets."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from rivven.config.topic_settings import TopicConfig
from rivven.log.encryption.reencryption import Reencryptor
from rivven.testing.files import CrashFiles
from rivven.types import PartitionById
from tests.unit.log.encryption.reencryption_keys import ReencryptionTestKeys
from tests.unit.log.harness import TOPIC, Broker, Copying, batch_of


class Life:
    """One process on the disk, between two crashes."""

    def __init__(self, files: CrashFiles, keys: ReencryptionTestKeys, config: TopicConfig) -> None:
        self.keys = keys
        self.broker = Broker(files, config, keys=keys)
        claims: set[PartitionById] = set()
        self.task = Reencryptor(
            logs=lambda: [self.broker.log],
            keys=keys,
            claims=claims,
            workers=Copying(files, 400),
            clock=self.broker.clock,
            bytes_per_second=1 << 40,
        )

    def append(self, number: int, promised: list[bytes]) -> None:
        """One acknowledged batch."""
        batch = batch_of(b"value %d " % number + bytes(100))
        self.broker.append(batch)
        self.broker.settle()
        promised.append(bytes(batch))

    def reencrypt(self) -> None:
        self.run(self.task.request(TOPIC))
        self.run(self.task.run_round())

    def run(self, coroutine: Coroutine[Any, Any, object]) -> None:
        self.broker.run(coroutine)
