"""Helps routes whose answers grow with the metadata. The work yields the loop."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import json

from rivven.core.turns import this_turn
from rivven.http.admin.routes import AdminRequest, Media, Raw, denied
from rivven.text import json_shown
from rivven.types import Operation, ResourceType

JSON = Media("application/json")


async def with_items(head: Mapping[str, Any], items: Iterable[Any]) -> Raw:
    """A JSON object with the members of `head` and the list `items`."""
    parts = [json.encode({**head, "items": []}).removesuffix(b"]}")]
    async for some in this_turn().slices(items, 50):
        text = json_shown(json.encode(some)[1:-1].decode()).encode()
        parts.append(b"," + text if len(parts) > 1 else text)
    return Raw(b"".join([*parts, b"]}"]))


async def require_on_topics(call: AdminRequest, names: Iterable[str], *operations: Operation) -> None:
    """Raises the 403 problem unless the caller may do all that to every topic. Only a denial is audited."""
    async for some in this_turn().slices(names, 20):
        for operation in operations:
            if hidden := set(some) - call.access.filter(operation, ResourceType.TOPIC, some):
                call.access.decide(operation, ResourceType.TOPIC, min(hidden))
                raise denied()
