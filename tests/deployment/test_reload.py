"""`rivven server reload`, which the unit runs, says what the running broker refuses."""

from __future__ import annotations

import shlex
import sys

import pytest

from rivven.core.failures import ExitCode
from tests.architecture.source import ROOT
from tests.cluster.processes import Machine
from tests.conformance.prepared_command import program
from tests.deployment.confinement import values
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="it is for systemd")]


def detached(directory, **more):
    broker = ShippedBroker(directory, **more)
    broker.program = program(directory, "os.setsid()")  # With a terminal, SIGHUP would stop it.
    return broker


def reload(pid):
    [line] = values((ROOT / "deploy/rivven.service").read_text(), "ExecReload")
    line = line.replace("/opt/rivven/bin/rivven", str(RIVVEN)).replace("$MAINPID", str(pid))
    return execute(shlex.split(line), timeout=120)


def test_server_reload_keeps_failing_until_the_refused_file_is_fixed(tmp_path):
    (roles := tmp_path / "roles.yaml").write_text("roles: {}\n")
    with detached(tmp_path, extra={"authorization": {"rbac": {"file": str(roles)}}}) as broker:
        assert reload(broker.pid).returncode == 0
        key = broker.pki.key
        good = key.read_bytes()
        key.write_text("no key")
        roles.write_text("roles: [\n")
        for _ in range(2):
            done = reload(broker.pid)
            assert done.returncode == ExitCode.CONFIG
            assert f"{key}: holds no PEM private key" in done.stderr and str(roles) in done.stderr
        key.write_bytes(good)
        roles.write_text("roles: {}\n")
        assert reload(broker.pid).returncode == 0


@pytest.mark.nightly
@pytest.mark.cluster
@pytest.mark.timeout(300)
def test_server_reload_on_a_supervisor_waits_for_all_its_processes(tmp_path):
    with Machine(detached(tmp_path)).with_count(2) as broker:
        assert reload(broker.pid).returncode == 0
        broker.pki.certificate.write_text("no certificate")
        done = reload(broker.pid)
        assert done.returncode == ExitCode.CONFIG and done.stderr.count("holds no PEM certificate") == 1
