"""Tells before a commit whether a task could be sent after it, while a rollback is still possible."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from dataclasses import dataclass

from rivven_client.django.options import BackendOptions
from rivven_client.jobs.delays import KNOWN_S
from rivven_shared.job_delays import outlasts_retention, retention_ms_of, word_refusal

FRAMING_BYTES = 1024
"""Room for what is stored around a task: its batch, its headers, its encryption or its result's fields."""

_PRODUCER_BYTES = 1_000_000  # librdkafka's default for message.max.bytes
CACHE_ENTRY_BYTES = 1024 * 1024


@dataclass(frozen=True)
class TaskLimits:
    """The largest task and the longest delay that a queue takes. An unknown limit refuses nothing."""

    task_bytes: float
    retention_ms: int
    known_at: float

    @classmethod
    def of(cls, topic_settings: Mapping[str, str], options: BackendOptions) -> TaskLimits:
        producer = options.get("producer_settings", {})
        sizes = [float(producer.get("message.max.bytes", _PRODUCER_BYTES))]
        compression = producer.get("compression.type", producer.get("compression.codec", "none"))
        if compression == "none":  # The topic's limit counts compressed bytes.
            sizes.append(float(topic_settings.get("max.message.bytes", math.inf)))
        if "results" in options:
            sizes.append(CACHE_ENTRY_BYTES)
        return cls(min(sizes) - FRAMING_BYTES, retention_ms_of(topic_settings), time.monotonic())

    @property
    def is_recent(self) -> bool:
        return time.monotonic() - self.known_at < KNOWN_S

    def objection(self, size: int, delay_s: float | None) -> str | None:
        """Returns why a task of `size` bytes would be refused, or None."""
        if size > self.task_bytes:
            return f"the task is too large: it has {size} bytes, and at most {self.task_bytes:.0f} fit"
        if delay_s is not None and outlasts_retention(1000 * delay_s, 0, self.retention_ms):
            return word_refusal(self.retention_ms)
        return None
