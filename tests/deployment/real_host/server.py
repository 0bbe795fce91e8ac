"""The server in the virtual machine, and the operator who types the pages there.

The operator is the user `ops`, whose `sudo` asks for a password. Root cannot log in: only the test's own
faults and checks run as root. The administrator's machine is a second home directory of `ops`.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
from contextlib import contextmanager

from tests.architecture.source import ROOT
from tests.deployment.real_host.disk import PASSWORD, write_server
from tests.deployment.virtual_machine import virtual_machine
from tests.dev.runbook import blocks
from tests.dev.transcript import run_transcript

PRODUCTION = ROOT / "docs/start/production.md"
LIFECYCLE = ROOT / "docs/operate/lifecycle.md"
OPERATIONS = ROOT / "docs/operate/operations.md"
CONFIG = "/etc/rivven/rivven.yaml"
METRICS = "curl -fsS http://127.0.0.1:9644/metrics"

_PATIENCE_S = 240
"""By the machine's clock, which this machine's load does not affect."""


def section(page, heading):
    return "".join(text for _, text in blocks(page, heading))


class Shell:
    """The operator at a terminal."""

    def __init__(self, machine, home):
        self._machine, self._home = machine, home

    def run(self, script):
        user = "setpriv --reuid ops --regid ops --init-groups"
        variables = f"HOME={self._home} USER=ops TERM=dumb LANG=C.UTF-8 PATH=/usr/local/bin:/usr/bin"
        terminal = f"python3.14 -IS /usr/local/lib/terminal.py {PASSWORD} {shlex.quote(script)}"
        return self._machine.run(f"umask 022; {user} env -i -C {self._home} {variables} {terminal}")

    def types(self, *transcripts):
        """Runs `console` blocks, and compares the output. Returns all of it."""
        return run_transcript("".join(transcripts), self.run)

    def ask(self, command):
        return json.loads(self.run(f"rivven {command} -o json 2>errors || {{ cat errors; false; }}"))

    def do_job(self, transcript):
        """Types a job of the lifecycle page."""
        definition = f"$ . /dev/stdin <<'END'\n{section(LIFECYCLE, 'Install a folder')}END\n"
        return self.types(definition, transcript, "$ rm -r rivven-setup/node-*\n")


class Server:
    def __init__(self, machine):
        self.machine = machine
        self.as_root = machine.run
        self.operator = Shell(machine, "/home/ops")
        self.desk = Shell(machine, "/home/desk")
        self.acknowledged = set()
        """The records that the topic `orders` must have."""

    def follow(self, *stages):
        for stage in stages:
            print(stage.__name__, flush=True)
            try:
                stage(self)
            except AssertionError:
                # The guest agent logs each question whether a script has ended, which would be all 80 lines.
                print(self.as_root("journalctl --lines 5000 | grep -v guest-exec-status | tail -n 80"))
                raise

    def wait_until(self, condition):
        self.as_root(f"until {condition}; do [ $SECONDS -lt {_PATIENCE_S} ]; sleep 2; done")

    def wait_until_serving(self):
        self.wait_until("systemctl is-active --quiet rivven")

    def show(self, name, unit="rivven"):
        """A property of a unit."""
        return self.as_root(f"systemctl show --value --property {name} {unit}").strip()

    def new_log(self):
        """What the service has logged since the last call."""
        return self.as_root("journalctl --sync; journalctl --unit rivven --output cat --cursor-file cursor")

    def add_to_fstab(self, line):
        self.as_root(f"echo '{line}' >> /etc/fstab; systemctl daemon-reload")

    def produce(self, record):
        self.operator.run(f"echo '{record}' | kcat -F orders-app.properties -P -t orders")
        self.acknowledged.add(record)

    def assert_no_record_is_lost(self):
        records = self.operator.run("rivven consume orders --from-beginning --exit-at-end").splitlines()
        assert self.acknowledged
        assert self.acknowledged <= set(records), self.acknowledged - set(records)
        assert len(set(records)) == len(records), records

    def start_application(self):
        """It reports each acknowledgement on the serial port."""
        options = "--unit application --working-directory /home/ops -p StandardOutput=file:/dev/ttyS1"
        program = "/opt/rivven/bin/python /usr/local/lib/orders_app.py orders-app.properties order"
        self.as_root(f"systemd-run {options} -p StandardError=journal {program}")

    def note_acknowledgements(self):
        self.acknowledged.update(re.findall(r"(order-\d+) ", self.machine.serial_log.read_text()))

    def wait_for_acknowledgements(self, count):
        self.note_acknowledgements()
        wanted = len(self.acknowledged) + count
        for _ in range(_PATIENCE_S):
            self.as_root("sleep 1")
            self.note_acknowledgements()
            if len(self.acknowledged) >= wanted:
                return
        raise AssertionError("the application cannot write")


@contextmanager
def running_server(directory, release, commit=None, programs=()):
    root = directory / "root"
    write_server(root, release, commit, programs)
    with virtual_machine(directory, root, volumes=("data", "keys", "export")) as machine:
        shutil.rmtree(root)
        yield Server(machine)
