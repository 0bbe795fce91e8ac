"""`examples/redact`, built with Redpanda's SDK for Go, and the guide's way to a first module."""

import json
import os
import shlex
import shutil

import pytest
from confluent_kafka import Producer

from rivven_connect.wasm_guest import Budgets, Guest, GuestFailed, Input
from tests.architecture.source import ROOT
from tests.deployment.programs import required, run
from tests.dev.runbook import blocks
from tests.dev.transcript import strip_output
from tests.features.transforms import guests
from tests.features.transforms.runners import CommittedReader, transform_runner
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import rivven_as

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]  # A new machine compiles Go's library for Wasm.

BUILD, SET_UP = (text for _, text in blocks(ROOT / "docs/use/transforms.md", "A first module"))


@pytest.fixture(scope="module")
def redact(tmp_path_factory):
    go = required("go")
    if "wasip1/wasm" not in run(go, "tool", "dist", "list").split():
        pytest.skip("Go builds for WASI from version 1.21")
    folder = shutil.copytree(ROOT / "examples/redact", tmp_path_factory.mktemp("go") / "redact")
    words = shlex.split(BUILD)
    run(*words[2:], cwd=folder, env=os.environ | dict(word.split("=") for word in words[:2]))
    return (folder / "redact.wasm").read_bytes()


def order(items):
    return {"id": 2**60 + 1, "items": [{"name": "tea", "count": number} for number in range(items)]}


def with_email(items):
    return json.dumps(order(items) | {"email": "ada@example.com"}).encode()


@pytest.mark.nightly
def test_go_transform_example_runs_with_the_default_limits(redact):
    """The lone records allocate enough for several garbage collections."""
    with Guest(redact, Budgets(), "in", ["out"]) as guest:
        for items, batch, batches in ((25, 1, 600), (1, 1000, 1), (8000, 1, 1)):
            for _ in range(batches):
                outputs = guest.transform([Input(None, with_email(items))] * batch)
                assert [json.loads(each.value) for each in outputs] == [order(items)] * batch
        assert guest.transform([Input(b"k", None)])[0].value is None
        with pytest.raises(GuestFailed, match="exited"):
            guest.transform([Input(None, b"no JSON")])


@pytest.mark.nightly
@pytest.mark.parametrize("in_go", [False, True])
def test_documented_first_transform_steps_lead_to_a_running_module(tmp_path, request, in_go):
    runner_dir = tmp_path / "runner"
    with ShippedBroker(tmp_path / "broker") as broker:
        runner = transform_runner(broker, runner_dir)
        (runner_dir / "cluster.pub").unlink()
        (runner_dir / "redact.wasm").write_bytes(
            request.getfixturevalue("redact") if in_go else guests.copy()
        )
        for line in strip_output(SET_UP).splitlines():
            command, _, file = line.partition(" > ")
            done = rivven_as(broker, None, *shlex.split(command)[1:], cwd=runner_dir, check=True)
            if file:
                (runner_dir / file).write_text(done.stdout)
        producer = Producer(broker.connection().librdkafka())
        producer.produce("signups", with_email(1))
        assert producer.flush(60) == 0
        with runner, CommittedReader(broker.connection(), "redacted") as reader:
            runner.until(reader.values, 120)
            assert ("email" in json.loads(reader.values()[0])) != in_go
