"""What a handler of these routes returns."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from rivven.http.admin.routes import Raw

MEDIA_TYPE = "application/vnd.kafka.v2+json"


@dataclass(frozen=True, slots=True)
class Answer(Raw):
    """A response in JSON."""

    media_type: str = MEDIA_TYPE
    headers: Sequence[tuple[str, str]] = ()
