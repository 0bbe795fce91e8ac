"""Takes the changes of one request through the audit trail, from their intents to their results.

Most are written twice, and refused if their user's share of the trail is used up (`flood_guard`). There are
two exceptions: routine repeats are counted (`repeated_changes`), and a request that only takes access away is
*spared* that refusal.
"""

from __future__ import annotations

from dataclasses import replace

from rivven.audit.change_classification import may_give_access, takes_access_away
from rivven.audit.events import FAILURE, INTENT, AuditEvent
from rivven.audit.repeated_change_counts import (
    ResourceChange,
    group_by_resource,
    merge_intent_details,
    resource_key,
)
from rivven.audit.trail import AuditTrail
from rivven.core.time_slices import iterate_with_pauses


class RecordedRequest:
    """Call `announce` before the handler, and then either `conclude` or `abandon`."""

    def __init__(self, trail: AuditTrail) -> None:
        self._trail = trail
        self._changes: list[ResourceChange] = []
        self._spared = False
        self._may_grant = False
        self._metadata_version: object = None

    async def announce(self, intents: list[AuditEvent]) -> None:
        """Stores the intents. Raises AuditUnavailable, and then the changes must not be made."""
        trail = self._trail
        due: list[AuditEvent] = []
        async for of_resource in iterate_with_pauses(group_by_resource(intents).values()):
            change = trail.repeats.begin(of_resource)
            if trail.impaired:
                change.held_back = False  # A repeat is refused like any change that cannot be recorded.
            if not change.held_back:
                due += of_resource
            self._changes.append(change)
        self._spared = all(map(takes_access_away, intents)) and any(map(trail.must_wait, due))
        if self._spared and (grant := next(filter(may_give_access, intents), None)):
            self._may_grant = True
            self._spared = not trail.must_wait(replace(grant, spared=True, may_grant=True))
        await trail.intent(*self._mark_spared(due))
        self._metadata_version = trail.metadata_version()

    async def conclude(self, results: list[AuditEvent]) -> None:
        """Stores or counts the results. Raises AuditUnavailable."""
        trail = self._trail
        # Another request's change counts too, which only costs two lines that were not needed.
        changed = trail.metadata_version() != self._metadata_version
        left = group_by_resource(results)
        due: list[AuditEvent] = []
        # This must not pause: a cancellation would lose the lines of changes that have been made.
        for change in self._changes:
            own = left.pop(resource_key(change.intents[0]), [])
            if self._spared:  # Their intents may have been counted without names.
                own = merge_intent_details(change.intents, own)
            if self._spared and not change.held_back:
                change.key = None  # The counts of new series would be a way around the share.
            due += trail.repeats.end(change, own, metadata_changed=changed)
        for others in left.values():  # Such as a topic that the request has named by its id.
            due += trail.repeats.end(ResourceChange(others, None, False), others, metadata_changed=True)
        lines = self._mark_spared(due)
        if self._may_grant and changed:
            lines = [replace(line, may_grant=_is_spared_effect(line)) for line in lines]
        await trail.result(*lines)

    def abandon(self, results: list[AuditEvent]) -> None:
        """Queues the results of a cancelled request, after the intents that were held back."""
        due: list[AuditEvent] = []
        for change in self._changes:
            due += self._trail.repeats.end(change, [], metadata_changed=True)
        for event in self._mark_spared(due + results):
            self._trail.event(event)

    def _mark_spared(self, events: list[AuditEvent]) -> list[AuditEvent]:
        if not self._spared:
            return events
        # A count of purges, which belongs to no request, must keep its offsets.
        return [replace(event, spared=bool(event.request_id)) for event in events]


def _is_spared_effect(line: AuditEvent) -> bool:
    return line.spared and line.result not in (INTENT, FAILURE)
