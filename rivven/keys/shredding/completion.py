"""Completes pending erasure certificates, once the provider has destroyed their last KEK.

It runs on the event loop and only polls. A cancelled destruction is reported but not requested again, because
the person who cancelled it at the provider had a reason.
"""

from __future__ import annotations

import asyncio
import logging
import uuid
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from rivven.audit.events import FAILURE, SUCCESS, AuditEvent
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.core.tasks import Tasks
from rivven.errors import RivvenError
from rivven.keys.operations import CertificateEntry
from rivven.keys.shredding.certificate import CertificateRefused
from rivven.keys.shredding.files import ErasureFiles
from rivven.keys.shredding.signing import ErasureSigning
from rivven.keys.shredding.tenants import attribute_audit_event, resource_of
from rivven_keys.provider import KekState, KeyLifecycle, KeyProviderError, ProviderUnavailable

CHECK_SECONDS: Final = 3_600.0
"""Interval between polls of the provider. Key services take days to destroy a key."""

LIST_SECONDS: Final = 10.0
"""How long a listing of certificates waits for a poll, and how old the last poll may be."""

ASKED_MAX: Final = 1_000
"""The most KEKs in one poll, which equals the size of the KEK history. Those due first are polled first."""

_log = logging.getLogger("rivven.keys")


class ErasureCompletion:
    """Polls the key provider for the KEKs of pending erasure certificates, and completes them."""

    def __init__(
        self,
        files: ErasureFiles,
        signing: ErasureSigning,
        provider_of: Callable[[str], Awaitable[KeyLifecycle]],
        trail: AuditTrail,
        clock: Clock,
        tasks: Tasks,
    ) -> None:
        """`provider_of` returns the provider that has the KEKs of the certificate with the given id."""
        self._files = files
        self._signing = signing
        self._provider_of = provider_of
        self._trail = trail
        self._clock = clock
        self._tasks = tasks
        self._polling = asyncio.Lock()
        self._listed: asyncio.Task[None] | None = None
        """The poll that all listings share, so that polls of a slow provider do not pile up."""
        self._polled_at: float | None = None
        self._problems: dict[str, str] = {}
        """By certificate id: why a pending certificate will not complete without intervention."""
        self.pending = 0
        """The number of pending certificates at the last poll."""

    @property
    def count_called_off(self) -> int:
        """The number of pending certificates that will not complete without intervention."""
        return len(self._problems)

    async def follow(self) -> None:
        """Poll periodically until cancelled."""
        while True:
            await self.poll()
            await asyncio.sleep(CHECK_SECONDS)

    async def certificates(self) -> Sequence[CertificateEntry]:
        """Lists all certificates, after polling the provider if that is due. Raises KeyProviderError."""
        now = self._clock.monotonic()
        if self._polled_at is None or now - self._polled_at >= LIST_SECONDS:
            if self._listed is None or self._listed.done():
                self._listed = self._tasks.spawn(self.poll(), "completion of erasures")
            # If the provider is slow, list the certificates in their current state.
            await asyncio.wait({self._listed}, timeout=LIST_SECONDS)
        found = await asyncio.to_thread(self._files.certificates)
        return [replace(certificate, problem=self._problems.get(certificate.id, "")) for certificate in found]

    async def poll(self) -> None:
        """Complete the certificates that are ready. A failure is logged and retried at the next poll."""
        async with self._polling:
            self._polled_at = self._clock.monotonic()
            try:
                await self._poll()
            except (RivvenError, OSError) as error:
                _log.warning("pending erasure certificates cannot be completed now: %s", error)

    async def _poll(self) -> None:
        found = await asyncio.to_thread(self._files.pending_certificates)
        self.pending = len(found)
        self._problems = {
            certificate_id: text for certificate_id, text in self._problems.items() if certificate_id in found
        }
        states: dict[str, KekState] = {}
        for certificate_id, fields in sorted(found.items(), key=lambda erasure: erasure[1]["pending_until"]):
            keks = [key["key_id"] for key in fields["key_encryption_keys"] if not key["destroyed"]]
            if states and len(states | dict.fromkeys(keks)) > ASKED_MAX:
                break
            try:
                provider = await self._provider_of(certificate_id)
                for kek in keks:
                    if kek not in states:
                        states[kek] = await asyncio.to_thread(provider.state, kek)
                await self._complete_if_destroyed(certificate_id, fields, {kek: states[kek] for kek in keks})
            except ProviderUnavailable:
                raise
            except (KeyProviderError, CertificateRefused) as error:
                self._report_stalled(certificate_id, fields, str(error))

    async def _complete_if_destroyed(
        self, certificate_id: str, fields: dict[str, Any], states: dict[str, KekState]
    ) -> None:
        alive = [kek for kek, state in states.items() if state in ("enabled", "disabled")]
        if alive:
            self._report_stalled(
                certificate_id,
                fields,
                f"{alive[0]} is {states[alive[0]]} at the provider: its destruction was called off",
            )
            return
        self._problems.pop(certificate_id, None)
        if all(state == "destroyed" for state in states.values()):
            await self._complete(certificate_id, fields, list(states))

    async def _complete(self, certificate_id: str, fields: dict[str, Any], keks: list[str]) -> None:
        """Sign and store the completing certificate, then remove its KEKs from the history."""
        made = uuid.uuid4().hex
        first = await asyncio.to_thread(self._files.read_certificate, certificate_id)
        content = await asyncio.to_thread(
            self._signing.completion, first or b"", made, self._clock.now_ms(), keks
        )
        await asyncio.to_thread(self._files.write_certificate, made, content)
        await asyncio.to_thread(self._files.forget_keks, keks)
        self.pending -= 1
        topic = fields["topic"]["name"]
        _log.warning("shredding of %s is complete: certificate %s completes %s", topic, made, certificate_id)
        self._audit(topic, SUCCESS, made, certificate_id)

    def _report_stalled(self, certificate_id: str, fields: dict[str, Any], reason: str) -> None:
        if self._problems.get(certificate_id) != reason:
            self._problems[certificate_id] = reason
            topic = fields["topic"]["name"]
            _log.error("the erasure certificate %s of %s stays pending: %s", certificate_id, topic, reason)
            self._audit(topic, FAILURE, certificate_id, certificate_id, reason)

    def _audit(self, topic: str, result: str, made: str, first: str, reason: str = "") -> None:
        details = {"operation": "complete", "certificate_id": made, "completes": first}
        event = AuditEvent(
            "key_change", "erase", resource_of(topic), result, reason=reason, details=details, signed=True
        )
        self._trail.event(attribute_audit_event(event, topic))
