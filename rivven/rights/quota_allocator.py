"""Divides tenants' rate quotas among the nodes, from the usage that nodes report to the controller each
second (ADR 0024). Pure.

A tenant or namespace is identified here by its number, which is never reused. Shares are fractions of a
quota, so a changed quota takes effect at once. The allocator's state is in memory only: a new controller
rebuilds it from the reports.

A node sends a `UsageReport`, and `QuotaAllocator.take` answers with a `UsageGrant`. A report has *rates*,
such as produced bytes per second, and *figures*: counters, and amounts held such as storage. The grant has
the node's share of each rate, and the amounts that the other nodes hold. Both carry only what has changed, so
a report for another allocator is refused, and the node then sends everything.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from typing import Final

from msgspec import Struct

HEADROOM: Final = 1.1
"""The factor by which the quota share that a node asks for exceeds its usage, if it throttled no client."""

RESERVE: Final = 0.01
"""This part of a quota is spread over the nodes, so that none is left with a rate of zero."""

PATIENCE_S: Final = 3.0
"""How long a new controller waits for every node's first report before it grants shares."""


Figures = dict[str, float]
"""The usage counters and totals of one tenant or namespace on one node, by name. Zero values are omitted."""

ByRealm = dict[int, dict[int, Figures]]
"""Usage counters and totals, by the number of the tenant or namespace and then by node id."""


class RateUse(Struct, frozen=True, array_like=True):
    """One node's usage of one rate quota of a tenant or namespace."""

    used: float
    """The node's usage since its last report, as a fraction of the whole quota."""
    throttled: bool
    share: float
    """The fraction of the quota that the node holds now. A new controller needs it, and so does a controller
    whose last grant was lost.
    """


class UsageReport(Struct, frozen=True):
    """A node's periodic usage report to the controller.

    `book` is the name of the allocator that answered last. `figures` has the usage of the tenants and
    namespaces that changed since that answer, or of all if `book` is empty.
    """

    book: str
    seen: int
    """The version of the controller's usage records up to which this node has received the other nodes'
    totals.
    """
    rates: dict[int, dict[str, RateUse]]
    figures: dict[int, Figures]


class UsageGrant(Struct, frozen=True):
    """The controller's answer to a `UsageReport`, with the node's new quota shares. `book` is the allocator's
    name; if it is empty, the node must send a full report.
    """

    book: str
    version: int = 0
    shares: dict[int, dict[str, float]] = {}
    elsewhere: dict[int, Figures] = {}
    """For each tenant or namespace whose totals have changed, the totals summed over all other nodes."""
    whole: bool = False
    """Whether `elsewhere` is a full snapshot rather than a delta."""


def divide_fairly[K: Hashable](amount: float, demands: Mapping[K, float]) -> dict[K, float]:
    """Returns a max-min fair division of `amount`: equal parts, with the surplus of small demands going to
    the larger demands.
    """
    parts: dict[K, float] = {}
    for key in sorted(demands, key=demands.__getitem__):
        parts[key] = min(demands[key], amount / (len(demands) - len(parts)))
        amount -= parts[key]
    return parts


