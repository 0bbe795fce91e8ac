"""A backend's connections. Django makes a backend for each thread, but all of a process share these."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, cast

from rivven_client.admin.groups import group_settings
from rivven_client.admin.own_rights import sees_group_settings, visible_settings
from rivven_client.admin.topics import partition_numbers
from rivven_client.cache import TOPIC_PREFIX
from rivven_client.client_thread import in_thread
from rivven_client.connection import DEFAULT_TIMEOUT_S, Connection
from rivven_client.credentials import profile_for
from rivven_client.django.options import DELIVERY_TIMEOUT_S, BackendOptions, login_options
from rivven_client.django.serialization import StoredResult, decode, encode
from rivven_client.django.task_limits import CACHE_ENTRY_BYTES, TaskLimits
from rivven_client.failures import FailureKind, NotAllowed, Refused
from rivven_client.jobs.delays import with_delay_header
from rivven_client.jobs.group import JOBS
from rivven_client.jobs.retries import retry_for
from rivven_client.producer.core import SendingOptions
from rivven_client.sync import Cache, Producer

_SENDING = {
    "allow.auto.create.topics": False,  # Such a topic would be no queue.
    "topic.metadata.propagation.max.ms": 5000,
}
_SENDING_RESULTS = {
    **_SENDING,
    "partitioner": "murmur2_random",  # That is where the broker looks for a cache's key.
    "message.max.bytes": CACHE_ENTRY_BYTES,
}


class _LazyProducer:
    """A producer that connects at its first use."""

    def __init__(self, options: BackendOptions, timeout_s: float, settings: Mapping[str, Any]) -> None:
        self._options = cast(SendingOptions, login_options(options))
        self._options["settings"] = settings
        self._options["delivery_timeout_s"] = timeout_s
        if "payloads" in options:
            self._options["payloads"] = options["payloads"]
        self._producer: Producer[bytes | str] | None = None
        self._lock = threading.Lock()

    def get(self) -> Producer[bytes | str]:
        with self._lock:
            if self._producer is None:
                self._producer = Producer(**self._options)
            return self._producer

    def close(self) -> None:
        if self._producer is not None:
            self._producer.close()


class ResultStore:
    """The results in a cache. Each call raises ClientFailed."""

    def __init__(self, name: str, options: BackendOptions, timeout_s: float) -> None:
        self._cache: Cache[bytes] = Cache(name, timeout_s=timeout_s, **login_options(options))
        self._remedy = f"rivven cache create {name} --ttl 1d"
        # Not the tasks' producer, whose settings may choose other partitions or wait for no answer.
        self._producer = _LazyProducer(options, timeout_s, _SENDING_RESULTS)
        self._only_token_may_write = False

    def get(self, task_id: str) -> StoredResult | None:
        with _hint_create_command(self._remedy):
            content = self._cache.get(f"django:{task_id}")
        return None if content is None else decode(content, StoredResult)

    def put(self, result: StoredResult) -> None:
        with _hint_create_command(self._remedy):
            self._cache.put(f"django:{result.call.id}", encode(result))

    def put_first(self, result: StoredResult) -> None:
        """Writes to the cache's topic as a producer, and not through the Admin API.

        So it survives the same outages as the send of its task, and takes no longer. But a profile may have
        a token for the Admin API beside its login, and the right on the cache may be the token's alone.
        """
        if not self._only_token_may_write:
            try:
                self._produce(result)
                return
            except NotAllowed as refusal:
                profile = self._cache.connection.profile
                has_own_token = profile.admin_token not in ("", profile.settings.get("sasl.password"))
                if refusal.kind is not FailureKind.DENIED or not has_own_token:
                    raise
        retry_for(self._cache.connection.timeout_s, partial(self.put, result))
        self._only_token_may_write = True

    def _produce(self, result: StoredResult) -> None:
        topic = TOPIC_PREFIX + self._cache.name
        with _hint_create_command(self._remedy):
            self._producer.get().send(topic, encode(result), key=f"django:{result.call.id}")

    def check_usable(self) -> None:
        """Raises unless the cache exists, and the login may write and read it."""
        with _hint_create_command(self._remedy):
            self._cache.put("django:check", b"{}")
            self._cache.get("django:check")

    def close(self) -> None:
        self._producer.close()
        self._cache.close()


class BackendClients:
    """The producer and the store of results of one backend. Neither connects before it is used."""

    def __init__(self, options: BackendOptions) -> None:
        self.options = options
        self.timeout_s = options.get("delivery_timeout_s", DELIVERY_TIMEOUT_S)
        self.results: ResultStore | None = None
        if "results" in options:
            self.results = ResultStore(options["results"], options, self.timeout_s)
        settings = {**_SENDING, **options.get("producer_settings", {})}
        self._producer = _LazyProducer(options, self.timeout_s, settings)
        self._lock = threading.Lock()
        self._usable_queues: set[str] = set()
        self._limits: dict[str, TaskLimits] = {}
        self._refreshes: dict[str, Future[None]] = {}

    def check_for_sending(self, queue: str) -> None:
        """Raises Refused unless `queue` is a work queue. Only the first success asks the broker.

        A login that may not see the group's settings can only tell that the topic exists.
        """
        if queue not in self._usable_queues:
            self._ask(self._prepare_sending, queue, self.timeout_s)

    def _prepare_sending(self, connection: Connection, queue: str) -> None:
        _check_queue(connection, queue)
        if self.options.get("enqueue_on_commit"):
            self._read_limits(connection, queue)
        self._usable_queues.add(queue)

    def check_fits(self, queue: str, size: int, delay_s: float | None) -> None:
        """Raises Refused if a task of `size` bytes is too large for `queue`, or its delay is too long.

        Call it after `check_for_sending`. The caller's transaction holds locks, so a task that fits the known
        limits never waits for the broker.
        """
        if delay_s is not None:
            with_delay_header({}, delay_s)  # It refuses a time that the job's header cannot hold.
        refresh = partial(self._ask, self._read_limits, queue, self.timeout_s)
        known = self._limits[queue]
        if known.objection(size, delay_s) is not None:
            refresh()  # The limit may have been raised.
        elif not known.is_recent:
            with self._lock:
                if queue not in self._refreshes or self._refreshes[queue].done():
                    self._refreshes[queue] = in_thread(refresh)  # If it fails, the known limits stay.
        if (objection := self._limits[queue].objection(size, delay_s)) is not None:
            raise Refused(f"{queue}: not sent: {objection}", FailureKind.INVALID)

    def _read_limits(self, connection: Connection, queue: str) -> None:
        settings = {}
        with suppress(NotAllowed):
            settings = visible_settings(connection, queue)
        self._limits[queue] = TaskLimits.of(settings, self.options)

    def check_for_working(self, queue: str) -> None:
        """Raises Refused unless `queue` is a work queue, and NotAllowed if the login cannot tell."""
        if not self._ask(_check_queue, queue, max(self.timeout_s, DEFAULT_TIMEOUT_S)):
            raise NotAllowed(
                f"the worker needs DescribeConfigs on group {queue}, to know a task's last attempt",
                FailureKind.DENIED,
            )

    def _ask[Result](
        self, question: Callable[[Connection, str], Result], queue: str, timeout_s: float
    ) -> Result:
        """Asks the broker about a queue, and waits out an outage that is shorter than `timeout_s`."""
        profile = profile_for(login_options(self.options))

        def attempt() -> Result:
            with closing(Connection(profile, timeout_s, "rivven-client")) as connection:
                return question(connection, queue)

        return retry_for(timeout_s, attempt)

    def producer(self) -> Producer[bytes | str]:
        return self._producer.get()

    def close(self) -> None:
        self._producer.close()
        if self.results is not None:
            self.results.close()


_shared: dict[tuple[int, str], BackendClients] = {}
"""By process and alias: a forked child must not use its parent's, whose lock may have been held."""


