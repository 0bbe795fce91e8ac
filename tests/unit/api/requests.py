"""Requests to handlers without a socket: a context, a session, and the partition's own entry of an answer."""

from __future__ import annotations

from typing import Any

from rivven.api.connection_session import ListenerFacts, Session
from rivven.api.name_authorization import Names
from rivven.api.request_context import RequestContext
from rivven.api.throttling import Throttling
from rivven.api.topic_log_access import TopicHandles
from rivven.clock import SystemClock
from rivven.cluster.metadata.image import MetadataImage
from rivven.identity.authenticator import Authenticated
from rivven.protocol import messages as m
from rivven.records.limits import NO_LIMITS
from rivven.rights.authorizer import Authorizer
from rivven.rights.quotas import Quotas, RequestRates
from rivven.rights.request_access import Access
from rivven.telemetry import Metrics
from rivven.testing.authorizers import AllowAll
from rivven.types import Principal
from tests.unit.cluster.data_plane import NOW_MS
from tests.unit.rights.chains import new_chain

LISTENER = ListenerFacts("main", tls=False, sasl=True, advertised_host="broker.example", advertised_port=9092)


def context(version: int = 9, authorizer: Authorizer | None = None, image=None) -> RequestContext:
    """A request of alice. Her topic ids and listings are those of `image`."""
    session = Session(LISTENER, "127.0.0.1", None)
    session.set_identity(Authenticated(Principal("User", "alice")), "PLAIN")
    access = Access(session.subject, new_chain({"test": authorizer or AllowAll()}))
    names = Names(access, MetadataImage if image is None else lambda: image, version)
    return RequestContext(0, version, 1, "test", session, access, names, NOW_MS)


def handles_of(
    replicas, workers=None, produced=lambda *_: None, *, throttling=None, limits=NO_LIMITS, clustered=False
) -> TopicHandles:
    """Without quotas, unless `throttling` has some."""
    if throttling is None:
        throttling = Throttling(Quotas(lambda: (1, {}), RequestRates()), SystemClock(), Metrics())
    return TopicHandles(
        replicas, workers, throttling, produced, limits, clustered=clustered, rules_of=lambda *_: None
    )


def produce(topic: str, *batches: memoryview | None, acks: int = -1, timeout_ms: int = 30_000) -> Any:
    """One batch for each partition from 0."""
    entries = [
        m.ProduceRequest.PartitionProduceData(index=index, records=records)
        for index, records in enumerate(batches)
    ]
    data = m.ProduceRequest.TopicProduceData(name=topic, partition_data=entries)
    return m.ProduceRequest(acks=acks, timeout_ms=timeout_ms, topic_data=[data])


def fetch(topic: str, offset: int, **arguments: Any) -> Any:
    """Partition 0."""
    part = m.FetchRequest.FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
    for name in ("current_leader_epoch", "last_fetched_epoch", "partition_max_bytes"):
        if name in arguments:
            setattr(part, name, arguments.pop(name))
    asked = m.FetchRequest.FetchTopic(topic=topic, partitions=[part])
    defaults = {"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 20}
    return m.FetchRequest(topics=[asked], **(defaults | arguments))
