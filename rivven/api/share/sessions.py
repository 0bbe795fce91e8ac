"""Share sessions: the partitions that a member fetches from this node, and the order of its requests."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from rivven.core.shares import tenant_of_holder
from rivven.errors import ErrorCode, RivvenError
from rivven.groups.share.commands import Place

OPEN, CLOSE = 0, -1
EPOCH_MAX = (1 << 31) - 1

PARTITIONS_MAX = 20_000
"""Partitions in one session or one request."""

ALL_PARTITIONS_MAX = 500_000

Key = tuple[object, str, str]
"""The principal, the group and the member."""


@dataclass(slots=True, eq=False)
class ShareSession:
    connection_id: str
    epoch: int = OPEN
    places: dict[Place, None] = field(default_factory=dict)
    """The session's partitions, with the one that delivered records longest ago first."""
    served: set[Place] = field(default_factory=set)
    """The partitions in which the member may hold locks, even if it no longer fetches from them."""


class ShareSessions:
    def __init__(self, sessions_max: int) -> None:
        self._sessions_max = sessions_max
        self._sessions: dict[Key, ShareSession] = {}

    def advance(self, key: Key, epoch: int, connection_id: str) -> ShareSession:
        """Returns a request's session with its epoch advanced. Call `keep` afterwards to store a new one."""
        session = self._sessions.get(key)
        if epoch == OPEN:
            session = ShareSession(connection_id)
            self._end(key)
        elif session is None:
            raise RivvenError("there is no such share session", ErrorCode.SHARE_SESSION_NOT_FOUND)
        elif epoch == CLOSE:
            self._end(key)
            return session
        elif epoch != session.epoch:
            raise RivvenError(f"the next epoch is {session.epoch}", ErrorCode.INVALID_SHARE_SESSION_EPOCH)
        session.epoch, session.connection_id = epoch % EPOCH_MAX + 1, connection_id
        return session

    def keep(self, key: Key, session: ShareSession, connected: Callable[[], Collection[str]]) -> None:
        """Find room for a session that is new or has grown.

        Sessions without a connection give way first, and then those of the user who has the most.
        """
        self._sessions[key] = session
        if self._usage():
            live = connected()
            for gone in [each for each, held in self._sessions.items() if held.connection_id not in live]:
                self._end(gone)
        fits = len(session.places) <= PARTITIONS_MAX
        while fits and (usage := self._usage()):
            ((greediest, most),) = usage.most_common(1)
            if fits := most > usage[_party(key)]:
                self._end(next(each for each in self._sessions if _party(each) == greediest))
        if not fits:
            self._end(key)
            raise RivvenError("there is no room for this session", ErrorCode.SHARE_SESSION_LIMIT_REACHED)

    def _usage(self) -> Counter[object]:
        """Returns each user's usage of the limit that is exceeded, or nothing if none is exceeded."""
        if len(self._sessions) > self._sessions_max:
            return Counter[object](map(_party, self._sessions))
        usage = Counter[object]()
        if sum(len(session.places) for session in self._sessions.values()) > ALL_PARTITIONS_MAX:
            for key, session in self._sessions.items():
                usage[_party(key)] += len(session.places)
        return usage

    def _end(self, key: Key) -> None:
        if session := self._sessions.pop(key, None):
            session.epoch = CLOSE


def _party(key: Key) -> object:
    """Returns whom a session is charged to: its tenant, or else its principal."""
    return tenant_of_holder(key[0]) or key[0]
