"""The runner's children: their environment, their restarts and their end."""

import os
import signal
import socket
import sys
from pathlib import Path

import pytest

from tests.features.transforms.runners import Runner, is_running
from tests.shipped.broker import ShippedBroker

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")]


def test_crashing_source_is_restarted_with_growing_backoff_and_others_keep_running(tmp_path):
    with ShippedBroker(tmp_path / "broker") as broker, socket.socket() as no_database:
        no_database.bind(("127.0.0.1", 0))
        config = {
            "host": "127.0.0.1",
            "port": no_database.getsockname()[1],
            "database": "shop",
            "user": "cdc",
        }
        config |= {"tables": ["orders"], "tls": {"mode": "disable"}}
        sources = {
            name: {"connector": "postgres-cdc", "config": config | {"password": f"env:{name}"}}
            for name in ("ONE", "TWO")
        }
        with Runner(broker, tmp_path / "runner", env={"ONE": "1", "TWO": "2"}, sources=sources) as runner:
            for count, pause in enumerate(("0.5", "1.0")):
                [child] = runner.until(lambda count=count: runner.children("ONE")[count:])
                os.kill(child, signal.SIGKILL)
                runner.says(f"the source ONE has stopped: its process was ended: Killed  again_in_s={pause}")
            [other] = runner.until(lambda: runner.children("TWO"))
            variables = Path(f"/proc/{other}/environ").read_bytes().split(b"\0")
            assert b"TWO=2" in variables and b"ONE=1" not in variables
            assert runner.stop() == 0
            assert not is_running(other)
