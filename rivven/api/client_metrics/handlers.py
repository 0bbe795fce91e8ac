"""GetTelemetrySubscriptions (71) and PushTelemetry (72).

A connection serves one client instance, so the limits on connections also bound the instances.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import Callable, Mapping
from uuid import UUID

from rivven.api.api_table import Row
from rivven.api.client_metrics.client_subscription import ClientInstance
from rivven.api.client_metrics.sink import CODECS, PUSH_BYTES_MAX, MetricsSink
from rivven.api.name_filters import matching_names
from rivven.api.permissions import Reach, Self_
from rivven.api.request_context import RequestContext
from rivven.clock import Clock
from rivven.cluster.metadata.client_metrics import MATCH, METRICS, SELECTORS, ClientMetrics, patterns_of
from rivven.cluster.metadata.service import MetadataService
from rivven.errors import ErrorCode, RivvenError
from rivven.protocol import messages as m

_RULES = (Self_("A client reports only about itself."),)


def client_metrics_rows(handlers: ClientMetricsHandlers | None) -> list[Row]:
    """Returns the telemetry rows, or none without a collector: clients use these APIs if offered."""
    if handlers is None:
        return []
    return [
        Row(
            m.GetTelemetrySubscriptionsRequest,
            Reach.DATA,
            _RULES,
            handlers.subscriptions,
            failed=_subscriptions_failed,
        ),
        Row(m.PushTelemetryRequest, Reach.DATA, _RULES, handlers.push, failed=_push_failed),
    ]


def _subscriptions_failed(
    _request: m.GetTelemetrySubscriptionsRequest, _version: int, code: ErrorCode
) -> m.GetTelemetrySubscriptionsResponse:
    return m.GetTelemetrySubscriptionsResponse(error_code=code)


def _push_failed(_request: m.PushTelemetryRequest, _version: int, code: ErrorCode) -> m.PushTelemetryResponse:
    return m.PushTelemetryResponse(error_code=code)


class ClientMetricsHandlers:
    def __init__(
        self, metadata: MetadataService, sink: MetricsSink, clock: Clock, new_id: Callable[[], UUID]
    ) -> None:
        self._metadata = metadata
        self._sink = sink
        self._clock = clock
        self._new_id = new_id

    async def subscriptions(
        self, context: RequestContext, request: m.GetTelemetrySubscriptionsRequest
    ) -> m.GetTelemetrySubscriptionsResponse:
        known, instance_id = context.session.client_instance, request.client_instance_id
        if not instance_id.int:
            instance_id = known.id if known else self._new_id()
        instance, now = await self._client_instance(context, instance_id), self._clock.monotonic()
        if instance is None:
            return m.GetTelemetrySubscriptionsResponse(error_code=ErrorCode.INVALID_REQUEST)
        if now < instance.ask_from:
            return m.GetTelemetrySubscriptionsResponse(error_code=ErrorCode.THROTTLING_QUOTA_EXCEEDED)
        instance.ask_from = now + instance.interval_ms / 1000
        return m.GetTelemetrySubscriptionsResponse(
            client_instance_id=instance.id,
            subscription_id=instance.subscription_id,
            accepted_compression_types=list(CODECS),
            push_interval_ms=instance.interval_ms,
            telemetry_max_bytes=PUSH_BYTES_MAX,
            delta_temporality=True,
            requested_metrics=instance.metrics(),
        )

    async def push(self, context: RequestContext, request: m.PushTelemetryRequest) -> m.PushTelemetryResponse:
        return m.PushTelemetryResponse(error_code=await self._push(context, request))

    async def _push(self, context: RequestContext, request: m.PushTelemetryRequest) -> ErrorCode:
        instance, now = (
            await self._client_instance(context, request.client_instance_id),
            self._clock.monotonic(),
        )
        if instance is None or instance.terminated:
            return ErrorCode.INVALID_REQUEST
        if now < instance.push_from and not request.terminating:
            return ErrorCode.THROTTLING_QUOTA_EXCEEDED
        instance.terminated = request.terminating
        instance.ask_from = now  # After the next two errors, a client asks for its subscription at once.
        if request.subscription_id != instance.subscription_id:
            return ErrorCode.UNKNOWN_SUBSCRIPTION_ID
        if request.compression_type and request.compression_type not in CODECS:
            return ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
        instance.ask_from = instance.push_from = now + instance.interval_ms / 1000
        if len(request.metrics) > PUSH_BYTES_MAX:
            return ErrorCode.TELEMETRY_TOO_LARGE
        if not request.metrics or not instance.matching:
            return ErrorCode.NONE
        return await self._sink.take(
            self._client_attributes(context, instance.id), request.compression_type, request.metrics
        )

    async def _client_instance(self, context: RequestContext, instance_id: UUID) -> ClientInstance | None:
        """Returns the state of the client's metrics subscription on this connection.

        Returns None if the client instance id is reserved, or differs from the first one that the connection
        sent.
        """
        instance = context.session.client_instance or ClientInstance(instance_id)
        if instance_id.int in (0, 1) or instance.id != instance_id:
            return None
        context.session.client_instance = instance
        subscriptions = self._metadata.image.of(ClientMetrics).by_name
        if instance.basis is not subscriptions:
            sender = self._client_attributes(context, instance_id)
            matching = [each for each in subscriptions.values() if await _subscription_matches(each, sender)]
            instance.subscribe(subscriptions, matching)
        return instance

    def _client_attributes(self, context: RequestContext, instance_id: UUID) -> dict[str, str]:
        session, subject = context.session, context.subject
        assert subject is not None
        instance = urlsafe_b64encode(instance_id.bytes).decode().rstrip("=")
        software, _, version = (session.client_software or "unknown/unknown").partition("/")
        values = instance, subject.client_id, software, version, session.host, str(session.port)
        return dict(zip(SELECTORS, values, strict=True)) | {
            "principal": subject.principal.qualified,
            "cluster_id": self._metadata.image.cluster_id,
            # Many databases tell time series apart by these two alone.
            "service.name": "kafka-client",
            "service.instance.id": f"{subject.principal.qualified}/{instance}",
        }


async def _subscription_matches(subscription: Mapping[str, str], sender: Mapping[str, str]) -> bool:
    """Whether a subscription asks this client for metrics. As in Kafka, a selector's last pattern counts."""
    try:
        for selector, pattern in dict(patterns_of(subscription.get(MATCH, ""))).items():
            if not await matching_names(pattern, [sender[selector]]):
                return False
    except RivvenError:  # The client id is too long for so complex a pattern.
        return False
    return bool(subscription.get(METRICS))
