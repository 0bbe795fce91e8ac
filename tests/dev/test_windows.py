"""What a Windows user sees. A Python without the POSIX modules and calls stands in for Windows."""

import os
import subprocess
import sys

import pytest

from rivven import NEEDS_WSL
from tests.architecture.source import ROOT

pytestmark = pytest.mark.slow

WINDOWS = """
import asyncio, os, pdb, runpy, signal, socket, sys, pytest
sys.platform = "win32"
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios", "uvloop"]))
del os.fork, os.register_at_fork, os.geteuid
del signal.SIGKILL, signal.SIGHUP, socket.send_fds, socket.socketpair
"""

TESTS = """
import pytest
from rivven.testing import Broker, BrokerFailed

def test_with_a_broker(rivven_broker): assert False
def test_with_a_shared_broker(rivven_broker_module): assert False
def test_with_the_factory(rivven_broker_factory): assert False
def test_another():
    with pytest.raises(BrokerFailed, match="needs WSL"):
        Broker().start()
"""


def on_windows(code, directory):
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "COLUMNS": "200"}
    command = [sys.executable, "-c", WINDOWS + code]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True)


@pytest.mark.parametrize("program", ["rivven/__main__.py", "tools/environment.py"])
def test_server_start_on_windows_points_to_wsl_in_one_line(tmp_path, program):
    done = on_windows(f"runpy.run_path({str(ROOT / program)!r}, run_name='__main__')", tmp_path)
    assert done.returncode and done.stdout + done.stderr == f"rivven: {NEEDS_WSL}\n"


def test_pytest_plugin_on_windows_does_not_affect_other_tests(tmp_path):
    (tmp_path / "test_theirs.py").write_text(TESTS)
    done = on_windows("sys.exit(pytest.main(['-s', '-rs', '-p', 'rivven.testing.plugin']))", tmp_path)
    assert "1 passed, 3 skipped" in done.stdout and NEEDS_WSL in done.stdout, done.stdout + done.stderr
