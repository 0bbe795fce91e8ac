"""The two routes that store records."""

from __future__ import annotations

from rivven.features.rest.errors import refusal
from rivven.features.rest.request import Answer, RestRequest


async def post_batch(request: RestRequest) -> Answer:
    raise refusal(501, "this broker stores no records over HTTP")


async def post_record(request: RestRequest) -> Answer:
    raise refusal(501, "this broker stores no records over HTTP")
