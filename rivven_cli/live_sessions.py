"""The sessions of clients on all nodes. Each node knows only its own, so ids in a cluster are NODE/NUMBER."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rivven_cli.every_node import EveryNode
from rivven_cli.session import CliSession
from rivven_client.admin import rest

if TYPE_CHECKING:
    from rivven_shared.admin_answers import SessionInfo


class LiveSessions(EveryNode):
    def __init__(self, session: CliSession) -> None:
        super().__init__(session, "sessions")

    def fetch(self) -> list[SessionInfo]:
        return [
            live | {"id": prefix + live["id"]}
            for prefix, own in self.listings(rest.list_sessions).items()
            for live in sorted(own, key=lambda live: (live["connected_at_ms"], len(live["id"]), live["id"]))
        ]

    def not_ended(self, ids: list[str]) -> list[str]:
        """Returns those of the sessions that are still open, or whose node does not answer."""
        if not ids:
            return []
        answers = self.listings(rest.list_sessions)
        still_open = {prefix + live["id"] for prefix, own in answers.items() for live in own}
        return [each for each in ids if each in still_open or each[: each.rfind("/") + 1] not in answers]

    def end(self, session_id: str) -> None:
        node, slash, number = session_id.rpartition("/")
        rest.end_session(self._admin(node + slash) if slash else self._session.admin, number)
