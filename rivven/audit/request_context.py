"""Remembers the current request, so that its number need not be passed to every function.

The number is set when a request begins, and the trail reads it when it records an event.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final, Protocol

from rivven.audit.events import Asking


class AuditedRequest(Protocol):
    """A request as the audit trail sees it. Its id is built only when an audit event needs it."""

    @property
    def request_id(self) -> str: ...
    @property
    def subject(self) -> Asking | None: ...


CURRENT: Final[ContextVar[AuditedRequest | None]] = ContextVar("rivven_audit_request", default=None)
"""The request that runs in this context; set by whoever accepts one."""


def current_request_id() -> str:
    """The id of the running request, empty outside of one."""
    request = CURRENT.get()
    return request.request_id if request is not None else ""