def clients_of(alias: str, options: BackendOptions) -> BackendClients:
    key = os.getpid(), alias
    found = _shared.get(key) or _shared.setdefault(key, BackendClients(options))
    if found.options != options:  # A test has overridden the settings.
        found.close()
        found = _shared[key] = BackendClients(options)
    return found


def _check_queue(connection: Connection, queue: str) -> bool:
    """Raises Refused unless `queue` is a work queue. Returns whether its group could be checked too."""
    remedy = f"rivven queue create {queue}"
    settings = None
    with _hint_create_command(remedy):
        partition_numbers(connection, queue)
        with suppress(NotAllowed):
            if sees_group_settings(connection, queue):
                settings, _ = group_settings(connection, queue)
    if settings is not None and settings.get(JOBS) != "true":
        reason = f"{queue} is no work queue, because its group lacks {JOBS}=true: run `{remedy}`"
        raise Refused(reason, FailureKind.INVALID)
    return settings is not None


@contextmanager
def _hint_create_command(command: str) -> Iterator[None]:
    """Adds to the refusal for a missing queue or cache the command that creates it."""
    try:
        yield
    except Refused as refusal:
        if refusal.kind is not FailureKind.NOT_FOUND:
            raise
        raise Refused(f"{refusal.reason}: run `{command}`", refusal.kind).with_code_of(refusal) from None
