"""The metadata service as one tenant or namespace sees it."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from typing import Any, cast

from rivven.cluster.metadata.commands import (
    AlterTopicConfigs,
    CreatePartitions,
    CreateTopic,
    DeleteTopic,
    InitialiseCluster,
)
from rivven.cluster.metadata.group_configs import AlterGroupConfigs
from rivven.cluster.metadata.image import ImageReplaced, MetadataImage
from rivven.cluster.metadata.service import MetadataService
from rivven.cluster.metadata.tenants.realms import (
    InRealm,
    Namespace,
    RealmDropped,
    RealmEvent,
    RealmImage,
    Tenant,
)
from rivven.errors import ErrorCode, RivvenError
from rivven.machine.command import Command

Listener = Callable[[tuple[Any, ...]], None]

_WITH_STORED_NAMES = (CreateTopic, DeleteTopic, CreatePartitions, AlterTopicConfigs, AlterGroupConfigs)


class RealmMetadata(MetadataService):
    """One tenant's or namespace's view of `MetadataService`, for code that was written for the cluster's own
    metadata. Raises RESOURCE_NOT_FOUND.

    The view is bound to the number of its tenant or namespace, and its image is empty once that is deleted.
    Commands about topics and group configs go to the root unchanged, and all others are wrapped in `InRealm`.
    """

    def __init__(self, metadata: MetadataService, realm: str) -> None:
        found = metadata.image.realms.find(realm)
        if found is None:
            raise RivvenError("there is no such tenant or namespace", ErrorCode.RESOURCE_NOT_FOUND)
        self.root, self.realm, self.number = metadata, realm, found.number
        self.node_id, self._entropy = metadata.node_id, metadata._entropy
        self._runner, self._broker = metadata._runner, metadata._broker
        self._listeners: list[Listener] = []
        self._empty: RealmImage | None = None

    @property
    def exists(self) -> bool:
        found = self.root.image.realms.find(self.realm)
        return found is not None and found.number == self.number

    @property
    def image(self) -> MetadataImage:
        if self.exists:
            return cast(MetadataImage, self.root.image.realms.images[self.realm])
        if self._empty is None:
            self._empty = RealmImage(self.root.image)
            self._empty.version = self.root.image.version
        self._empty.root = weakref.ref(self.root.image)
        return cast(MetadataImage, self._empty)

    def on_commit(self, listener: Listener) -> None:
        """Subscribes to the events of this tenant or namespace, unwrapped, and to changes of its `Tenant` or
        `Namespace`.

        When the tenant or namespace is deleted, the listener gets a final `ImageReplaced`.
        """
        if not self._listeners:
            if self.root.realm_views is None:
                views: dict[str, list[RealmMetadata]] = {}
                root, self.root.realm_views = self.root, views
                root.on_commit(lambda events: _notify_listeners(root, views, events))
            self.root.realm_views.setdefault(self.realm, []).append(self)
        self._listeners.append(listener)

    async def start(self) -> None:
        """Does nothing, because the root's service opens the journal."""

    async def close(self) -> None:
        """Does nothing, because the root's service closes the journal."""

    async def next_producer_id(self) -> int:
        return await self.root.next_producer_id()

    async def dry_run[Reply](self, command: Command[Reply], now_ms: int) -> Reply:
        wrapped: Command[Reply] = self._wrap_for_root(command)
        return await self.root.dry_run(wrapped, now_ms)

    def _submitted(self, command: Any) -> asyncio.Future[Any]:
        return self.root._submitted(self._wrap_for_root(command))

    async def _timed(self, commit: asyncio.Future[Any]) -> Any:
        return await self.root._timed(commit)

    def _wrap_for_root(self, command: Any) -> Any:
        # `InitialiseCluster` changes nothing. Handlers send it to bring this node up to date.
        if isinstance(command, (*_WITH_STORED_NAMES, InitialiseCluster)):
            return command
        return InRealm(self.realm, self.number, command)


def _notify_listeners(
    root: MetadataService, views: dict[str, list[RealmMetadata]], events: tuple[Any, ...]
) -> None:
    """Dispatches a commit's events to the listeners of tenants and namespaces. Only the affected ones cost
    any work.
    """
    news: dict[str, list[Any]] = {}
    for event in events:
        if isinstance(event, RealmEvent):
            news.setdefault(event.realm, []).append(event.event)
        elif isinstance(event, Tenant | Namespace):
            # A tenant's change, such as a suspension, also concerns its namespaces.
            for each in (event, *root.image.realms.namespaces_of(event.name)):
                news.setdefault(each.name, []).append(event)
        elif isinstance(event, RealmDropped):
            news.setdefault(event.realm, [])
        elif isinstance(event, ImageReplaced):
            # After a snapshot any realm may have changed, or be gone.
            news = {realm: [event] for realm in views}
    for realm, told in news.items():
        # The view of a dropped realm hears one last `ImageReplaced`, and is then forgotten.
        listening = views.pop(realm, [])
        if staying := [view for view in listening if view.exists]:
            views[realm] = staying
        for view in listening:
            for listener in view._listeners:
                listener(tuple(told) if view.exists else (ImageReplaced(),))
            if not view.exists:
                view._listeners.clear()  # They refer to the view, and would keep it in a cycle.
