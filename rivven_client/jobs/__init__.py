"""The public types of a work queue: `Job`, the exception `Reject`, and a worker's options."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from rivven_client.arguments import check, check_each, check_options
from rivven_client.credentials import Login
from rivven_client.failures import WrongArgument
from rivven_client.records import LoadedRecord

if TYPE_CHECKING:
    from rivven_client.payloads import Payloads

CONCURRENCY_MAX = 1000
_OWN_SETTINGS = ("group.id", "max.poll.records", "share.acknowledgement.mode")


class Job[Value](LoadedRecord[Value]):
    """A record that a worker has taken."""

    value: Value
    """The value, deserialized by the worker's format. A record without a value is rejected."""

    @property
    def deliveries(self) -> int:
        """How often the group has delivered this job, this time included."""
        return self._message.delivery_count() or 1

    @property
    def identity(self) -> Hashable:
        """A value that identifies the job: it is equal for all deliveries of one job, and differs between
        jobs."""
        message = self._message  # A topic that was made anew, or an unclean election, reuses offsets.
        position = message.topic(), message.partition(), message.offset()
        return position, message.timestamp(), message.key(), message.value()


class Reject(Exception):
    """Raised by a handler for a job that can never succeed. It goes to the group's dead-letter topic."""


class JobTimedOut(TimeoutError):
    """A job has run for longer than `time_limit_s`.

    The worker's `run` raises it once all its concurrency is taken by such jobs that do not end.
    """


class WorkerOptions(Login, total=False):
    """The options of a worker, together with those of `Login`."""

    concurrency: int
    """How many jobs run at once, 1 by default."""
    retry_after_s: float
    """The pause after a job's first failure, which doubles with each delivery. It is 10 by default, or 1
    in a group without share.jobs.enable."""
    time_limit_s: float
    """How long a job may run before it fails, without a limit by default."""
    stop_timeout_s: float
    """How long a stop waits for running jobs before it releases them, 20 by default."""
    refuse_masked: bool
    """Takes no job while a mask applies to it, whatever the group's share.jobs.masked says. The worker then
    has the client id rivven-unmasked."""
    payloads: Payloads
    """Decrypts values that the producer has encrypted end to end."""
    settings: Mapping[str, Any]
    """Further librdkafka settings."""


def check_worker_arguments(
    topics: Sequence[str], group: str, handler: object, options: WorkerOptions
) -> None:
    check_options(options, WorkerOptions)
    check_each("topics", topics, str)
    check("group", group, str)
    check("handler", handler, Callable)
    if not topics or not all(topics):
        raise WrongArgument("name at least one topic, and no empty one")
    if not group:
        raise WrongArgument("group must not be empty")
    if not 1 <= options.get("concurrency", 1) <= CONCURRENCY_MAX:
        raise WrongArgument(f"concurrency must be from 1 to {CONCURRENCY_MAX}")
    if options.get("time_limit_s") == 0:
        raise WrongArgument("time_limit_s must be above 0: leave it out for no limit")
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise WrongArgument("handler must not yield: calling a generator function would not run its body")
    if options.get("refuse_masked") and "client.id" in options.get("settings", {}):
        raise WrongArgument("a worker with refuse_masked sets client.id by itself: leave it out")
    for name in _OWN_SETTINGS:
        if name in options.get("settings", {}):
            raise WrongArgument(f"a worker sets {name} by itself: leave it out")
