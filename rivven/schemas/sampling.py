"""What the sample values of the three formats share."""

from __future__ import annotations

from typing import Final

from rivven.schemas.schema import InvalidValue

SAMPLE_TIME: Final = "2026-01-31T12:00:00Z"
SAMPLE_UUID: Final = "3f2b8c1e-7a4d-4e9b-b6c5-0d1e2f3a4b5c"

_STEPS_MAX: Final = 20_000
"""Limit (Schema registry): parts of a sample value. Refusal: the console offers no sample."""

_OPTIONAL_STEPS: Final = 500
_OPTIONAL_DEPTH: Final = 6


class NoSample(InvalidValue):
    """No value was found for a part of a schema. An optional part is then left out."""


class SampleBudget:
    """Bounds the work for one sample, because a short schema can describe a huge value."""

    def __init__(self) -> None:
        self._steps = 0

    def spend(self, steps: int = 1) -> None:
        self._steps += steps
        if self._steps > _STEPS_MAX:
            raise InvalidValue("a sample value for the schema would have too many fields and items")

    def allows_optional(self, depth: int) -> bool:
        return self._steps < _OPTIONAL_STEPS and depth < _OPTIONAL_DEPTH
