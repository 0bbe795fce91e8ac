"""The calls of `Admin` about the sources that `rivven connect` runs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from rivven_client.admin import rest
from rivven_client.admin.calls import Calls, Item, as_items, changes, make_async, reads
from rivven_client.admin.http import AdminApi

if TYPE_CHECKING:
    from rivven_shared.admin_answers import SourceInfo

_CHARACTERS = 1_000
"""The longest text, in characters, that the broker accepts in a source's report."""


def list_sources(api: AdminApi) -> list[SourceInfo]:
    return list(rest.list_sources(api))


def forget_source(api: AdminApi, name: str) -> None:
    rest.delete_source(api, name)


class SourceCalls(Calls):
    @reads
    def sources(self) -> list[Item]:
        """The sources that you may see, each with its `state`, `lag_bytes`, `lag_seconds` and `waits_for`."""
        return as_items(list_sources(self.api))

    @changes
    def forget_source(self, name: str) -> None:
        """Removes a retired data source from the broker's list and metrics.

        A source that still runs reappears with its next report.
        """
        forget_source(self.api, name)

    @changes
    def report_source(self, name: str, report: Mapping[str, Any]) -> None:
        """Reports a data source's state to the broker, as `rivven connect` does.

        `report` has at least `runner` and `state`. Texts are truncated at 1,000 characters.
        """
        body = {
            key: value.encode(errors="replace").decode()[:_CHARACTERS] if isinstance(value, str) else value
            for key, value in report.items()
        }
        rest.report_source(self.api, name, body=body)


class AwaitedSourceCalls:
    sources = make_async(SourceCalls.sources)
    forget_source = make_async(SourceCalls.forget_source)
    report_source = make_async(SourceCalls.report_source)
