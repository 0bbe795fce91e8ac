"""Packages register the jobs that worker processes run for them."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module

import pytest

from rivven.workers.pool import WorkerPool
from rivven.workers.registry import JOBS, register_jobs


def test_registering_a_worker_job_name_twice_is_refused() -> None:
    with pytest.raises(ValueError, match="answer_ready is already registered"):
        register_jobs("rivven.records.search", "answer_ready")
    assert JOBS["answer_ready"] == "rivven.workers.jobs"


async def test_new_worker_process_runs_a_job_that_a_feature_registered() -> None:
    import_module("rivven.features.bridges")
    pool = WorkerPool()
    try:
        assert not await pool.run("keys_among", (), ())
    finally:
        await pool.close()


def test_registering_a_job_does_not_import_its_module() -> None:
    script = (
        "import sys, rivven.features.registry\n"
        "from rivven.workers.registry import JOBS\n"
        "assert JOBS['encode_part'] not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", script], check=True)
