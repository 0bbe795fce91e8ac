"""Builds the console when a browser first asks for it, and answers the questions of other nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING

from rivven.app.credential_expiry import follow_sources
from rivven.app.process_tuning import freeze_late_imports
from rivven.app.services import Services
from rivven.background.usage_history import Recorder
from rivven.cluster.node_reports import ReadHistory
from rivven.cluster.peer_interfaces import Buffers, Call
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.services import AdminServices
from rivven.http.relay.audit_questions import AuditFiles, FindTokens, ReadAudit, SearchAudit, VerifyAudit
from rivven.http.relay.relayed_requests import RelayedRequests
from rivven.http.relay.session_questions import EndSession, ListSessions, end_session, list_sessions
from rivven.http.relay.source_reports import KeepSource
from rivven.telemetry.source_status import SourceBoard

if TYPE_CHECKING:
    from rivven.http.admin.authentication import RequestAuthentication
    from rivven.http.admin.dispatch import AdminDispatch
    from rivven.http.admin.routes import AnyRoute
    from rivven.http.console.application import Console


class ConsoleParts:
    def __init__(self, s: Services) -> None:
        self._s = s
        self._console: Console | None = None
        self.source_board = cache(partial(_source_board, s))
        recorder = Recorder(s)
        if s.links is not None or (s.config.admin and s.config.admin.serves_console):
            s.tasks.spawn(recorder.run(), "history for the console")
        self._add_handlers(recorder)
        if s.links is not None:
            s.links.serve(Call.CONSOLE, lambda _peer, request: self._serve(request))

    def _add_handlers(self, recorder: Recorder) -> None:
        s = self._s
        audit_files = AuditFiles(s.trail, s.auditing.paths, s.console_workers)
        for handling in (
            *RelayedRequests(s.config.node.id, s.kafka).handlings(),
            ReadHistory.answered_by(lambda asked: recorder.charts(asked.key, asked.from_ms)),
            KeepSource.answered_by(lambda told: self.source_board().keep(told.key, told.facts)),
            ListSessions.answered_by(lambda asked: list_sessions(s.sessions, asked)),
            EndSession.answered_by(lambda asked: end_session(s.sessions, s.trail, asked)),
            SearchAudit.answered_by(audit_files.search),
            FindTokens.answered_by(audit_files.find_tokens),
            ReadAudit.answered_by(audit_files.read),
            VerifyAudit.answered_by(audit_files.verify),
        ):
            s.questions.add(handling)

    def _serve(self, request: memoryview) -> Awaitable[Buffers]:
        """Answers another node's question.

        A node that is cut off from the metadata quorum refuses, because its ACLs may be stale.
        """
        if self._s.cluster is not None and not self._s.cluster.serving:
            reason = f"node {self._s.config.node.id} is cut off from the cluster"
            raise RivvenError(reason, ErrorCode.BROKER_NOT_AVAILABLE)
        return self._s.questions.serve(request)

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
    def exists(realm: str, number: int) -> bool:
        return (found := s.metadata.image.realms.find(realm)) is not None and found.number == number

    board = SourceBoard(s.clock.monotonic, exists)
    s.metrics.refreshers.append(partial(board.show_in, s.metrics))
    follow_sources(s, board)
    return board
