"""Connects erasure to the broker. The feature's other modules are imported with the first order, or the first
request about one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Any

from rivven.app.outgoing_work import Work
from rivven.app.services import Services
from rivven.cluster.metadata.erasure_orders import ErasureOrder, ErasureOrders
from rivven.keys.agreed_secret import AgreedSecret
from rivven.keys.secrets import RECORD_ERASURE

if TYPE_CHECKING:
    from rivven.features.erasure.certificates import CertificateStore
    from rivven.features.erasure.schedule import ErasureSchedule
    from rivven.features.erasure.service import ErasureService
    from rivven.log.compaction.compactor import Compactor
    from rivven.remote.store import RemoteStore


class ErasureFeature:
    def __init__(self, s: Services, store: Callable[[], RemoteStore | None]) -> None:
        self._s, self._store = s, store
        self._schedule: ErasureSchedule | None = None

    @cached_property
    def secret(self) -> AgreedSecret:
        """The key that signs erasure certificates. After a rotation, the certificates of the orders that are
        still in the metadata are signed anew.
        """
        return self._s.agreed_secret(RECORD_ERASURE, "sign the certificates of erasures")

    @cached_property
    def service(self) -> ErasureService:
        from rivven.features.erasure.service import ErasureService

        return ErasureService(self._s.metadata, self._certificate_store, self._held_for_ms)

    def _held_for_ms(self, order: ErasureOrder) -> int:
        return 0 if self._schedule is None else self._schedule.held_for_ms(order)

    @cached_property
    def _certificate_store(self) -> CertificateStore:
        from rivven.features.erasure.certificates import CertificateStore

        directory = self._s.replicas.directory
        cluster_id = self._s.metadata.image.cluster_id
        return CertificateStore(directory.context, directory.path, self.secret.get, cluster_id)

    def start(self, compactor: Compactor) -> None:
        s = self._s
        started_at = s.clock.monotonic()

        def on_commit(events: tuple[Any, ...]) -> None:
            if self._schedule is None and s.metadata.image.of(ErasureOrders).orders:
                self._schedule = self._start_eraser(compactor, started_at)
            if self._schedule is not None:
                self._schedule.announce(events)

        s.metrics.watch_erasures(lambda state: len(s.metadata.image.of(ErasureOrders).in_state(state)))
        if s.outgoing.allows(Work.ERASURES):
            on_commit(())
            s.metadata.on_commit(on_commit)

    def _start_eraser(self, compactor: Compactor, started_at: float) -> ErasureSchedule:
        from rivven.features.erasure.eraser import Eraser
        from rivven.features.erasure.replica import Tools
        from rivven.features.erasure.schedule import ErasureSchedule
        from rivven.log.erasure.segments import SegmentEraser, Throttle

        s, keys = self._s, self._s.storage.topic_keys
        throttle = Throttle(s.clock, s.config.storage.erasure_bytes_per_second)
        segments = SegmentEraser(s.cleaners, keys, s.clock, throttle)
        tools = Tools(segments, compactor, s.rewritten_now, throttle, s.clock)
        eraser = Eraser(
            s.metadata, s.replicas, tools, self._certificate_store, s.cleaners, keys, self._store()
        )

        def is_controller() -> bool:
            return s.membership is None or s.membership.controller == s.metadata.node_id

        schedule = ErasureSchedule(s.metadata, s.clock, is_controller, s.trail.record, started_at)
        s.tasks.spawn(eraser.run(), "erasure")
        s.tasks.spawn(schedule.run(), "start erasures")
        if s.replicas.old:
            from rivven.features.erasure.old_replicas import OldReplicaEraser  # Only a cluster has those.

            old = OldReplicaEraser(s.metadata, s.replicas, tools, self._certificate_store)
            s.tasks.spawn(old.run(), "erase from old replicas")
        return schedule
