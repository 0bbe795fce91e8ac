"""`ResilientClient`: producing, consuming and administration over one login, with a deadline for each call,
safe retries and a circuit breaker.

A send is never retried here: librdkafka does that, within the deadline and without duplicates. A send with an
unknown outcome raises OutcomeUnknown.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from datetime import timedelta
from types import TracebackType
from typing import Any, Self, Unpack, cast, overload

from rivven_client.admin_client import Admin
from rivven_client.administration import Admin as BlockingAdmin
from rivven_client.arguments import check_options
from rivven_client.connection import request_deadline
from rivven_client.consumer import AsyncHook, Consumer
from rivven_client.consumer.options import ConsumerOptions, ReadingOptions
from rivven_client.credentials import Login
from rivven_client.failures import ClientFailed, OutcomeUnknown
from rivven_client.formats import BYTES, Format
from rivven_client.producer import Producer
from rivven_client.producer.core import Headers, ProducerOptions, SendingOptions
from rivven_client.records import Record, Sent
from rivven_client.resilience import Resilience
from rivven_client.tracing import ClientTracing

ATTEMPT_S = 10.0
"""The timeout of one attempt of a read-only call."""


class ResilienceOptions(SendingOptions, total=False):
    """The options of a resilient client, apart from those for the login and for sending records."""

    deadline_s: float
    """The deadline of every call in seconds, 30 by default."""
    failures_max: int
    """The consecutive unanswered calls that open the circuit breaker, 5 by default."""
    open_s: float
    """The seconds for which an open circuit breaker rejects calls, 10 by default."""
    tracing: bool
    """Whether records carry the context of OpenTelemetry."""


class ResilientOptions(ResilienceOptions, ProducerOptions, total=False):
    """`ResilienceOptions` together with the producer's `values`."""


@dataclass(frozen=True, slots=True)
class Stats:
    """The counters of a resilient client since it was created: sends, failures and retries."""

    sent: int = 0
    failed: int = 0
    unknown: int = 0
    """The number of sends that ended with OutcomeUnknown."""
    unanswered: int = 0
    """Calls of `send` that wait for their answer."""
    repeats: int = 0
    """The number of retries."""
    circuit: str = "closed"
    """The circuit breaker's state: closed, open (calls are rejected) or half-open (one call probes)."""


class ResilientAdmin(BlockingAdmin):
    """An `Admin` that retries its read-only calls until the deadline."""

    def __init__(self, resilience: Resilience, deadline_s: float, **login: Unpack[Login]) -> None:
        super().__init__(timeout_s=min(deadline_s, ATTEMPT_S), **login)
        self._resilience = resilience
        self._deadline_s = deadline_s

    def read[Result](self, call: Callable[[], Result]) -> Result:
        """Runs a read-only call, with retries within the retry budget and the deadline."""
        with request_deadline(self._deadline_s):
            return self._resilience.call_with_retries(call, self._deadline_s)

    def change[Result](self, call: Callable[[], Result]) -> Result:
        """Runs a write once, through the circuit breaker and within the deadline."""
        with request_deadline(self._deadline_s), self._resilience.attempt():
            return call()


