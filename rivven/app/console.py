"""Builds the console when a browser first asks for it, and answers the consoles of other nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from rivven.app.credential_expiry import follow_sources
from rivven.app.process_tuning import freeze_late_imports
from rivven.app.services import Services
from rivven.app.usage_history import Recorder
from rivven.cluster.peer_interfaces import Buffers, Call
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.services import AdminServices

if TYPE_CHECKING:
    from rivven.http.admin.authentication import RequestAuthentication
    from rivven.http.admin.dispatch import AdminDispatch
    from rivven.http.admin.routes import AnyRoute
    from rivven.http.console.application import Console
    from rivven.telemetry.source_status import SourceBoard


class ConsoleParts:
    def __init__(self, s: Services) -> None:
        self._s = s
        self._console: Console | None = None
        self.source_board = cache(partial(_source_board, s))
        recorder = Recorder(s)
        if s.links is not None or (s.config.admin and s.config.admin.serves_console):
            s.tasks.spawn(recorder.run(), "history for the console")
        s.relay_handlers["history"] = lambda asked: recorder.charts(asked.key, asked.from_ms)
        s.relay_handlers["source"] = lambda told: self.source_board().keep(told.key, told.facts)
        if s.links is not None:
            s.links.serve(Call.CONSOLE, lambda _peer, request: self._serve(request))

    def _serve(self, request: memoryview) -> Awaitable[Buffers]:
        """Answers a request from another node's console.

        A node that is cut off from the metadata quorum refuses, because its ACLs may be stale.
        """
        if self._s.cluster is not None and not self._s.cluster.serving:
            reason = f"node {self._s.config.node.id} is cut off from the cluster"
            raise RivvenError(reason, ErrorCode.BROKER_NOT_AVAILABLE)
        if self._s.questions.knows(request):
            return self._s.questions.serve(request)
        return self._s.node_relay.serve(request)

    async def verify_trail(self) -> dict[str, Any]:
        """Verifies this node's audit trail in one of the relay's worker processes. Raises RivvenError."""
        from rivven.http.relay.console_node_calls import VerifyAudit

        report: dict[str, Any] = await self._s.node_relay.ask(self._s.config.node.id, VerifyAudit())
        return report

    def build(
        self,
        rows: Sequence[AnyRoute],
        services: AdminServices,
        authentication: RequestAuthentication,
        dispatch: AdminDispatch,
    ) -> Console:
        """Build the console. Call this on a thread, because it imports the console's modules."""
        from rivven.http.console.application import Console
        from rivven.http.console.sso import SingleSignOn

        admin, sso = self._s.config.admin, None
        if admin and admin.sso:
            sso = SingleSignOn(admin.sso, self._s.oidc, authentication, services.clock, services.entropy)
        self._console = Console(rows, services, authentication, dispatch, sso)
        freeze_late_imports()
        return self._console

    def close(self) -> None:
        if self._console is not None:
            self._console.close()


def _source_board(s: Services) -> SourceBoard:
    from rivven.telemetry.source_status import SourceBoard

    def exists(realm: str, number: int) -> bool:
        return (found := s.metadata.image.realms.find(realm)) is not None and found.number == number

    board = SourceBoard(s.clock.monotonic, exists)
    s.metrics.refreshers.append(partial(board.show_in, s.metrics))
    follow_sources(s, board)
    return board
