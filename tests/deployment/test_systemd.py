"""The unit in `deploy/`, and what the broker tells systemd."""

from __future__ import annotations

import re
import shutil
import socket
import subprocess
import tempfile
import urllib.request
from pathlib import Path

import pytest

from rivven.core.start_failures import FINAL_CODES
from tests.architecture.source import ROOT
from tests.deployment.confinement import values
from tests.dev.runbook import Operator, blocks
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.pki import make_pki


@pytest.mark.medium
@pytest.mark.parametrize(
    "prefix",
    [
        "",
        pytest.param(
            "@", marks=pytest.mark.skipif("sys.platform != 'linux'", reason="only Linux has abstract sockets")
        ),
    ],
)
def test_broker_notifies_systemd_when_it_is_ready_and_when_it_stops(tmp_path, monkeypatch, prefix):
    with tempfile.TemporaryDirectory() as short, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        address = f"{prefix}{short}/notify"
        systemd.bind(address.replace("@", "\0"))
        systemd.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", address)
        with ShippedBroker(tmp_path) as broker:
            assert b"READY=1" in systemd.recv(4096).splitlines()
            urllib.request.urlopen(f"http://{broker.ready['metrics']}/readyz").close()
        assert b"STOPPING=1" in systemd.recv(4096).splitlines()


@pytest.mark.medium
def test_missing_systemd_notify_socket_causes_only_a_warning(tmp_path, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "gone"))
    with ShippedBroker(tmp_path) as broker:
        assert broker.stop() == 0
    assert "systemd could not be notified" in broker.logged()


@pytest.mark.nightly
def test_systemd_unit_starts_after_the_documented_server_init_command(private_path):
    """It needs no root, unlike test_install_pages.py."""
    init = blocks(ROOT / "docs/start/install.md", "On a server")[0][1].splitlines()[-2]
    check, start, _ = re.findall(r"/opt/rivven/bin/(rivven .*)", (ROOT / "deploy/rivven.service").read_text())
    operator = Operator(private_path)
    make_pki(operator.etc / "tls")
    operator.saves("/etc/rivven/rivven.yaml", (ROOT / "config/production.yaml").read_text())
    operator.types(f"{init}; {check}")
    operator.serves(start)
    operator.stops()
    assert operator.ready["event"] == "ready"


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
def test_systemd_unit_is_valid_and_hardened(tmp_path: Path) -> None:
    unit = tmp_path / "rivven.service"
    text = (ROOT / "deploy" / "rivven.service").read_text()
    unit.write_text(text.replace("/opt/rivven/bin/rivven", str(RIVVEN)))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)
    assert "rivven.service" not in done.stderr, done.stderr
    rated = subprocess.run(
        ["systemd-analyze", "security", "--offline=true", "--threshold=15", unit],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert rated.returncode == 0, rated.stdout[-500:]


def test_systemd_unit_does_not_restart_after_fatal_exit_codes():
    unit = (ROOT / "deploy/rivven.service").read_text()
    [codes] = values(unit, "RestartPreventExitStatus")
    assert list(map(int, codes.split())) == list(FINAL_CODES) == [2, 3, 5, 6, 17]
    assert all(line.startswith("-") for line in values(unit, "ExecStartPre")), (
        "the list is for ExecStart only"
    )


def test_systemd_unit_restarts_too_slowly_to_reach_the_start_limit():
    """By default, systemd gives up at the sixth start in ten seconds. A refused login fails many more."""
    unit = (ROOT / "deploy/rivven.service").read_text()
    [seconds] = values(unit, "RestartSec")
    assert 5 * float(seconds) >= 10
    assert "StartLimit" not in unit


def test_systemd_service_may_write_to_the_documented_key_store():
    [state] = values((ROOT / "deploy/rivven.service").read_text(), "StateDirectory")
    [store] = re.findall(r"key_directory: /var/lib/(\S+)", (ROOT / "config/production.yaml").read_text())
    assert store in state.split()
