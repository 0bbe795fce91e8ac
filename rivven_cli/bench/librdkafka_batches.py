"""The batch functions of librdkafka's C interface, which confluent-kafka does not offer.

A Python object for each of a million records a second would measure Python. Raises ClientFailed.
"""

from __future__ import annotations

import ctypes
import time
from collections.abc import Callable, Mapping, Sequence
from ctypes import c_char_p, c_int, c_int32, c_int64, c_size_t, c_void_p
from typing import Any, Self

from confluent_kafka import KafkaError, cimpl

from rivven_client.failures import ClientFailed, FailureKind, from_kafka_error

QUEUE_KBYTES = 65_536
_PRODUCER, _CONSUMER = 0, 1
_OWN_PARTITIONS = 0x8
_ERROR_BYTES = 512


class _Message(ctypes.Structure):
    """The ctypes layout of librdkafka's C struct `rd_kafka_message_t`."""

    _fields_ = [
        ("err", c_int),
        ("rkt", c_void_p),
        ("partition", c_int32),
        ("payload", c_char_p),
        ("len", c_size_t),
        ("key", c_void_p),
        ("key_len", c_size_t),
        ("offset", c_int64),
        ("opaque", c_void_p),
    ]


_REPORT = ctypes.CFUNCTYPE(None, c_void_p, ctypes.POINTER(_Message), c_void_p)
_REFRESH = ctypes.CFUNCTYPE(None, c_void_p, c_char_p, c_void_p)
_SIGNATURES: dict[str, tuple[Any, list[Any]]] = {
    "conf_new": (c_void_p, []),
    "conf_set": (c_int, [c_void_p, c_char_p, c_char_p, c_char_p, c_size_t]),
    "conf_set_dr_msg_cb": (None, [c_void_p, _REPORT]),
    "conf_set_oauthbearer_token_refresh_cb": (None, [c_void_p, _REFRESH]),
    "conf_enable_sasl_queue": (None, [c_void_p, c_int]),
    "sasl_background_callbacks_enable": (c_void_p, [c_void_p]),
    "oauthbearer_set_token": (
        c_int,
        [c_void_p, c_char_p, c_int64, c_char_p, ctypes.POINTER(c_char_p), c_size_t, c_char_p, c_size_t],
    ),
    "oauthbearer_set_token_failure": (c_int, [c_void_p, c_char_p]),
    "new": (c_void_p, [c_int, c_void_p, c_char_p, c_size_t]),
    "destroy": (None, [c_void_p]),
    "topic_new": (c_void_p, [c_void_p, c_char_p, c_void_p]),
    "topic_destroy": (None, [c_void_p]),
    "produce_batch": (c_int, [c_void_p, c_int32, c_int, ctypes.POINTER(_Message), c_int]),
    "flush": (c_int, [c_void_p, c_int]),
    "poll": (c_int, [c_void_p, c_int]),
    "outq_len": (c_int, [c_void_p]),
    "fatal_error": (c_int, [c_void_p, c_char_p, c_size_t]),
    "queue_new": (c_void_p, [c_void_p]),
    "queue_destroy": (None, [c_void_p]),
    "consume_start_queue": (c_int, [c_void_p, c_int32, c_int64, c_void_p]),
    "consume_queue": (ctypes.POINTER(_Message), [c_void_p, c_int]),
    "message_destroy": (None, [ctypes.POINTER(_Message)]),
    "consume_stop": (c_int, [c_void_p, c_int32]),
    "consume_callback_queue": (c_int, [c_void_p, c_int, c_void_p, c_void_p]),
}


def library(signatures: Mapping[str, tuple[Any, list[Any]]]) -> ctypes.CDLL:
    """Loads confluent-kafka's librdkafka, and declares the return and argument types in `signatures`."""
    loaded = ctypes.CDLL(cimpl.__file__)
    for name, (result, arguments) in signatures.items():
        function = getattr(loaded, f"rd_kafka_{name}")
        function.restype, function.argtypes = result, arguments
    return loaded


_lib = library(_SIGNATURES)


def _token_refresh_callback(source: Callable[[str], tuple[Any, ...]]) -> Any:
    """Wraps a JWT source, of the form of confluent-kafka's `oauth_cb`, as librdkafka's C refresh callback."""

    def refresh(handle: int, _config: bytes | None, _opaque: int | None) -> None:
        token, ends, *more = source("")
        words = [word.encode() for pair in (more[1] if more else {}).items() for word in pair]
        jwt = token.encode(), int(1000 * ends), b"", (c_char_p * len(words))(*words), len(words)
        error = ctypes.create_string_buffer(_ERROR_BYTES)
        if _lib.rd_kafka_oauthbearer_set_token(handle, *jwt, error, _ERROR_BYTES):
            _lib.rd_kafka_oauthbearer_set_token_failure(handle, error)  # librdkafka then asks again.

    return _REFRESH(refresh)


