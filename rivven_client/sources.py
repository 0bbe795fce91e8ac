"""The calls of `Admin` about the sources that `rivven connect` runs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rivven_client.admin import AdminApi, path
from rivven_client.calls import Calls, Item, awaited, changes, reads

_CHARACTERS = 1_000
"""The longest text, in characters, that the broker accepts in a source's report."""


def list_sources(api: AdminApi) -> list[Item]:
    return list(api.listing(path("sources")))


def forget_source(api: AdminApi, name: str) -> None:
    api.delete(path("sources", name))


class SourceCalls(Calls):
    @reads
    def sources(self) -> list[Item]:
        """The sources that you may see, each with its `state`, `lag_bytes`, `lag_seconds` and `waits_for`."""
        return list_sources(self.api)

    @changes
    def forget_source(self, name: str) -> None:
        """Take a retired source off the list and out of the metrics. One that still runs comes back."""
        forget_source(self.api, name)

    @changes
    def report_source(self, name: str, report: Mapping[str, Any]) -> None:
        """For a runner: `report` has at least `runner` and `state`. Texts are cut at 1,000 characters."""
        body = {
            key: value.encode(errors="replace").decode()[:_CHARACTERS] if isinstance(value, str) else value
            for key, value in report.items()
        }
        self.api.post(path("sources", name, "reports"), body)


class AwaitedSourceCalls:
    sources = awaited(SourceCalls.sources)
    forget_source = awaited(SourceCalls.forget_source)
    report_source = awaited(SourceCalls.report_source)
