"""Asks the Admin API of every node at once, also of those that count as down: they may only be cut off.

A URL need not lead to the node that advertises it: nodes in containers may all say 127.0.0.1, and a load
balancer chooses anew for each request. So a node is asked only at a URL where it, and no other, has given
its id. Every later request names the node too, so that another refuses it.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from rivven_client.admin import rest
from rivven_client.admin.http import OTHER_NODE_HINT, AdminApi
from rivven_client.failures import ClientFailed, FailureKind

if TYPE_CHECKING:
    from rivven_shared.admin_answers import ClusterInfo, NodeInfo, NodeUrl, NodeUrls

Item = dict[str, Any]

DOWN_SECONDS = 5.0
"""The timeout of the first request to a node that counts as down."""
THREADS_MAX = 32


class NodeFinder:
    """Finds the Admin API of each node of the cluster, so that all can be asked.

    `status` is the last answer that `api` got from ``GET /v1/cluster``. With `only`, just those nodes are
    looked for. It works for a single node too. Tenants have another route with the nodes, `status_of`.
    """

    def __init__(
        self,
        api: AdminApi,
        status: ClusterInfo | NodeUrls,
        only: Collection[int] | None = None,
        status_of: Callable[[AdminApi], ClusterInfo | NodeUrls] | None = None,
    ) -> None:
        own = status["node_id"]
        self.clustered = bool(status.get("clustered"))
        self.statuses = {own: cast("ClusterInfo", status)}
        """What each node that answers says about the cluster. With `status_of`, it has only the nodes."""
        self.apis: dict[int, AdminApi] = {}
        """By node id: a client for that very node."""
        self.missing: dict[int, ClientFailed] = {}
        """By node id: why a node does not answer."""
        self._status_of = status_of or rest.cluster_status
        self._cluster_id = status.get("cluster_id")
        self._answered_at = {api.url.rstrip("/"): {own}}
        nodes = members(status)
        if unknown := set(only or ()) - {own, *nodes}:
            raise ClientFailed(f"there is no node {min(unknown)}", FailureKind.NOT_FOUND)
        if nodes.keys() <= {own}:
            self.apis[own] = api.at(api.url)
            return
        advertised = {own: ""} | {key: node["admin"].rstrip("/") for key, node in nodes.items()}
        wanted = {key: url for key, url in sorted(advertised.items()) if only is None or key in only}
        # The first node has answered already, so its advertised URL is not worth a long wait.
        briefly = {own, *(key for key, node in nodes.items() if node["state"] == "down")}
        self._find_node_urls(api, wanted, briefly)

    def _find_node_urls(self, api: AdminApi, advertised: Mapping[int, str], briefly: Collection[int]) -> None:
        timeouts = {url: DOWN_SECONDS if key in briefly else None for key, url in advertised.items() if url}
        failures = self._identify_nodes_at(api, timeouts)
        if not all(self._url_reaches_node(url, key) for key, url in advertised.items()):
            # The profile may have a URL that the node does not advertise.
            untried = {url.rstrip("/") for url in api.urls} - timeouts.keys()
            self._identify_nodes_at(api, dict.fromkeys(sorted(untried), DOWN_SECONDS))
        for key, own_url in advertised.items():
            usable = [url for url in (own_url, *self._answered_at) if self._url_reaches_node(url, key)]
            if usable:
                self.apis[key] = api.at(usable[0]).for_node(key)
                continue
            reason = f"another node answers at {own_url}" if own_url else "it has no Admin API"
            self.missing[key] = failures.get(own_url) or ClientFailed(reason, FailureKind.UNREACHABLE)
            if own_url and self.missing[key].kind in (FailureKind.UNREACHABLE, FailureKind.TIMEOUT):
                self.missing[key].hint = OTHER_NODE_HINT

    def _url_reaches_node(self, url: str, node: int) -> bool:
        return self._answered_at.get(url) == {node}

    def _identify_nodes_at(self, api: AdminApi, urls: Mapping[str, float | None]) -> dict[str, ClientFailed]:
        asks = {url: partial(self._status_of, api.at(url, seconds)) for url, seconds in urls.items()}
        answers, failures = call_in_parallel(asks)
        for url, found in answers.items():
            if isinstance(found, dict) and "node_id" in found and found.get("cluster_id") == self._cluster_id:
                self.statuses.setdefault(found["node_id"], cast("ClusterInfo", found))
                self._answered_at.setdefault(url, set()).add(found["node_id"])
        return failures

    def ask[Answer](self, question: Callable[[int, AdminApi], Answer]) -> dict[int, Answer]:
        """Asks all nodes in parallel. A failing node stays in `missing`. Raises ClientFailed if all fail."""
        answers, failures = call_in_parallel(
            {key: partial(question, key, api) for key, api in self.apis.items()}
        )
        self.missing |= failures
        self.apis = {key: self.apis[key] for key in answers}
        if not answers:
            raise next(iter((failures or self.missing).values()))
        return answers

    def by_time(self, events: Mapping[int, Iterable[Item]]) -> list[Item]:
        """Merges these nodes' audit events into one list, ordered by time.

        In a cluster, each event gets the field `node`.
        """
        return list(by_time(events, "node" if self.clustered else None))


def members(status: ClusterInfo | NodeUrls) -> dict[int, NodeInfo | NodeUrl]:
    """The nodes that may hold something: all but those that have never run, or wait for a new disk."""
    nodes: Sequence[NodeInfo | NodeUrl] = status.get("nodes", ())
    return {node["id"]: node for node in nodes if is_member(node)}


def is_member(node: NodeInfo | NodeUrl) -> bool:
    """Whether a node has joined the cluster, and still has its disk."""
    return node["state"] != "replaced" and node.get("version") != ""


def by_time[Key](trails: Mapping[Key, Iterable[Item]], label: str | None) -> Iterator[Item]:
    """Merges several audit logs by time.

    Each keeps its own order, even where its clock was set back. With a `label`, each event gets a field of
    that name, which says which log it is from.
    """

    def labelled_events(key: Key) -> Iterable[Item]:
        return trails[key] if label is None else (event | {label: key} for event in trails[key])

    return heapq.merge(*map(labelled_events, trails), key=lambda event: str(event.get("timestamp")))


def call_in_parallel[Key, Answer](
    asks: Mapping[Key, Callable[[], Answer]],
) -> tuple[dict[Key, Answer], dict[Key, ClientFailed]]:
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
