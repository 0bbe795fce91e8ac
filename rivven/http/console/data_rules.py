"""How the console calls data rules. `features.data_rules.console` implements this interface."""

from __future__ import annotations

from typing import Any, NamedTuple, Protocol

from rivven.http.admin.routes import AdminRequest, AnyRoute
from rivven.rights.authorizer import Subject


class ReaderView(NamedTuple):
    """The rights and masks with which a caller previews a topic as another reader would see it."""

    subject: Subject
    """The caller, without the right to lift the reader's masks."""
    may_read: bool
    masks: list[str]
    own_masks: list[str]
    """The masks that the reader may lift, but the caller may not."""
    imported: bool
    disabled: bool
    groups_unknown: str
    """Why the reader's groups cannot be known, or ""."""


class ConsoleRules(Protocol):
    def routes(self) -> list[AnyRoute]: ...
    async def view_as(self, call: AdminRequest, reader: str) -> ReaderView: ...

    async def masks(self, call: AdminRequest, topic: str) -> dict[str, Any]:
        """The Admin API's answer about the masks of a topic that the caller may read."""
