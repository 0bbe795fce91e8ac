"""Connects the schema registry to the broker. The rest of the feature is imported with its first request."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from rivven.app.services import Services

if TYPE_CHECKING:
    from rivven.features.registry.backend import RegistryBackend, SchemaReview
    from rivven.http.admin.dispatch import AdminDispatch
    from rivven.http.admin.request_checks import AsgiApplication


class RegistryFeature:
    def __init__(self, s: Services, review: SchemaReview) -> None:
        self._s = s
        self._review = review
        self._backends: list[RegistryBackend] = []

    def application(self, dispatch: AdminDispatch, host_names: Collection[str]) -> AsgiApplication:
        """Builds the ASGI application; call it on a thread."""
        from rivven.features.registry.application import build_registry

        return build_registry(dispatch, self.backend(), host_names)

    def backend(self) -> RegistryBackend:
        """Returns the registry's only `RegistryBackend`, even if two threads race to create it."""
        from rivven.features.registry.backend import RegistryBackend

        s = self._s
        if not self._backends:
            self._backends.append(
                RegistryBackend(s.metadata, s.membership, s.metrics.worker_start_failed, self._review)
            )
        return self._backends[0]

    async def close(self) -> None:
        for backend in self._backends:
            await backend.close()
