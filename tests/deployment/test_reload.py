"""`rivven server reload`, which the unit runs, says what the running broker refuses."""

from __future__ import annotations

import json
import shlex
import sys

import pytest

from rivven.core.start_failures import ExitCode
from rivven_cli.exits import Exit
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


def reload(pid, *more):
    [line] = values((ROOT / "deploy/rivven.service").read_text(), "ExecReload")
    line = line.replace("/opt/rivven/bin/rivven", str(RIVVEN)).replace("$MAINPID", str(pid))
    return execute([*shlex.split(line), *more], timeout=120)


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


def test_server_reload_names_keys_that_need_a_restart_and_refuses_a_file_that_would_not_start(tmp_path):
    with detached(tmp_path) as broker:
        at_start = broker.config_path.read_text()
        broker.change(authorization={"super_users": ["User:carol"]})
        done = reload(broker.pid)
        assert done.returncode == 0 and "restart: authorization.super_users\n" in done.stdout
        assert broker.logs("restart: authorization.super_users")

        broker.change(auth={"users_file": str(tmp_path / "absent.yaml")})
        done = reload(broker.pid)
        assert done.returncode == ExitCode.CONFIG and "absent.yaml" in done.stderr
        assert "authorization.super_users" in done.stderr
        assert broker.logs("absent.yaml")

        broker.change(listners=[])
        done = reload(broker.pid)
        assert done.returncode == ExitCode.CONFIG and "listners" in done.stderr

        broker.config_path.unlink()
        assert reload(broker.pid).returncode == ExitCode.CONFIG

        broker.config_path.write_text(f"# only a comment is new\n{at_start}")
        assert json.loads(reload(broker.pid, "-o", "json").stdout)["needs_restart"] == []


@pytest.mark.nightly
@pytest.mark.cluster
@pytest.mark.timeout(300)
def test_server_reload_on_a_supervisor_waits_for_all_its_processes(tmp_path):
    with Machine(detached(tmp_path)).with_count(2) as broker:
        assert reload(broker.pid).returncode == 0
        broker.pki.certificate.write_text("no certificate")
        done = reload(broker.pid)
        assert done.returncode == ExitCode.CONFIG and done.stderr.count("holds no PEM certificate") == 1
        broker.change(shutdown_timeout_secs=77)
        assert "restart: shutdown_timeout_secs\n" in reload(broker.pid).stderr


def test_server_reload_reports_a_process_that_does_not_exist():
    assert reload(2**31 - 1).returncode == Exit.NOT_FOUND  # Linux assigns no id above 2**22.
