"""Builds the console's parts when a browser or another node first asks for them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING, Any

from rivven.app.history import Recorder
from rivven.app.process import settle_late_imports
from rivven.app.services import Services
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.services import AdminServices
from rivven.protocol.namespaces import looks_stored

if TYPE_CHECKING:
    from rivven.cluster.links import Buffers, Membership
    from rivven.features.caches.index import CacheIndexes
    from rivven.features.caches.service import CacheEntry
    from rivven.features.data_rules.dry_run import RuleTrial
    from rivven.features.data_rules.pii_search import PiiSearch
    from rivven.features.data_rules.review import RuleReview
    from rivven.http.admin.authentication import RequestAuthentication
    from rivven.http.admin.dispatch import AdminDispatch
    from rivven.http.admin.routes import AdminRequest, Route
    from rivven.http.console.application import Console
    from rivven.http.relay.kafka import Kafka
    from rivven.http.relay.nodes import ConsoleNodes
    from rivven.rights.explain import Explainer
    from rivven.telemetry.source_board import SourceBoard

LOADING_TRIES = 50


class ConsoleParts:
    """A node answers the consoles of other nodes even if it has none itself."""

    def __init__(self, s: Services, stops_with: Membership | None) -> None:
        """`stops_with` is given under ``cluster.isolated: stop``."""
        self._config, self._metadata = s.config, s.metadata
        recorder = Recorder(s)
        if s.links is not None or (s.config.admin and s.config.admin.serves_console):
            s.tasks.spawn(recorder.run(), "history for the console")
        self._oidc = s.oidc
        self._arguments = (
            s.config.node.id,
            s.links,
            s.kafka,
            s.sessions,
            s.trail,
            s.auditing.paths,
            s.tls.expiry.ends,
            s.metrics.worker_start_failed,
            partial(_ids_like_stored_names, s),
            cache(partial(_cache_indexes, s)),
            s.data_rules.findings,
            recorder.charts,
            s.transactions,
            cache(partial(_source_board, s)),
        )
        self._data_rules = s.data_rules
        self._metadata = s.metadata
        self._rules_of, self._rules_tried = s.data_rules.of, s.data_rules.tried
        self._made: list[ConsoleNodes] = []
        self._console: Console | None = None
        self._stops_with = stops_with
        if s.links is not None:
            from rivven.cluster.links import Call

            s.links.serve(Call.CONSOLE, lambda _peer, request: self._serve(request))

    def _serve(self, request: memoryview) -> Awaitable[Buffers]:
        """A node that has lost the voters may still be reached by another, and would judge by old rules."""
        if self._stops_with is not None and self._stops_with.isolated:
            reason = f"node {self._stops_with.node_id} is cut off from the cluster"
            raise RivvenError(reason, ErrorCode.BROKER_NOT_AVAILABLE)
        return self._nodes().serve(request)

    async def verify_trail(self) -> dict[str, Any]:
        """The Admin API shares the console's worker processes. Raises RivvenError."""
        from rivven.http.relay.nodes import VerifyAudit

        report: dict[str, Any] = await self._nodes().ask(self._config.node.id, VerifyAudit())
        return report

    def cache_entry(self, call: AdminRequest, key: bytes) -> CacheEntry:
        """Caches reach a partition's leader as the console does."""
        from rivven.features.caches.service import CacheEntry

        return CacheEntry(self._kafka, self._nodes(), call, key, self._rules_of)

    def rule_review(self) -> RuleReview:
        from rivven.features.data_rules.review import RuleReview

        return RuleReview(self._kafka, self._nodes().workers, self._rules_tried)

    def relays(self) -> tuple[Kafka, ConsoleNodes]:
        return self._kafka, self._nodes()

    def pii_search(self) -> PiiSearch:
        from rivven.features.data_rules.pii_search import PiiSearch

        return PiiSearch(self._kafka, self._nodes(), self._data_rules.of, self._data_rules.given)

    def rule_trial(self, call: AdminRequest, explainer: Explainer) -> RuleTrial:
        from rivven.features.data_rules.dry_run import RuleTrial

        return RuleTrial(self._kafka, self._nodes().workers, self._rules_tried, call, explainer)

    @cached_property
    def _kafka(self) -> Kafka:
        from rivven.http.relay.kafka import Kafka

        return Kafka(self._nodes(), self._metadata)

    async def ids_like_stored_names(self) -> list[str]:
        """Raises RivvenError if a live node cannot answer."""
        from rivven.http.relay.nodes import ListIdsLikeStoredNames

        nodes = self._metadata.image.nodes.alive | {self._config.node.id}
        answers = await asyncio.gather(*(self._nodes().ask(node, ListIdsLikeStoredNames()) for node in nodes))
        return [name for answer in answers for name in answer]

    def build(
        self,
        admin_rows: Sequence[Route],
        services: AdminServices,
        authentication: RequestAuthentication,
        dispatch: AdminDispatch,
    ) -> Console:
        """Call it on a thread."""
        from rivven.http.console.application import Console
        from rivven.http.console.catalogue import console_routes
        from rivven.http.console.sso import SingleSignOn

        days = self._config.storage.encryption.key_rotation_days
        rows = console_routes(admin_rows, services, self._nodes(), days)
        sso = None
        if self._config.admin and (settings := self._config.admin.sso):
            sso = SingleSignOn(settings, self._oidc, authentication, services.clock, services.entropy)
        self._console = Console(rows, services, authentication, dispatch, sso)
        settle_late_imports()
        return self._console

    async def close(self) -> None:
        if self._console is not None:
            self._console.close()
        for nodes in self._made:
            await nodes.workers.close()

    def _nodes(self) -> ConsoleNodes:
        """If the loop and the building thread come here at once, both get the first that was made."""
        from rivven.http.relay.nodes import ConsoleNodes

        if not self._made:
            self._made.append(ConsoleNodes(*self._arguments))
        return self._made[0]


def _cache_indexes(s: Services) -> CacheIndexes:
    from rivven.features.caches.index import CacheIndexes

    return CacheIndexes(s.handles, s.metadata, s.clock, s.config.limits.cache_memory_bytes)


def _source_board(s: Services) -> SourceBoard:
    from rivven.telemetry.source_board import SourceBoard

    def exists(realm: str, number: int) -> bool:
        return (found := s.metadata.image.realms.find(realm)) is not None and found.number == number

    board = SourceBoard(s.clock.monotonic, exists)
    s.metrics.refreshers.append(partial(board.show_in, s.metrics))
    return board


async def _ids_like_stored_names(s: Services) -> list[str]:
    """The first few that this node coordinates. Right after a start, its coordinators still load."""
    for _ in range(LOADING_TRIES):
        with suppress(RivvenError):
            return await _coordinated_like_stored_names(s)
        await asyncio.sleep(0.1)
    return await _coordinated_like_stored_names(s)


async def _coordinated_like_stored_names(s: Services) -> list[str]:
    groups = [each.group_id for each in await s.groups.list_groups()]
    ids = [each.transactional_id for each in await s.transactions.list_transactions()]
    found = [f"group {name}" for name in groups if looks_stored(name)]
    return (found + [f"transactional id {name}" for name in ids if looks_stored(name)])[:10]
