"""What the probes say on both ports that serve them, and that they wait for nothing."""

from __future__ import annotations

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest
import yaml

from rivven.errors import ErrorCode
from tests.architecture.source import ROOT
from tests.conformance.client import Client, batch
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.file_systems import failing_ext4
from tests.shipped.on_disk import segments

HELD_BUILD = """
import pathlib, sys, time

class Holder:
    def find_spec(self, name, *_):
        if name == "fastapi":
            pathlib.Path("fastapi-imported").touch()
        if name == "rivven.http.admin.application":
            pathlib.Path("building").touch()
            while not pathlib.Path("go-on").exists():
                time.sleep(0.01)

sys.meta_path.insert(0, Holder())
from rivven_cli.entry import main
raise SystemExit(main())
"""


def status(broker, path):
    with closing(HTTPConnection(*broker.metrics_address(), timeout=60)) as connection:
        connection.request("GET", path)
        found = connection.getresponse().status
    assert web_of(broker).as_nobody().get(path).status == found
    return found


def test_manifests_use_livez_as_the_liveness_probe():
    """Another test holds the chart against the base."""
    spec = yaml.safe_load((ROOT / "k8s/base/statefulset.yaml").read_text())["spec"]["template"]["spec"]
    assert spec["containers"][0]["livenessProbe"]["httpGet"]["path"] == "/livez"


@pytest.mark.slow
def test_damaged_partition_does_not_fail_the_liveness_probe(private_path):
    with ShippedBroker(private_path) as broker, Client(broker.connection()) as client:
        damaged, good = client.create_topic(), client.create_topic()
        client.produced(damaged, bytes(200))
        topic_id = client.topic_id(damaged)
    [(segment, _)] = segments(broker.data, f"{topic_id}-0")
    os.truncate(segment, 100)
    with broker, Client(broker.connection()) as client:
        assert client.produce(damaged, batch(b"x")).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        client.produced(good, b"x")
        assert [status(broker, path) for path in ("/livez", "/readyz", "/healthz")] == [200, 200, 503]


@pytest.mark.slow
def test_failed_fsync_fails_the_liveness_probe(private_path):
    with failing_ext4(private_path / "disk", 32) as disk:
        broker = ShippedBroker(private_path, settings={"log.dir.reserve.bytes": 0})
        broker.data = disk / "data"
        broker.change(data_dir=str(broker.data))
        with broker, Client(broker.connection()) as client:
            topic = client.create_topic()
            assert status(broker, "/livez") == 200
            broker.until(lambda: client.produce(topic, batch(os.urandom(500_000))).error_code)
            assert status(broker, "/livez") == 503
            broker.kill()


@pytest.mark.slow
def test_health_probes_do_not_wait_for_the_admin_api(private_path):
    broker = ShippedBroker(private_path)
    broker.program = private_path / "held"
    broker.program.write_text(f"#!{sys.executable}{HELD_BUILD}")
    broker.program.chmod(0o700)

    def answers():
        assert [status(broker, path) for path in ("/livez", "/readyz", "/healthz")] == [200] * 3
        return [
            web.get(path).text for path in ("/livez", "/readyz", "/healthz", "/syncedz", "/livez?verbose")
        ]

    with ThreadPoolExecutor() as threads, broker.unharmed():
        web = web_of(broker)
        before = answers()
        assert not (private_path / "building").exists(), "a probe costs no memory for the routes"
        callers = [threads.submit(web.get, "/v1/whoami") for _ in range(2)]
        broker.until((private_path / "building").exists)
        assert answers() == before
        (private_path / "go-on").touch()
        assert [caller.result().status for caller in callers] == [200, 200]
        assert answers() == before
        assert web.post("/v1/users", {"name": "ann"}).status == 201
        assert web.get("/console/").status == 200
        assert not (private_path / "fastapi-imported").exists(), "only the document needs it"
        assert "/v1/users" in web.get("/openapi.json").json["paths"]
        assert (private_path / "fastapi-imported").exists()