class _Client:
    def __init__(self, kind: int, settings: Mapping[str, Any], topic: str, report: object = None) -> None:
        error = ctypes.create_string_buffer(_ERROR_BYTES)
        conf = _lib.rd_kafka_conf_new()
        for name, value in {"log_level": 0, **settings}.items():
            if name == "oauth_cb":
                self._refresh = _token_refresh_callback(value)
                _lib.rd_kafka_conf_set_oauthbearer_token_refresh_cb(conf, self._refresh)
                _lib.rd_kafka_conf_enable_sasl_queue(conf, 1)
            elif _lib.rd_kafka_conf_set(conf, name.encode(), str(value).encode(), error, _ERROR_BYTES):
                raise ClientFailed(error.value.decode(), FailureKind.SETTINGS)
        if report is not None:
            _lib.rd_kafka_conf_set_dr_msg_cb(conf, report)
        self.handle = _lib.rd_kafka_new(kind, conf, error, _ERROR_BYTES)
        if not self.handle:
            raise ClientFailed(error.value.decode(), FailureKind.SETTINGS)
        if "oauth_cb" in settings:  # A reader never polls the queue on which it would be asked for a JWT.
            _lib.rd_kafka_sasl_background_callbacks_enable(self.handle)
        self.topic = _lib.rd_kafka_topic_new(self.handle, topic.encode(), None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        _lib.rd_kafka_topic_destroy(self.topic)
        _lib.rd_kafka_destroy(self.handle)


class BatchProducer(_Client):
    """Writes the same values again and again, to the partitions in turn, with acks=all."""

    def __init__(
        self,
        settings: Mapping[str, object],
        topic: str,
        partitions: int,
        values: Sequence[bytes],
        timeout_s: float = 60,
    ) -> None:
        self.sent = 0
        self._name, self._timeout_s = topic, timeout_s
        self._errors: set[int] = set()
        self._report = _REPORT(lambda _handle, message, _opaque: self._errors.add(message.contents.err))
        self._messages = (_Message * max(len(values), partitions))()
        for index, message in enumerate(self._messages):
            value = values[index % len(values)]
            message.payload, message.len, message.partition = value, len(value), index % partitions
        limits = {"queue.buffering.max.kbytes": QUEUE_KBYTES, "queue.buffering.max.messages": 1_000_000}
        fixed = {"acks": "all", "delivery.report.only.error": True}
        super().__init__(_PRODUCER, {**limits, **settings, **fixed}, topic, self._report)

    @property
    def acknowledged(self) -> int:
        """How many records the brokers have confirmed."""
        return self.sent - int(_lib.rd_kafka_outq_len(self.handle))

    def write(self, count: int) -> None:
        """Queues `count` records, and blocks while the producer's queue is full."""
        end = self.sent + count
        while self.sent < end:
            offered = min(end - self.sent, len(self._messages))
            taken = _lib.rd_kafka_produce_batch(self.topic, 0, _OWN_PARTITIONS, self._messages, offered)
            self.sent += taken
            if taken < offered:
                self._errors |= {self._messages[offered - 1].err} - {0, KafkaError._QUEUE_FULL}
                self._wait(_lib.rd_kafka_poll)

    def write_for(self, seconds: float) -> None:
        """Queues records for `seconds`, as fast as librdkafka accepts them."""
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            self.write(len(self._messages))
            self._check()

    def flush(self) -> None:
        """Wait until every record is acknowledged."""
        while self.acknowledged < self.sent:
            self._wait(_lib.rd_kafka_flush)

    def _wait(self, wait: Any) -> None:
        """Waits for the broker's next acknowledgement, if any record is still unacknowledged."""
        before, deadline = self.acknowledged, time.monotonic() + self._timeout_s
        while self.sent > self.acknowledged == before:
            wait(self.handle, 1)
            self._check()
            if time.monotonic() > deadline:
                raise ClientFailed(f"{self._name}: records were not acknowledged", FailureKind.TIMEOUT)
        self._check()

    def _check(self) -> None:
        _lib.rd_kafka_poll(self.handle, 0)
        if code := _lib.rd_kafka_fatal_error(self.handle, None, 0) or max(self._errors, default=0):
            raise from_kafka_error(KafkaError(code), self._name)


def read(
    settings: Mapping[str, object], topic: str, starts: Sequence[int], count: int, timeout_s: float = 60
) -> tuple[int, float]:
    """Reads at least `count` records from the offsets `starts`. Returns their number and records per second.

    Timing starts when the first record has arrived.
    """
    queueing = {
        "queued.max.messages.kbytes": 4 * QUEUE_KBYTES,
        "queued.min.messages": 1_000_000,
        "fetch.queue.backoff.ms": 1,
        # A fetch for partitions that are at their end must not hold up the others.
        "fetch.wait.max.ms": 10,
    }
    fixed = {
        "auto.offset.reset": "error",
        "enable.auto.commit": False,
        "auto.commit.enable": False,
        "consume.callback.max.messages": 1000,
    }
    # The callback only has to be cheap and in C. The library counts the records and frees them.
    on_message = ctypes.cast(_lib.rd_kafka_message_status, c_void_p)
    with _Client(_CONSUMER, {**queueing, **settings, **fixed}, topic) as client:
        queue = _lib.rd_kafka_queue_new(client.handle)
        try:
            for partition, start in enumerate(starts):
                _lib.rd_kafka_consume_start_queue(client.topic, partition, start, queue)
            got = _read_one(queue, topic, timeout_s)
            began = time.perf_counter()
            while got < count:
                # librdkafka backs off before it repeats an error, so check the first message after a pause.
                more = _lib.rd_kafka_consume_callback_queue(queue, 100, on_message, None)
                got += more if more > 0 else _read_one(queue, topic, timeout_s)
            return got, got / (time.perf_counter() - began)
        finally:
            for partition in range(len(starts)):
                _lib.rd_kafka_consume_stop(client.topic, partition)
            _lib.rd_kafka_queue_destroy(queue)


def _read_one(queue: int, topic: str, timeout_s: float) -> int:
    deadline = time.monotonic() + timeout_s
    while not (message := _lib.rd_kafka_consume_queue(queue, 100)):
        if time.monotonic() > deadline:
            raise ClientFailed(f"{topic}: timed out: no more records came", FailureKind.TIMEOUT)
    code = message.contents.err
    _lib.rd_kafka_message_destroy(message)
    if code:
        raise from_kafka_error(KafkaError(code), topic)
    return 1
