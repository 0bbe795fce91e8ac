"""Spark, ClickHouse and Bytewax run with the rights that the manual's table has for them."""

from __future__ import annotations

import pytest

from tests.ecosystem import pipelines

pytestmark = pytest.mark.nightly


def run(manual, pipeline):
    for right in pipeline.rights:
        manual.grant(*right)
    tool = manual.start("tool", pipeline.command)
    tool.until(pipeline.done)
    return tool


def test_bytewax_pipeline_reads_filters_and_writes_records(manual):
    run(manual, pipelines.bytewax(manual))
    assert manual.topics.values("alerts") == ["95", "99"]
    assert not manual.unused_rights()


def test_clickhouse_loads_a_topic_and_writes_a_report(manual):
    tool = run(manual, pipelines.clickhouse(manual))
    tool.until(lambda: manual.topics.committed("clickhouse") == 3)
    assert not manual.unused_rights()


def test_spark_resumes_from_its_checkpoint(manual):
    job = run(manual, pipelines.spark(manual))
    job.until((manual.directory / "checkpoints/commits/0").exists)

    job.kill()
    manual.topics.write("visits", ["cy"])
    job.start()
    job.until(lambda: "cy" in manual.topics.values("sessions"))

    assert manual.topics.values("sessions") == ["ann", "bob", "cy"]
    assert not manual.unused_rights()