class Core:
    """The state that the asyncio and the blocking `ResilientClient` share."""

    def __init__(self, options: ResilientOptions) -> None:
        check_options(options, ResilientOptions)
        deadline_s = self._deadline_s = options.get("deadline_s", 30.0)
        self.login = cast(Login, {name: options[name] for name in Login.__annotations__ if name in options})  # type: ignore[literal-required]
        self.producer_options = cast(
            ProducerOptions,
            {"delivery_timeout_s": deadline_s}
            | {name: value for name, value in options.items() if name in ProducerOptions.__annotations__},
        )
        self._resilience = Resilience(options.get("failures_max", 5), options.get("open_s", 10.0))
        self.admin = ResilientAdmin(self._resilience, deadline_s, **self.login)
        self._tracing = ClientTracing() if options.get("tracing", False) else None
        self._counts: Counter[str] = Counter()
        self._lock = threading.Lock()

    def consumer_options(self, options: ReadingOptions) -> ConsumerOptions:
        """Returns consumer options with this client's login, payload keys and outage timeout."""
        found: ConsumerOptions = {**self.login, **options}
        if "payloads" in self.producer_options:
            found.setdefault("payloads", self.producer_options["payloads"])
        patience_s = self.producer_options.get("unreachable_after_s", self._deadline_s)
        found.setdefault("unreachable_after_s", patience_s)
        return found

    @contextmanager
    def sending(self, topic: str, headers: Headers | None) -> Iterator[Headers | None]:
        """Wraps one send in the circuit breaker, a trace span and the counters. Yields its headers."""
        self._count("unanswered")  # the length of librdkafka's queue would include its log lines
        try:
            with self._resilience.attempt():
                if self._tracing is None:
                    yield headers
                else:
                    with self._tracing.sending(topic, headers) as traced:
                        yield traced
        except OutcomeUnknown:
            self._count("unknown")
            raise
        except ClientFailed:
            self._count("failed")
            raise
        finally:
            self._count("unanswered", -1)
        self._count("sent")

    def _count(self, name: str, change: int = 1) -> None:
        with self._lock:
            self._counts[name] += change

    def processing(self, record: Record[Any]) -> AbstractContextManager[None]:
        """Returns a tracing span for the processing of a consumed record."""
        return nullcontext() if self._tracing is None else self._tracing.processing(record)

    def stats(self) -> Stats:
        """Returns the counters of sends and retries, and the circuit breaker's state."""
        return Stats(repeats=self._resilience.repeats, circuit=self._resilience.state, **self._counts)


class ResilientClient[Sendable = Any]:
    """An asyncio client for producing, consuming and administration, with deadlines, safe retries and a
    circuit breaker.

    It belongs to one event loop at a time.
    """

    @overload
    def __init__(self: ResilientClient[bytes | str], **options: Unpack[ResilienceOptions]) -> None: ...

    @overload
    def __init__(self, *, values: Format[Sendable], **options: Unpack[ResilienceOptions]) -> None: ...

    def __init__(self, *, values: Format[Any] = BYTES, **options: Unpack[ResilienceOptions]) -> None:
        self._core = Core({"values": values, **options})
        self._producer: Producer[Sendable] = Producer(**self._core.producer_options)
        self.admin = Admin.over(self._core.admin)
        """The client's `Admin`, which retries its read-only calls."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def send(
        self,
        topic: str,
        value: Sendable | None = None,
        *,
        key: bytes | str | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        delay: float | timedelta | None = None,
    ) -> Sent:
        """Sends a record and returns where it was written. May raise CircuitOpen before sending."""
        with self._core.sending(topic, headers) as traced:
            return await self._producer.send(
                topic,
                value,
                key=key,
                headers=traced,
                partition=partition,
                timestamp_ms=timestamp_ms,
                delay=delay,
            )

    @overload
    def consumer(
        self,
        *topics: str,
        group: str | None = None,
        on_assigned: AsyncHook | None = None,
        on_revoked: AsyncHook | None = None,
        **options: Unpack[ReadingOptions],
    ) -> Consumer[bytes]: ...

    @overload
    def consumer[Value](
        self,
        *topics: str,
        values: Format[Value],
        group: str | None = None,
        on_assigned: AsyncHook | None = None,
        on_revoked: AsyncHook | None = None,
        **options: Unpack[ReadingOptions],
    ) -> Consumer[Value]: ...

    def consumer(
        self,
        *topics: str,
        values: Format[Any] = BYTES,
        group: str | None = None,
        on_assigned: AsyncHook | None = None,
        on_revoked: AsyncHook | None = None,
        **options: Unpack[ReadingOptions],
    ) -> Consumer[Any]:
        """A consumer with the same login and `payloads`."""
        return Consumer(
            *topics,
            values=values,
            group=group,
            on_assigned=on_assigned,
            on_revoked=on_revoked,
            **self._core.consumer_options(options),
        )

    def processing(self, record: Record[Any]) -> AbstractContextManager[None]:
        """Returns a span for processing a record, in the trace of its send. A no-op without `tracing`."""
        return self._core.processing(record)

    def stats(self) -> Stats:
        """Returns the counters of sends and retries, and the circuit breaker's state."""
        return self._core.stats()

    async def close(self) -> None:
        """Flushes the producer, and closes all connections."""
        await self._producer.close()
        await self.admin.close()
