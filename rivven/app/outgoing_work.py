"""Decides whether this node does work that has effects, or makes claims, beyond its own directories.

Only a rehearsal does not. It has production's metadata, and so production's bridges, orders and key names.

| work                                           | what keeps it from a rehearsal                         |
|------------------------------------------------|--------------------------------------------------------|
| peers, audit outputs, traces, clients' metrics | `config.rehearsal` takes them out of the configuration |
| each `Work` below                              | whoever starts it asks `OutgoingWork`                  |
| changes through the Admin API                  | `rehearsal_routes` refuses all but those it knows      |
| writes through a link in a copy of the disks   | `rehearsed_copy` refuses such a copy                   |

A rehearsal still reads the bucket, wraps and unwraps at a key service, and asks identity providers, because
records and logins need that. `tests/architecture/test_outgoing_work.py` fails for a new module that connects
to anything, and for a new key of a machine's configuration, until it says what a rehearsal does with it.
"""

from __future__ import annotations

import logging
from enum import Enum
from typing import Final

from rivven.config.models import Config
from rivven.errors import OnlyARehearsal
from rivven.protocol.namespaces import strip_namespace_prefix

SOURCE_ID_PREFIX: Final = "connect."
"""How the transactional id of a source begins."""

_log = logging.getLogger("rivven.app")


class Work(Enum):
    """The kinds of outgoing work. A value completes the sentence "This node is a rehearsal, which ..."."""

    BUCKET_WRITES = "changes nothing in the bucket"
    BRIDGES = "runs no bridge"
    SOURCES = "runs no source"
    """A source would confirm changes to production's database, which then never sends them to production."""
    KEY_CHANGES = "changes and destroys no key"
    ERASURES = "erases nothing"
    """An erasure would certify that records are gone, which production and the bucket still have."""


class OutgoingWork:
    """Answers for one node whether it does each kind of `Work`."""

    def __init__(self, config: Config) -> None:
        self._held = frozenset(Work if config.rehearsal else ())

    def allows(self, work: Work) -> bool:
        return work not in self._held

    def require(self, work: Work) -> None:
        """Raises OnlyARehearsal unless this node does the work."""
        if not self.allows(work):
            raise refusal_of(work)

    def allows_transactional_id(self, stored: str) -> bool:
        """Whether a producer may use this id. A source runs beside the broker, and takes its id before it
        changes anything in its database.
        """
        if self.allows(Work.SOURCES) or not strip_namespace_prefix(stored).startswith(SOURCE_ID_PREFIX):
            return True
        _log.warning("the transactional id %r is refused: %s", stored, refusal_of(Work.SOURCES))
        return False


def refusal_of(work: Work) -> OnlyARehearsal:
    return OnlyARehearsal(f"this node is a rehearsal, which {work.value}")
