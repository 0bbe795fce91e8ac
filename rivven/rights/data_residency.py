"""Decides whether data may cross between this cluster and a region, and reports each refusal (ADR 0029).

The cluster and each tenant may limit the regions in which data may be, and a realm's data must satisfy both.
Every violation is refused, but equal refusals are logged and audited only once in a period, because bridges
keep retrying.

A *consent* allows a bridge to read a realm's topics.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from typing import Final

from rivven.audit.events import DENIED, RESIDENCY, AuditEvent, in_realm
from rivven.audit.trail import AuditTrail
from rivven.clock import Clock
from rivven.cluster.metadata.image import MetadataImage
from rivven.cluster.metadata.regions import region_violation
from rivven.config.regions import RegionConfig
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol.namespaces import tenant_of
from rivven.types import Consent

_log = logging.getLogger("rivven.regions")

QUIET_SECONDS: Final = 60.0
REFUSALS_MAX: Final = 50
"""The most distinct refusals reported per tenant, or for the root, within `QUIET_SECONDS`.

Limit (Settings of bridges): distinct region refusals audited for a tenant in a minute. Refusal: further
refusals are only counted.
"""


class RegionGuard:
    """Enforces data residency limits and audits refusals. It runs on the event loop."""

    def __init__(
        self, settings: RegionConfig, image: Callable[[], MetadataImage], trail: AuditTrail, clock: Clock
    ) -> None:
        self.region = settings.region
        self._settings = settings
        self._image = image
        self._trail = trail
        self._clock = clock
        self._began = clock.monotonic()
        self._reported: dict[str, set[tuple[str, str]]] = {}
        """By tenant: the (resource, reason) of each refusal that was reported in the current period."""
        self._left_out: dict[str, int] = {}
        """By tenant: the number of refusals that were not reported. Its next audit event states it."""

    def limits(self, realm: str) -> Iterator[tuple[str, tuple[str, ...]]]:
        """Yield (cluster or tenant, permitted regions) for each data residency limit that applies to a
        tenant, a namespace or the root.
        """
        if permitted := self._settings.permitted:
            yield "this cluster", permitted
        if (tenant := self._image().realms.tenants.get(tenant_of(realm))) and tenant.regions:
            yield f"tenant {tenant.name}", tenant.regions

    def refusal(self, realm: str, region: str | None, what: str = "the other end of the bridge") -> str:
        """Why the data of a tenant, a namespace or the root may not be sent to or received from a region.
        Empty if it may.
        """
        reasons = (region_violation(region, permitted, whose) for whose, permitted in self.limits(realm))
        return next((f"{what} {why}" for why in reasons if why), "")

    def check(self, realm: str, region: str | None, resource: str, principal: str = "") -> None:
        """Raise POLICY_VIOLATION, and audit the refusal, if data residency limits forbid the transfer to or
        from a region.
        """
        if reason := self.refusal(realm, region):
            raise self.refuse(realm, resource, reason, principal)

    def consent_problem(self, realm: str, consent: Consent) -> str | None:
        """Why the target region of a consent to a bridge is no longer permitted, or None. A refusal is
        audited.
        """
        reason = self.refusal(realm, consent.region, "the target")
        return self.refuse(realm, f"bridge-consent:{consent.name}", reason).message if reason else None

    def refuse(
        self, realm: str, resource: str, reason: str, principal: str = "", host: str = ""
    ) -> RivvenError:
        """Report a refusal, unless it was reported lately, and return it as an error."""
        if (now := self._clock.monotonic()) - self._began >= QUIET_SECONDS:
            self._began = now
            self._reported = {}
        tenant = tenant_of(realm)
        reported = self._reported.setdefault(tenant, set())
        if (resource, reason) in reported or len(reported) >= REFUSALS_MAX:
            self._left_out[tenant] = self._left_out.get(tenant, 0) + 1
        else:
            reported.add((resource, reason))
            _log.warning("%s%s is refused: %s", resource, realm and f" of {realm}", reason)
            details = {"region": self.region, "left_out": self._left_out.pop(tenant, 0)}
            event = AuditEvent(
                RESIDENCY, "refuse", resource, DENIED, principal, reason, host, details=details
            )
            self._trail.event(in_realm(event, realm))
        return RivvenError(reason, ErrorCode.POLICY_VIOLATION)
