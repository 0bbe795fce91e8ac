"""What a worker refuses before it connects."""

import asyncio

import confluent_kafka
import pytest

from rivven_client import Refused, Worker, sync

GOOD = {"group": "g", "handler": print, "servers": "127.0.0.1:1", "tls": False}
shares = pytest.mark.skipif(
    not hasattr(confluent_kafka, "ShareConsumer"), reason="needs confluent-kafka 2.15"
)


@pytest.mark.parametrize("kind", [Worker, sync.Worker])
@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        ({"group": ""}, "group must not be empty"),
        ({"handler": None}, "handler must be a function"),
        ({"handler": lambda job: (yield)}, "must not yield"),
        ({"concurrency": 0}, "from 1 to 1000"),
        ({"concurency": 2}, "did you mean 'concurrency'"),
        ({"retry_after_s": -1}, "below 0"),
        ({"time_limit_s": 0}, "above 0"),
        pytest.param({"values": "json"}, "values must be a format", marks=shares),
        ({"settings": {"share.acknowledgement.mode": "implicit"}}, "by itself"),
    ],
)
def test_job_worker_refuses_invalid_arguments(kind, wrong, text):
    with pytest.raises(Refused, match=text):
        kind("t", **GOOD | wrong)


def test_threaded_worker_refuses_an_async_handler():
    with pytest.raises(Refused, match="must not be async"):
        sync.Worker("t", **GOOD | {"handler": asyncio.sleep})


def test_job_worker_refuses_a_confluent_kafka_version_without_share_consumers(monkeypatch):
    monkeypatch.delattr("confluent_kafka.ShareConsumer", raising=False)
    with pytest.raises(Refused, match=r"confluent-kafka>=2\.15"):
        Worker("t", **GOOD)


@shares
def test_job_worker_honours_a_stop_before_its_start_and_runs_only_once():
    worker = sync.Worker("t", **GOOD)
    worker.stop()
    worker.run()
    with pytest.raises(Refused, match="only once"):
        worker.run()
