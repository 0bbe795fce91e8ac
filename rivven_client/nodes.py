"""Asks the Admin API of every node at once, also of those that count as down: they may only be cut off."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar

import rivven_client.rest as rest
from rivven_client.admin import AdminApi
from rivven_client.failures import ClientFailed, FailureKind

Key = TypeVar("Key")
Item = dict[str, Any]

DOWN_SECONDS = 5.0
"""The timeout of the first request to a node that counts as down."""
THREADS_MAX = 32

OTHER_NODE_HINT = (
    "check that the node runs; if this machine cannot use its address, as behind a proxy,"
    " set that node's admin.advertised_url"
)


class NodeFinder:
    """Finds the Admin API of each node of the cluster, so that all can be asked.

    `status` is the last answer that `api` got from ``GET /v1/cluster``. With `only`, just those nodes are
    looked for. It works for a single node too.
    """

    def __init__(self, api: AdminApi, status: Item, only: Collection[int] | None = None) -> None:
        own = status["node_id"]
        self.clustered = bool(status.get("clustered"))
        self.statuses: dict[int, Item] = {own: status}
        """What each node that answers says about the cluster."""
        self.missing: dict[int, ClientFailed] = {}
        """By node id: why a node does not answer."""
        self._cluster_id = status.get("cluster_id")
        self._apis = {own: api.at(api.url)}
        others = {
            node["id"]: node
            for node in status.get("nodes", ())
            if node["id"] != own and node["state"] != "replaced" and node["version"]
            if only is None or node["id"] in only
        }
        if unknown := set(only or ()) - {own, *others}:
            raise ClientFailed(f"there is no node {min(unknown)}", FailureKind.NOT_FOUND)
        urls = {
            node["admin"]: DOWN_SECONDS if node["state"] == "down" else None
            for node in others.values()
            if node["admin"]
        }
        failures = self._look_at(api, urls)
        if others.keys() - self._apis.keys():  # The profile may have a URL that the node does not advertise.
            self._look_at(api, {url: DOWN_SECONDS for url in api.urls if url not in (api.url, *urls)})
        for key in sorted(others.keys() - self._apis.keys()):
            url = others[key]["admin"]
            reason = f"another node answers at {url}" if url else "it has no Admin API"
            self.missing[key] = failures.get(url) or ClientFailed(reason, FailureKind.UNREACHABLE)
            if url and self.missing[key].kind in (FailureKind.UNREACHABLE, FailureKind.TIMEOUT):
                self.missing[key].hint = OTHER_NODE_HINT
        self._apis = {key: self._apis[key] for key in sorted(self._apis) if only is None or key in only}

    def _look_at(self, api: AdminApi, urls: Mapping[str, float | None]) -> dict[str, ClientFailed]:
        asks = {url: partial(rest.cluster_status, api.at(url, seconds)) for url, seconds in urls.items()}
        answers, failures = together(asks)
        for url, found in answers.items():
            if isinstance(found, dict) and found.get("cluster_id") == self._cluster_id:
                self.statuses.setdefault(found["node_id"], found)
                self._apis.setdefault(found["node_id"], api.at(url))
        return failures

    def ask(self, question: Callable[[int, AdminApi], Any]) -> dict[int, Any]:
        """Asks all nodes in parallel. A failing node stays in `missing`. Raises ClientFailed if all fail."""
        answers, failures = together({key: partial(question, key, api) for key, api in self._apis.items()})
        self.missing |= failures
        self._apis = {key: self._apis[key] for key in answers}
        if not answers:
            raise next(iter((failures or self.missing).values()))
        return answers

    def by_time(self, events: Mapping[int, Iterable[Item]]) -> list[Item]:
        """Merges these nodes' audit events into one list, ordered by time.

        In a cluster, each event gets the field `node`.
        """
        return list(by_time(events, "node" if self.clustered else None))


def by_time(trails: Mapping[Key, Iterable[Item]], label: str | None) -> Iterator[Item]:
    """Merges several audit logs by time.

    Each keeps its own order, even where its clock was set back. With a `label`, each event gets a field of
    that name, which says which log it is from.
    """

    def labelled(key: Key) -> Iterable[Item]:
        return trails[key] if label is None else (event | {label: key} for event in trails[key])

    return heapq.merge(*map(labelled, trails), key=lambda event: str(event.get("timestamp")))


def together(asks: Mapping[Key, Callable[[], Any]]) -> tuple[dict[Key, Any], dict[Key, ClientFailed]]:
    """Makes the calls in parallel, and returns their answers and their failures."""
    answers, failures = {}, {}
    threads = ThreadPoolExecutor(THREADS_MAX)
    try:
        for key, future in {key: threads.submit(ask) for key, ask in asks.items()}.items():
            try:
                answers[key] = future.result()
            except ClientFailed as failure:
                failures[key] = failure
    finally:
        threads.shutdown(wait=False, cancel_futures=True)
    return answers, failures
