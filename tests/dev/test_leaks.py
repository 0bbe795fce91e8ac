"""A test file that leaves a thread or a process running fails, and no other file does."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.source import ROOT
from tests.shipped.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        sys.platform != "linux", reason="leaked processes are found through /proc, which only Linux has"
    ),
]

FIXTURES = """
import subprocess, threading
import pytest

def running():
    ended = threading.Event()
    threading.Thread(target=ended.wait).start()
    with subprocess.Popen(["sh", "-c", "read line; cat; true"], stdin=subprocess.PIPE, bufsize=0) as process:
        yield process
        ended.set()

of_session = pytest.fixture(running, scope="session", name="of_session")
of_module = pytest.fixture(running, scope="module", name="of_module")
"""

TIDY = """
import subprocess, threading
from concurrent.futures import ThreadPoolExecutor
import pytest

@pytest.fixture
def owner():
    cycle = [ThreadPoolExecutor(1)]
    cycle.append(cycle)
    return cycle

def test_first():
    pass

def test_session_fixture_starts_late_and_then_starts_a_child(of_session, of_module):
    of_session.stdin.write(b"go\\n")

def test_last_leaves_only_what_ends_by_itself(owner):
    owner[0].submit(int).result()
    threading.Timer(0.2, int).start()
    subprocess.run("sleep 0.2 &", shell=True)
"""

LEAKING = """
import subprocess, threading
from tests import leaks

def wait_forever():
    threading.Event().wait()

def test_thread():
    threading.Thread(target=wait_forever, name="forgotten", daemon=True).start()

def test_orphan():
    subprocess.run("sleep 601 &", shell=True, env={}, start_new_session=True)
    leaks.WAIT_S = 0.2
"""

LATER = "def test_is_not_blamed(): pass"


def has_ended(pid):
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes() == b""  # a zombie
    except OSError:
        return True


def test_only_the_leaking_file_fails_and_its_orphan_is_killed(tmp_path):
    files = {"conftest": FIXTURES, "test_a_tidy": TIDY, "test_b_leaking": LEAKING, "test_c_later": LATER}
    for name, text in files.items():
        (tmp_path / f"{name}.py").write_text(text)
    plugins = ["-p", "pytest_timeout", "-p", "_hypothesis_pytestplugin", "-p", "tests.conftest"]
    command = [sys.executable, "-m", "pytest", *plugins, f"--rootdir={tmp_path}", tmp_path]
    plain = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}  # The other plugins take seconds to import.
    output = subprocess.run(command, cwd=ROOT, env=plain, capture_output=True, text=True, check=False).stdout
    assert "6 passed, 1 error" in output, output
    assert "test_b_leaking.py has leaked 1 thread(s) and 1 process(es)" in output
    assert "thread forgotten, since test_thread:" in output and "in wait_forever" in output
    orphan = re.search(r"process (\d+): .*sleep 601", output)[1]
    until(lambda: has_ended(orphan))
