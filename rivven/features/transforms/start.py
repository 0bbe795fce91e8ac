"""Connects transforms to the broker. The rest of the feature is imported with its first request or token."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING

from rivven.api.realm_security import Realm
from rivven.app.services import Services
from rivven.cluster.metadata.transforms import Transforms
from rivven.cluster.metadata.wasm import ChangeWasm, WasmSuccession
from rivven.features.transforms.questions import PrintedLine, ReadPrinted
from rivven.identity.authenticator import Credential
from rivven.keys.agreed_secret import AgreedSecret
from rivven.keys.secrets import WASM_SIGNING
from rivven.telemetry.transform_metrics import TransformMetrics

if TYPE_CHECKING:
    from rivven.features.transforms.rights import TransformRights
    from rivven.features.transforms.wasm_modules import WasmService
    from rivven.http.admin.routes import AdminRequest
    from rivven.rules.rule import DataRule


class TransformsFeature:
    def __init__(self, s: Services) -> None:
        self._s = s
        self.logs: dict[str, deque[PrintedLine]] = {}
        """Log lines that runners have sent to this node. `service.TransformService` fills and bounds them."""
        s.questions.add(ReadPrinted.answered_by(lambda asked: list(self.logs.get(asked.key, ()))))
        s.metrics.refreshers.append(self._refresh_metrics)

    async def _refresh_metrics(self) -> None:
        image, metrics = self._s.metadata.image, self._s.metrics
        metrics.transforms.show(
            {(name,): each.skipped for name, each in image.of(Transforms).by_name.items()}
        )
        of_tenants: dict[tuple[str, ...], int] = {
            (*realm.split("/"), name): each.skipped
            for realm in image.realms.namespaces
            for name, each in image.realms.images[realm].of(Transforms).by_name.items()
        }
        metrics.tenant_transforms = None
        if of_tenants:
            metrics.tenant_transforms = TransformMetrics(of_tenants=True)
            metrics.tenant_transforms.show(of_tenants)

    @cached_property
    def secret(self) -> AgreedSecret:
        """The private key that countersigns modules and deployments."""
        return self._s.agreed_secret(WASM_SIGNING, "sign", self._announce_successor)

    async def _announce_successor(self, old: bytes, new: bytes) -> None:
        """Signs the new key with the old one, so that runners which pinned the old key accept the new."""
        from rivven_shared.wasm_signatures import public_key_of, sign_key_succession

        await self._s.metadata.submit(
            ChangeWasm(WasmSuccession(sign_key_succession(old, public_key_of(new))))
        )

    @cached_property
    def modules(self) -> WasmService:
        from rivven.features.transforms.wasm_modules import WasmService

        return WasmService(self._s.metadata, self.secret)

    def judge_token(self, tenant: Realm | None, origin: Credential) -> str | None:
        """Returns why a transform's token is no longer valid, or None. `tenant` is None outside of
        tenants.
        """
        if tenant is None:
            return self._rights_in(None).token_problem(origin)
        namespace = self._s.realms.of(origin.issuer)
        return (
            "its namespace is gone" if namespace is None else self._rights_in(namespace).token_problem(origin)
        )

    async def warn_of_masks(self, call: AdminRequest, rules: Sequence[DataRule]) -> list[str]:
        """Returns a warning for each transform that these new or changed data rules would stop."""
        if not (call.realm or self._s).metadata.image.of(Transforms).by_name:
            return []
        from rivven.features.transforms.mask_warnings import stopped_transform_warnings

        return await stopped_transform_warnings(self._rights_in(call.realm), call, rules)

    def _rights_in(self, namespace: Realm | None) -> TransformRights:
        from rivven.features.transforms.rights import TransformRights

        if namespace is not None:
            return TransformRights.of(namespace)
        s = self._s
        return TransformRights("", s.metadata, s.chain, s.roles, s.tokens, s.authentication.services)
