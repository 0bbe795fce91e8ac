"""The guide's way from a module to a service, and its repairs, with the commands of the page."""

import json
import shlex
import subprocess
import time
from contextlib import contextmanager

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.conformance.prepared_command import program
from tests.deployment import confinement
from tests.deployment.programs import required
from tests.dev.guide import USE, follow_guide
from tests.dev.runbook import blocks
from tests.dev.stranger import Stranger
from tests.features.transforms import guests
from tests.shipped.broker import RIVVEN
from tests.shipped.dev import DevBroker
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(400)]

UNIT = (ROOT / "deploy/rivven-connect.service").read_text()
COMMAND, HOME = "/opt/rivven/bin/rivven", "/var/lib/rivven-connect"


def section(heading):
    return [text for _, text in blocks(USE / "transforms.md", heading)]


@contextmanager
def service(directory):
    """Runs the unit's command under its filter of system calls, and stops it as systemd does."""
    confine = f"import runpy; runpy.run_path({confinement.__file__!r})['confine']({UNIT!r})"
    [line] = confinement.values(UNIT, "ExecStart")
    line = line.replace(COMMAND, str(program(directory, confine))).replace(HOME, str(directory))
    with (directory / "runner.log").open("ab") as log:
        process = subprocess.Popen(shlex.split(line), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        yield
    finally:
        process.terminate()
        process.wait(60)
    assert process.returncode == 0


def test_runner_unit_is_valid_and_hardened(tmp_path):
    analyze, unit = required("systemd-analyze"), tmp_path / "rivven-connect.service"
    unit.write_text(UNIT.replace(COMMAND, str(RIVVEN)))
    done = subprocess.run([analyze, "verify", unit], capture_output=True, text=True, check=False)
    assert unit.name not in done.stderr, done.stderr
    subprocess.run([analyze, "security", "--offline=true", "--threshold=15", unit], check=True)
    installing = section("Run it as a service")[1]
    assert all(name in installing for name in (HOME, *confinement.values(UNIT, "User")))


def test_transforms_guide_works_in_a_tenant(tmp_path):
    broker = DevBroker(tmp_path)
    broker.environment["XDG_CONFIG_HOME"] = str(tmp_path / "config")

    def alice(script):
        as_alice = 'rivven() { command rivven --command-config acme/client.properties "$@"; }'
        return operator.types(f"{as_alice}\n{script}")

    def commands(transcript):
        return "\n".join(line[2:] for line in transcript.splitlines() if line.startswith("$ "))

    def outputs():
        return alice("rivven consume redacted --from-beginning --exit-at-end").splitlines()

    with broker:
        operator = Stranger(broker)
        operator.types("rivven tenant create acme --admin alice --client-dir acme")
        (tmp_path / "redact.wasm").write_bytes(guests.copy())
        alice(commands(section("A first module")[1]))
        file, _, produce, _ = section("Start a runner")
        config = yaml.safe_load(file)
        config["transforms"]["cluster_id"] = json.loads(alice("rivven cluster describe -o json"))[
            "cluster_id"
        ]
        operator.saves("connect.yaml", yaml.safe_dump(config))
        admin_port = str(broker.ready["admin"]).rpartition(":")[2]
        alice(section("Run it as a service")[0].replace(":9094", f":{admin_port}"))
        for login in "acme/client.properties", "runner.properties":
            check = f"rivven connect --config connect.yaml --command-config {login} --check"
            assert "the pins are" in operator.types(check)
        with service(tmp_path):
            alice(commands(produce))
            until(outputs, 90, (tmp_path / "runner.log").read_text)


@pytest.mark.nightly
def test_transforms_guide_runs_a_service_rolls_back_sends_dead_letters_again_and_replays(tmp_path):
    required("systemd-analyze")
    broker = DevBroker(tmp_path)
    broker.environment["XDG_CONFIG_HOME"] = str(tmp_path / "config")

    def awaits(condition):
        until(condition, 90, (tmp_path / "runner.log").read_text)

    def values(topic):
        return sorted(operator.types(f"rivven consume {topic} --from-beginning --exit-at-end").split())

    def findings():
        rows = json.loads(operator.tries("rivven doctor -o json").stdout)
        return [row["result"] for row in rows if row["tried"] == "redact"]

    with broker:
        operator = Stranger(broker)
        (tmp_path / "redact.wasm").write_bytes(guests.copy())
        follow_guide(operator, "transforms.md", "A first module")
        config = yaml.safe_load(section("Start a runner")[0])
        config["transforms"]["cluster_id"] = yaml.safe_load(
            operator.types("rivven cluster describe -o yaml")
        )["cluster_id"]
        operator.saves("connect.yaml", yaml.safe_dump(config))
        admin_port = str(broker.ready["admin"]).rpartition(":")[2]
        operator.types(section("Run it as a service")[0].replace(":9094", f":{admin_port}"))

        (tmp_path / "faulty.wasm").write_bytes(guests.trap_on(b"refund"))
        operator.types("rivven wasm sign faulty.wasm --key vendor.key --name redact --version 2")
        operator.types("rivven wasm import faulty.wasm")
        operator.types(section("Deployments")[0])
        with service(tmp_path):
            operator.types("rivven produce signups order refund")
            awaits(lambda: values("dlq.signups") == ["refund"])
            failed_at = int(time.time())
            assert findings() == ["warning"]

            operator.types(section("Roll back by hand")[0])
            awaits(lambda: (tmp_path / "runner.log").read_text().count("a transform starts") == 2)
            awaits(lambda: int(time.time()) > failed_at)  # The page's trim goes by whole seconds.
            operator.types(section("Send dead letters again")[0])
            awaits(lambda: values("redacted") == ["order", "refund"])
            assert values("dlq.signups") == findings() == []

            delete, reset, create = section("Replay the input")[0].splitlines()
            operator.types(delete)
            awaits(lambda: operator.tries(reset).returncode == 0)
            operator.types(create)
            awaits(lambda: values("redacted") == ["order"] * 2 + ["refund"] * 3)
