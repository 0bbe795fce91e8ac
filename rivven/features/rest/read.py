"""The route that reads records."""

from __future__ import annotations

from rivven.features.rest.errors import refusal
from rivven.features.rest.request import Answer, RestRequest


async def get_records(request: RestRequest) -> Answer:
    raise refusal(501, "this broker reads no records over HTTP")