class QuotaAllocator:
    """The controller's record of all nodes' usage, from which it computes each node's share of a quota.

    `name` is unique to this instance, so that nodes notice a new controller. `sums` names the figures whose
    totals are sent back to the nodes.
    """

    def __init__(self, name: str, sums: Collection[str], now: float) -> None:
        self._name = name
        self._sums = sums
        self._opened = now
        self._reported: dict[int, Collection[tuple[int, str]]] = {}
        """The rates in the last report of each node."""
        self._rates: dict[tuple[int, str], dict[int, RateUse]] = {}
        self._figures: ByRealm = {}
        self._version = 0
        self._changed: dict[int, int] = {}
        """For each tenant or namespace, the allocator's version at which its totals last changed, the oldest
        first.
        """

    def take(self, node: int, report: UsageReport, alive: Collection[int], now: float) -> UsageGrant:
        """Record a node's report and return its grant. A node that stops reporting keeps its shares while it
        is in `alive`.
        """
        for gone in [each for each in self._reported if each not in alive and each != node]:
            self._forget(gone)
        if not report.book:
            self._forget(node)
        elif report.book != self._name or node not in self._reported:
            return UsageGrant("")
        self._record_rates(node, report.rates)
        for realm, figures in report.figures.items():
            self._record_figures(node, realm, figures)
        seen = report.seen if report.book else 0
        if not self.is_complete(alive, now):
            return UsageGrant(self._name, seen)
        nodes = max(len(alive), 1)
        # A live node that this allocator has not heard from may still hold any share.
        most = 1.0 if self._have_all_reported(alive) else 1.0 / nodes
        shares = {
            realm: {quota: self._grant(node, self._rates[realm, quota], nodes, most) for quota in uses}
            for realm, uses in report.rates.items()
        }
        return UsageGrant(
            self._name, self._version, shares, self._other_nodes_totals(node, seen), whole=not seen
        )

    def figures_of(self, realms: Collection[int]) -> ByRealm:
        """Returns the last reported usage of these tenants and namespaces, by their number and then by node
        id.
        """
        return {realm: dict(self._figures[realm]) for realm in realms if realm in self._figures}

    def is_complete(self, alive: Collection[int], now: float) -> bool:
        """Whether every live node has reported, or `PATIENCE_S` has passed."""
        return now - self._opened >= PATIENCE_S or self._have_all_reported(alive)

    def _have_all_reported(self, nodes: Collection[int]) -> bool:
        return all(each in self._reported for each in nodes)

    def _grant(self, node: int, uses: dict[int, RateUse], nodes: int, most: float) -> float:
        """Returns a node's new share. It grows only by the fraction that no other node holds, so that the
        shares do not add up to more than the quota, and it does not grow beyond `most`.
        """
        own = uses[node]
        least = RESERVE / nodes
        demands = {each: 1.0 if use.throttled else use.used * HEADROOM + least for each, use in uses.items()}
        parts = divide_fairly(1.0, demands)
        # What nobody asks for is spread evenly, so that any node can speed up before its next report.
        fair = parts[node] + (1.0 - sum(parts.values())) / len(parts)
        free = 1.0 - sum(use.share for each, use in uses.items() if each != node)
        ceiling = max(min(free, most), own.share)
        share = max(min(fair, ceiling), least)
        uses[node] = RateUse(own.used, own.throttled, share)
        return share

    def _other_nodes_totals(self, node: int, seen: int) -> dict[int, Figures]:
        """Returns the other nodes' totals, for each tenant or namespace whose totals changed after version
        `seen`.
        """
        found: dict[int, Figures] = {}
        for realm, version in reversed(self._changed.items()):
            if version <= seen:
                break
            others = [figures for each, figures in self._figures.get(realm, {}).items() if each != node]
            totals = ((name, sum(figures.get(name, 0) for figures in others)) for name in self._sums)
            found[realm] = {name: total for name, total in totals if total}
        return found

    def _record_rates(self, node: int, rates: Mapping[int, Mapping[str, RateUse]]) -> None:
        for key in self._reported.get(node, ()):
            del self._rates[key][node]
            if not self._rates[key]:
                del self._rates[key]
        self._reported[node] = keys = [(realm, quota) for realm, uses in rates.items() for quota in uses]
        for realm, quota in keys:
            self._rates.setdefault((realm, quota), {})[node] = rates[realm][quota]

    def _record_figures(self, node: int, realm: int, figures: Figures) -> None:
        by_node = self._figures.setdefault(realm, {})
        before = by_node.pop(node, {})
        if figures:
            by_node[node] = figures
        elif not by_node:
            del self._figures[realm]
        if any(before.get(name) != figures.get(name) for name in self._sums):
            self._version += 1
            self._changed.pop(realm, None)
            self._changed[realm] = self._version

    def _forget(self, node: int) -> None:
        self._record_rates(node, {})
        del self._reported[node]
        for realm in [realm for realm, by_node in self._figures.items() if node in by_node]:
            self._record_figures(node, realm, {})
