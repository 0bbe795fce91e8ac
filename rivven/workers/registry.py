"""The jobs that a worker process may be asked to run.

A package above this layer registers its jobs in its `__init__.py`. It gives the module by name, so that the
broker need not import code that only a worker runs. A worker imports that module for its first job, which
imports the package and so registers the same jobs there.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any

JOBS: dict[str, str] = {}
"""For each job, the module that defines a function of the job's name."""


def register_jobs(module: str, *names: str) -> None:
    """Allows these functions of `module` as jobs. Raises ValueError if a name is taken."""
    for name in names:
        if JOBS.setdefault(name, module) != module:
            raise ValueError(f"the job {name} is already registered by {JOBS[name]}")


def find_job(name: str) -> Callable[..., Any]:
    """The function of a job. Raises KeyError for a name that is not registered."""
    function: Callable[..., Any] = getattr(import_module(JOBS[name]), name)
    return function


# The layers below this one cannot import it, so their jobs are registered here.
register_jobs("rivven.workers.jobs", "answer_ready")
register_jobs("rivven.records.validation", "open_and_validate", "has_only_tombstones")
register_jobs("rivven.records.timestamps", "first_offset_with_timestamp", "max_timestamp_offset")
register_jobs("rivven.telemetry.client_metrics_export", "export_metrics")
register_jobs("rivven.records.search", "search_batches", "whole_records")
register_jobs("rivven.records.cache_entries", "cache_keys", "cache_value")
register_jobs("rivven.records.key_placement", "sample_keys")
register_jobs("rivven.records.job_delays", "delays_in", "list_jobs")
register_jobs("rivven.records.missing_offsets", "find_missing_offsets")
register_jobs("rivven.rules.review", "first_unusable", "masks_against_schemas", "sample_records")
register_jobs("rivven.rules.uncovered_fields", "uncovered_by_schemas")
register_jobs("rivven.rules.unmatched_fields", "unmatched_in_topic", "masked_in_topic")
register_jobs(
    "rivven.schemas.jobs",
    "parse_schema",
    "compare_schemas",
    "format_schema",
    "field_names",
    "sample_value",
    "resolves_to",
)
