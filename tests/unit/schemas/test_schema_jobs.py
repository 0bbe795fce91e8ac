"""The registry's workers without their libraries, and at their caps."""

import subprocess
import sys

import pytest

from rivven.cluster.metadata.registry.records import RegistryRefusal
from rivven.features.registry import backend

_PARSE = """
from rivven.schemas.jobs import parse_schema
print(*parse_schema(("AVRO", '"int"', ()), False))
"""


def answer_after(preparation):
    """A job lowers the limits of its process for good, so it gets one of its own."""
    return subprocess.run(
        [sys.executable, "-c", preparation + _PARSE], capture_output=True, text=True, check=True
    ).stdout


def test_schema_job_without_its_libraries_names_the_extra_to_install():
    answer = answer_after("import sys; sys.modules['avro'] = sys.modules['fastavro'] = None")
    assert answer.startswith("50101") and "-m pip install avro fastavro" in answer


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not enforce the cap")
def test_schema_parser_gets_no_more_memory_than_its_limit():
    greedy = "from rivven.schemas.avro import format; format.parse = lambda *_: bytes(1 << 30)"
    assert answer_after(greedy).startswith("42209")


@pytest.mark.slow
async def test_schema_job_is_ended_at_its_time_limit(monkeypatch):
    monkeypatch.setattr(backend, "SCHEMA_SECONDS_MAX", 0.0)
    workers = backend.RegistryBackend(None, None, lambda: None, None)
    try:
        with pytest.raises(RegistryRefusal) as refused:
            await workers.work("parse_schema", ("AVRO", '"int"', ()), False)
    finally:
        await workers.close()
    assert refused.value.code == 42209
