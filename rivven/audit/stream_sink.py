"""Writes each audit line to a topic of another Kafka cluster, using librdkafka on its own thread.

A line counts as delivered once all replicas have acknowledged it. After a failure a line may arrive twice,
which a reader can recognise by its sequence number.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from rivven.audit.chain import Line
from rivven.audit.events import AuditEvent
from rivven.audit.sinks import Opened, SinkFailed

if TYPE_CHECKING:
    from confluent_kafka import KafkaError, Message, Producer

DELIVERY_SECONDS_MAX: Final = 10.0
"""The deadline for delivering one batch, after which it is retried."""


class StreamSink:
    """The audit sink that produces to a topic of another Kafka cluster.

    `settings` are librdkafka's, and may hold a password.
    """

    def __init__(self, topic: str, settings: Mapping[str, str]) -> None:
        self._topic = topic
        self._settings = dict(settings)
        self._producer: Producer | None = None

    def __repr__(self) -> str:
        return f"StreamSink({self._topic!r} at {self._settings.get('bootstrap.servers')!r})"

    def open(self) -> Opened:
        self._producer = self._connect()
        return Opened()

    def _connect(self) -> Producer:
        """Create a client from the settings and the current content of the files that they name."""
        from confluent_kafka import KafkaException, Producer

        try:
            return Producer(
                {
                    "enable.idempotence": "true",
                    "delivery.timeout.ms": str(int(DELIVERY_SECONDS_MAX * 1000)),
                    "linger.ms": "0",
                    "socket.keepalive.enable": "true",
                    # librdkafka cannot set the times of TCP keepalive, so it asks for metadata each minute.
                    "topic.metadata.refresh.interval.ms": "60000",
                    "metadata.max.age.ms": "900000",
                    "log_level": "0",  # what fails is reported by the queue, without settings
                    **self._settings,
                }
            )
        except KafkaException as error:
            raise SinkFailed(
                f"the audit output `stream` cannot create its producer: {error.args[0].str()}"
            ) from None

    def write(self, lines: Sequence[Line], durable: bool) -> Sequence[AuditEvent]:
        producer = self._producer or self._connect()
        self._producer = None  # Retry with a new client, which reads the CA files again.
        failures: list[str] = []

        def delivered(error: KafkaError | None, _message: Message) -> None:
            if error is not None:
                failures.append(error.str())

        for line in lines:
            self._produce(producer, line, delivered)
        left = producer.flush(DELIVERY_SECONDS_MAX + 1)
        if left or failures:
            producer.purge()
            producer.flush(1)
            raise SinkFailed(
                "the audit output `stream` cannot deliver its lines:"
                f" {failures[0] if failures else 'no acknowledgement in time'}"
            )
        self._producer = producer
        return ()

    def _produce(self, producer: Producer, line: Line, delivered: Any) -> None:
        try:
            # No key is needed: only a single partition keeps the order, and the lines are numbered.
            producer.produce(self._topic, line.data, on_delivery=delivered)
        except BufferError:
            raise SinkFailed(
                "the audit output `stream` cannot send a line: librdkafka's queue is full"
            ) from None

    def close(self) -> None:
        self._producer = None
