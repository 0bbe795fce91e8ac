"""Real processes with a wrong wall clock, through libfaketime. Their monotonic clocks stay true."""

import glob
import shlex

import pytest

from tests.conformance.client import Client
from tests.shipped.command import RIVVEN, execute

HOUR, DAY = 3600, 86_400
OFTEN = {"log.retention.check.interval.ms": 200, "offsets.retention.check.interval.ms": 200}


class WallClock:
    """Makes a broker's wall clock follow a file, from its next start on."""

    def __init__(self, broker):
        if not (libraries := glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")):
            pytest.skip("libfaketime is not installed")
        self._path = broker.directory / "clock"
        self.set(0)
        settings = {
            "LD_PRELOAD": libraries[0],
            "FAKETIME_TIMESTAMP_FILE": self._path,
            "FAKETIME_CACHE_DURATION": 1,
            "FAKETIME_DONT_FAKE_MONOTONIC": 1,
            "FAKETIME_FORCE_MONOTONIC_FIX": 0,
            "NO_FAKE_STAT": 1,
        }
        command = shlex.join(["env", *(f"{key}={value}" for key, value in settings.items()), str(RIVVEN)])
        broker.program = broker.directory / "with-wall-clock"
        broker.program.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        broker.program.chmod(0o700)

    def set(self, seconds):
        """Puts the clock this far ahead of the truth. The broker sees that within two seconds."""
        new = self._path.with_suffix(".new")
        new.write_text(f"{seconds:+d}\n")
        new.replace(self._path)


def first_offset(broker, topic):
    with Client(broker.connection()) as client:
        return client.list_offset(topic, -2).offset


def typed(broker, line, code=0):
    """What the command prints, or with `code=None` what it complains of."""
    login = broker.connection().librdkafka_file(broker.directory / "client.properties")
    done = execute([RIVVEN, "--command-config", login, "--admin-url", broker.admin_url(), *line.split()])
    assert bool(done.returncode) == (code is None), done
    return done.stderr if code is None else done.stdout
