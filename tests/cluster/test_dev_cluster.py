"""`rivven cluster dev`, as docs/operate/cluster.md shows it."""

from __future__ import annotations

import json
import os
import shlex
import signal
from contextlib import contextmanager

import pytest

from tests.cluster.machines import section, until
from tests.shipped.command import RIVVEN, execute, spawn
from tests.shipped.ports import free_ports

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

START, TRY = section("Try it")


def run_line(directory, line, code=0):
    done = execute(
        [RIVVEN, *shlex.split(line)[1:]], cwd=directory, env=os.environ | {"XDG_CONFIG_HOME": str(directory)}
    )
    assert done.returncode == code, done
    return done


def types(directory, line, code=0):
    done = run_line(directory, line, code)
    return done.stdout + done.stderr


def pids(directory):
    return [json.loads(file.read_text())["pid"] for file in sorted(directory.glob("data-cluster/*.ready"))]


@contextmanager
def running(directory):
    log = directory / "terminal"
    with log.open("wb") as terminal:
        command = [RIVVEN, *START.split()[1:], "--port", str(free_ports(23)), "--restart-after", "1"]
        process = spawn(command, terminal, cwd=directory)
    try:
        until(lambda: "Ctrl-C" in log.read_text() or process.poll() is not None)
        # After five seconds the command says on standard error what it waits for.
        status = run_line(directory, "rivven cluster status --wait -o json").stdout
        assert json.loads(status)["config_problems"] == []
        yield log
    finally:
        process.send_signal(signal.SIGINT)
        code = process.wait(90)
        print(log.read_text())
    assert code == 0
    assert len(pids(directory)) == 3
    for pid in pids(directory):
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)


@pytest.mark.nightly
def test_development_cluster_restarts_a_killed_node(tmp_path):
    with running(tmp_path) as log:
        assert "voter" in "".join(types(tmp_path, line) for line in TRY.splitlines())
        assert "already" in types(tmp_path, START, code=5)
        os.kill(pids(tmp_path)[0], signal.SIGKILL)
        types(tmp_path, "rivven cluster status")
        until(lambda: log.read_text().count("node-1  serves") == 2)
        assert "on three disks" in types(tmp_path, "rivven consume orders --from-beginning --count 1")
    assert "has 3 nodes" in types(tmp_path, "rivven cluster dev --nodes 2", code=2)


@pytest.mark.nightly
def test_second_run_of_a_dev_cluster_keeps_the_data_even_on_other_ports(tmp_path):
    with running(tmp_path):
        for line in TRY.splitlines():
            types(tmp_path, line)
    with running(tmp_path):
        assert "on three disks" in types(tmp_path, "rivven consume orders --from-beginning --count 1")
