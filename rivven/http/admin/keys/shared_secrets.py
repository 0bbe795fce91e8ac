"""The route that rotates the shared secrets after a leak. `keys.secret_list` says which.

A new secret goes to the other nodes in the metadata, encrypted under the cluster secret. So nothing is
rotated until every member has proved that it accepts only one cluster secret, which is not the leaked one.
A secret is reported as rotated only once every member has said that it uses the new value and has saved it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, Literal

from pydantic import BaseModel, Field, field_validator

from rivven.api.permissions import Permission, Reach
from rivven.audit.events import Fact
from rivven.cluster.metadata.shared_secrets import SharedSecrets
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.cluster.cluster_changes import Trial
from rivven.http.admin.keys.cluster_secret import SECRET_ID, Reports, judge_member_secrets, reports_of_members
from rivven.http.admin.keys.secret_rotation import RotationReview
from rivven.http.admin.routes import AdminRequest, AnyRoute, Route
from rivven.http.admin.services import AdminServices
from rivven.keys.secret_list import EXPOSED, SHARED, ListedSecret
from rivven.types import Operation

CONFIRM_SECONDS: Final = 15.0
PAUSE_SECONDS: Final = 0.2

_ROTATABLE: Final = [secret.name for secret in SHARED if secret.after_leak != "never"]


class LeakedSecrets(Trial):
    """Says which cluster secret has leaked, and which costs are accepted."""

    leaked: str | None = Field(
        default=None,
        pattern=SECRET_ID,
        description="The id of the leaked cluster secret. A cluster needs it.",
    )
    also: list[str] = Field(
        default=[], max_length=2 * len(SHARED), description="Secrets to rotate whatever it costs."
    )
    force: bool = Field(default=False, description="Go on although no member remembers the leaked secret.")

    @field_validator("also")
    @classmethod
    def _can_be_rotated(cls, names: list[str]) -> list[str]:
        if not set(names) <= set(_ROTATABLE):
            raise ValueError(f"only these can be rotated: {', '.join(_ROTATABLE)}")
        return names


class SharedSecretOutcome(BaseModel):
    """What has become of one shared secret, or in a dry run would."""

    name: str
    state: Literal["rotated", "old_key_kept", "not_rotated", "unused", "unconfirmed", "failed"] = Field(
        description="rotated: no node accepts the old value. old_key_kept: there is a new key, but API tokens"
        " need an older one. unused: it was never made. unconfirmed: a node has not confirmed the new value."
    )
    risk: str = Field(description="What whoever has the old value can do.")
    cost: str = Field(description="What a rotation changes.")
    problem: str = ""
    next: str = Field(default="", description="What is left to do.")


class OtherLoss(BaseModel):
    """Something else that a stolen disk holds."""

    what: str
    remedy: str


class LeakOutcome(BaseModel):
    """The result of a rotation after a leak."""

    dry_run: bool
    obstacles: list[str] = Field(description="In a dry run: why the rotation would be refused.")
    cluster_secret: str | None = Field(description="The id of the one that protects the new secrets.")
    nodes: list[int] = Field(description="The members that were asked.")
    secrets: list[SharedSecretOutcome]
    also_exposed: list[OtherLoss]


def rotation_obstacles(reports: Reports, own_id: int, leaked: str | None, *, force: bool) -> Iterator[str]:
    """Yields each reason why a thief might get the new secrets, or a member might not."""
    own = reports[own_id]
    if isinstance(own, str):
        yield f"node {own_id}: {own}"
        return
    if leaked is None and own.stored:
        yield "the leaked cluster secret is not named, so a thief may still be able to log in as a node"
    if leaked in own.running:
        yield f"the leaked cluster secret {leaked} still admits a node: rotate the cluster's secret first"
        return
    # Otherwise a mistyped id, or the file of a secret that was only prepared, would pass for a rotation.
    remembered = any(leaked in each.dropped for each in reports.values() if not isinstance(each, str))
    if leaked is not None and not remembered and not force:
        yield (
            f"no member has dropped the secret {leaked} since its start, so the thief may have the one in"
            f" use, {own.running[0]}. If all have restarted since the rotation, add `--force`"
        )
    for node in judge_member_secrets(reports, own.running[:1]):
        yield from (f"node {node.id}: {problem}" for problem in node.problems)


class LeakRotation:
    """Serves the route. Only the event loop uses it."""

    def __init__(self, services: AdminServices, review: RotationReview) -> None:
        self._review = review
        self._services = services
        self._own_id = services.broker.node_id

    async def rotate(self, call: AdminRequest[LeakedSecrets]) -> LeakOutcome:
        asked = call.body
        reports = await reports_of_members(self._services) if self._services.membership else {}
        obstacles = (
            list(rotation_obstacles(reports, self._own_id, asked.leaked, force=asked.force))
            if reports
            else []
        )
        if obstacles and not asked.dry_run:
            raise RivvenError(f"nothing was rotated: {'; '.join(obstacles)}", ErrorCode.POLICY_VIOLATION)
        outcomes = [await self._rotate_one(secret, call) for secret in SHARED]
        if not asked.dry_run:
            if reports:
                await self._wait_for_confirmation(
                    [each for each in outcomes if each.state in ("rotated", "old_key_kept")]
                )
            states = {each.state for each in outcomes}
            call.outcome = {key: [each.name for each in outcomes if each.state == key] for key in states}
        own = reports.get(self._own_id, "")
        return LeakOutcome(
            dry_run=asked.dry_run,
            obstacles=obstacles,
            cluster_secret=None if isinstance(own, str) or not own.stored else own.running[0],
            nodes=list(reports) or [self._own_id],
            secrets=outcomes,
            also_exposed=[OtherLoss(what=each.what, remedy=each.remedy) for each in EXPOSED],
        )

    async def _rotate_one(
        self, secret: ListedSecret, call: AdminRequest[LeakedSecrets]
    ) -> SharedSecretOutcome:
        name, service, asked = secret.name, self._services.broker_secrets, call.body
        cost = "; ".join([secret.cost, *await self._review(call, name)])
        outcome = SharedSecretOutcome(name=name, state="not_rotated", risk=secret.risk, cost=cost)
        if not (service.exists(name) or name in self._digests()):
            outcome.state = "unused"
        elif secret.after_leak == "never":
            outcome.next = secret.remains
        elif secret.after_leak == "on request" and name not in asked.also:
            outcome.next = f"to rotate it at that cost, add `--also {name}`"
        else:
            try:
                old = await service.rotate_leaked(name, at_any_cost=name in asked.also, dry_run=asked.dry_run)
            except RivvenError as error:
                outcome.state, outcome.problem = "failed", str(error)
                return outcome
            outcome.state, outcome.next = "rotated", secret.remains
            if old.tokens and old.kept_ids:
                outcome.state = "old_key_kept"
                outcome.problem = f"{old.tokens} API tokens need the older keys {', '.join(old.kept_ids)}"
                outcome.next = (
                    f"rotate or revoke those tokens, and run this again; or add `--also {name}`, and they"
                    " log in only by SCRAM until you rotate them"
                )
            elif old.tokens:
                outcome.cost = f"{old.tokens} API tokens log in only by SCRAM"
                outcome.next = "give each a new secret: `rivven auth token rotate`"
        return outcome

    def _digests(self) -> dict[str, str]:
        shared = self._services.metadata.image.of(SharedSecrets).by_name
        return {name: secret.digest for name, secret in shared.items()}

    async def _wait_for_confirmation(self, rotated: list[SharedSecretOutcome]) -> None:
        """Waits until every member has the new values, and marks those that one has not confirmed."""
        lacking = {each.name: [self._own_id] for each in rotated}
        with suppress(TimeoutError):
            async with asyncio.timeout(CONFIRM_SECONDS):
                while any(lacking.values()):
                    await asyncio.sleep(PAUSE_SECONDS)
                    reports, digests = await reports_of_members(self._services), self._digests()
                    lacking = {name: nodes_without_secret(reports, name, digests[name]) for name in lacking}
        for each in rotated:
            if nodes := lacking[each.name]:
                each.state = "unconfirmed"
                each.problem = f"nodes {nodes} have not confirmed the new value, and may accept the old one"
                each.next = "see `rivven cluster status` and their logs, and run this again"


def nodes_without_secret(reports: Reports, name: str, digest: str) -> list[int]:
    """The members that have not said that they use this value of a shared secret, and have saved it."""
    return [key for key, each in reports.items() if isinstance(each, str) or each.shared.get(name) != digest]


def _audit_details(call: AdminRequest[LeakedSecrets]) -> dict[str, Fact]:
    return {"operation": "rotate", **call.body.model_dump(exclude_none=True), **call.outcome}


def routes(services: AdminServices, review: RotationReview) -> list[AnyRoute]:
    return [
        Route(
            "POST",
            "/v1/cluster/shared-secrets/rotate",
            Reach.OPERATOR,
            Permission(Operation.ALTER),
            LeakRotation(services, review).rotate,
            "After a leak: rotate the secrets that all nodes share",
            LeakOutcome,
            request=LeakedSecrets,
            audited="key_change",
            target="secret:shared",
            facts=_audit_details,
        )
    ]
