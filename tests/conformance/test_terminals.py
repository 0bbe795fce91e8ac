"""SIGHUP: the terminal of the broker was closed, or somebody wants changed files to count now."""

from __future__ import annotations

import fcntl
import os
import pty
import signal
import subprocess
import termios
import time
from pathlib import Path

import pytest

from tests.conformance.prepared_command import program
from tests.conformance.process import LogTail
from tests.shipped.broker import ShippedBroker

pytestmark = pytest.mark.slow

START_SECONDS_MAX = 60.0


def test_sighup_without_a_terminal_reloads_the_watched_files(tmp_path: Path, own_directory: Path) -> None:
    broker = ShippedBroker(own_directory, protocols=("sasl_ssl",))
    broker.program = program(tmp_path, "os.setsid()")
    with broker:
        log = LogTail(broker)
        broker.signal(signal.SIGHUP)
        log.wait_for("SIGHUP: looking at the watched files")
        assert broker.running
        assert broker.stop() == 0


@pytest.mark.parametrize("outlives", [False, True])
@pytest.mark.nightly_variants
def test_closing_the_terminal_stops_the_broker_cleanly_unless_it_runs_under_nohup(
    tmp_path: Path, outlives: bool
) -> None:
    ours, its = pty.openpty()
    fcntl.ioctl(its, termios.TIOCSWINSZ, b"\0" * 8)
    steps = ["fcntl.ioctl(0, termios.TIOCSCTTY, 0)"]
    # `nohup` ignores the signal. The suite itself may run under it, so the default is set explicitly too.
    steps.append(f"signal.signal(signal.SIGHUP, signal.{'SIG_IGN' if outlives else 'SIG_DFL'})")
    ready = tmp_path / "ready.json"
    command = [program(tmp_path, *steps), "server", "--dev", "--port", "0", "--ready-file", ready]
    process = subprocess.Popen(
        command, stdin=its, stdout=its, stderr=its, cwd=tmp_path, env=os.environ, start_new_session=True
    )
    os.close(its)
    deadline = time.monotonic() + START_SECONDS_MAX
    while not ready.exists():
        assert process.poll() is None and time.monotonic() < deadline
        time.sleep(0.02)
    os.close(ours)
    if outlives:
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(2)
        process.terminate()
    assert process.wait(60) == 0
