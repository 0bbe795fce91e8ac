"""One entry of Django's setting TASKS, and what can be wrong with it."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, cast

from rivven_client.arguments import check, check_options
from rivven_client.credentials import Login
from rivven_client.failures import WrongArgument
from rivven_client.jobs import WorkerOptions, check_worker_arguments

_KEYS = ("BACKEND", "QUEUES", "OPTIONS")

DELIVERY_TIMEOUT_S = 10.0
"""Well below the 30 s after which gunicorn kills a worker."""


class BackendOptions(WorkerOptions, total=False):
    """The backend's OPTIONS, together with those of a worker and a login."""

    results: str
    """The cache that keeps the results. Without one, they cannot be read."""
    prefix: str
    """What is put before Django's name of a queue, to make the name of its work queue."""
    enqueue_on_commit: bool
    """Whether a task waits for the commit of the default database's open transaction."""
    delivery_timeout_s: float
    """How long `enqueue` waits for an answer of the broker or the cache, 10 by default."""
    imports: Sequence[str]
    """The modules with tasks, besides each app's `tasks`."""
    producer_settings: Mapping[str, Any]
    """librdkafka's settings for sending."""


def checked_options(entry: Mapping[str, Any]) -> BackendOptions:
    """Returns the OPTIONS of an entry of TASKS. Raises WrongArgument for the entry's first mistake."""
    for key in entry:
        if key not in _KEYS:
            raise WrongArgument(f"unknown key {key!r}: the keys are {', '.join(_KEYS)}")
    check("QUEUES", entry.get("QUEUES", []), Collection[str])
    given = entry.get("OPTIONS", {})
    check("OPTIONS", given, Mapping[str, Any])
    check_options(given, BackendOptions)
    options = cast(BackendOptions, dict(given))
    check_worker_arguments(["any"], "any", lambda job: None, worker_options(options))
    if not 1 <= options.get("delivery_timeout_s", DELIVERY_TIMEOUT_S) <= 3600:
        raise WrongArgument("delivery_timeout_s must be from 1 to 3600")
    if options.get("results") == "":
        raise WrongArgument("results must not be empty: leave it out to keep no results")
    if "results" in options and options.get("payloads") is not None:
        raise WrongArgument("results are not encrypted end to end: give either payloads or results")
    return options


def worker_options(options: BackendOptions) -> WorkerOptions:
    return cast(WorkerOptions, _options_declared_by(WorkerOptions, options))


def login_options(options: BackendOptions) -> Login:
    return cast(Login, _options_declared_by(Login, options))


def _options_declared_by(kind: type, options: BackendOptions) -> dict[str, object]:
    return {name: value for name, value in options.items() if name in kind.__annotations__}
