"""The machines of the cluster guides as directories, on which a test types the guides' lines.

Hosts, ports and paths are replaced, and `systemctl` becomes signals. Machines share only their secrets.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import signal
from functools import partial
from pathlib import Path

import yaml

from tests.conformance.web import Web
from tests.dev.runbook import Operator, blocks
from tests.shipped import waiting
from tests.shipped.broker import FAST_SETTINGS
from tests.shipped.command import RIVVEN, execute, spawn
from tests.shipped.connection import Account, Connection
from tests.shipped.pki import make_pki
from tests.shipped.ports import free_port

GUIDES = {
    heading: page
    for page in (Path(__file__).parents[2] / "docs").glob("operate/cluster*.md")
    for heading in re.findall("^## (.+)", page.read_text(), re.MULTILINE)
}
"""The guide that has each heading."""
CONFIG = "/etc/rivven/rivven.yaml"
_SAMPLE = yaml.safe_load((Path(__file__).parents[2] / "config/production.yaml").read_text())
FROM_SAMPLE = yaml.safe_dump({key: _SAMPLE[key] for key in ("data_dir", "server", "admin")})
"""What the guide's keys need of the sample. test_production_page.py runs a cluster with all of it."""
SERVE = f"rivven server --config {CONFIG}"
JOIN = f"rivven cluster join broker-1.example.com:9393 --config {CONFIG}"


def section(heading):
    """The section's blocks, without those that show a command's output."""
    return [text for kind, text in blocks(GUIDES[heading], heading) if kind != "text"]


until = partial(waiting.until, seconds=90)


class Site:
    """Four configured machines. The first has the secret and the first user, and none runs."""

    def __init__(self, directory):
        directory.chmod(0o700)
        self.directory, self.pki = directory, make_pki(directory / "pki")
        self.machines = {node: Operator(directory / str(node)) for node in range(1, 5)}
        self.ports = {
            node: {port: free_port() for port in ("9093", "9094", "9393")} for node in self.machines
        }
        self.processes, self.records = {}, []
        self.profile = directory / "client.properties"
        file, preparation, _ = section("Create a cluster")
        for node, machine in self.machines.items():
            shutil.copy(self.pki.certificate, machine.etc / "tls/server.crt")
            shutil.copy(self.pki.key, machine.etc / "tls/server.key")
            own = file.replace("id: 1", f"id: {node}").replace("broker-1", f"broker-{node}")
            extra = {"broker": FAST_SETTINGS, "logging": {"format": "human"}}
            machine.saves(CONFIG, self.adapted(own + FROM_SAMPLE, node) + yaml.safe_dump(extra))
        self.admin = Account("admin", re.search(r"password: +(\S+)", self.types(preparation))[1])
        servers = ",".join(f"127.0.0.1:{ports['9093']}" for ports in self.ports.values())
        self.connection = Connection(servers, self.pki.ca, self.admin)
        self.connection.librdkafka_file(self.profile)
        with self.profile.open("a") as more:
            more.write(f"admin.url={','.join(self.web(node).url for node in self.machines)}\n")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill(*self.processes)
        for node, machine in self.machines.items():
            print(f"--- node {node}\n{machine.tail(2500)}")
        assert not any("Traceback" in machine.tail(0) for machine in self.machines.values())

    def adapted(self, text, node):
        text = text.replace("0.0.0.0", f"broker-{node}.example.com")
        text = re.sub(
            r"broker-(\d)\.example\.com:(\d+)", lambda at: f"127.0.0.1:{self.ports[int(at[1])][at[2]]}", text
        )
        return self.machines[node].adapted(text.replace("/etc/rivven/secret", f"{self.directory}/secret"))

    def configure(self, keys):
        """Put these lines of YAML into the section `cluster` on all machines."""
        for node, machine in self.machines.items():
            content = yaml.safe_load((machine.etc / "rivven.yaml").read_text())
            content["cluster"] |= yaml.safe_load(self.adapted(keys, node))
            machine.saves("new.yaml", yaml.safe_dump(content)).replace(machine.etc / "rivven.yaml")

    def types(self, script, code=0):
        """Returns what the lines print. A node that they start is ready, or waits for approval."""
        return "".join(self._type(line, code) for line in script.splitlines())

    def follows(self, heading, page=None):
        """Carries out a section's steps in their order. Returns what the commands print."""
        said = ""
        for language, text in blocks(page or GUIDES[heading], heading):
            if language == "yaml":
                self.configure(text)
            elif language == "sh":
                said += self.types(text)
        return said

    def _type(self, line, code):
        line, _, place = map(str.strip, line.partition("# on "))
        node = int(place or 1)
        machine = self.machines[node]
        if line in ("systemctl stop rivven", "systemctl restart rivven"):
            self.processes[node].send_signal(signal.SIGTERM)
            assert self.processes[node].wait(60) == 0
        if line.startswith("systemctl"):
            return "" if "stop" in line else self._start(SERVE, node, code)
        if line == SERVE or line.startswith("rivven cluster join"):
            return self._start(line, node, code)
        if not line.startswith("rivven"):
            return machine.types(self.adapted(line, node), code=code)
        done = self.run(line, node)
        assert done.returncode == code, f"{line}\n{done.stdout}{done.stderr}"
        return done.stdout + (done.stderr if code else "")

    def run(self, line, node=1):
        command = [RIVVEN, "--command-config", self.profile, *shlex.split(self.adapted(line, node))[1:]]
        return execute(command, env=self.machines[node].environment, cwd=self.directory, timeout=90)

    def _start(self, line, node, code):
        machine = self.machines[node]
        ready, before = machine.directory / "ready.json", len(machine.tail(0))
        ready.unlink(missing_ok=True)
        command = [RIVVEN, *shlex.split(self.adapted(line, node))[1:], "--ready-file", ready]
        with machine.log.open("ab") as log:
            process = self.processes[node] = spawn(command, log, env=machine.environment)
        until(
            lambda: (
                ready.exists() or process.poll() is not None or "cluster admit" in machine.tail(0)[before:]
            )
        )
        assert process.poll() == (code or None), machine.tail()
        return machine.tail(0)[before:]

    def json(self, line):
        return json.loads(self.types(f"{line} -o json"))

    def kill(self, *nodes):
        for node in nodes:
            self.processes[node].kill()
        for node in nodes:
            self.processes[node].wait()

    def lose(self, *nodes):
        self.kill(*nodes)
        for node in nodes:
            shutil.rmtree(self.machines[node].data)

    def running(self):
        return [node for node, process in sorted(self.processes.items()) if process.poll() is None]

    def web(self, node=1):
        return Web(f"https://127.0.0.1:{self.ports[node]['9094']}", self.pki.ca).as_user(self.admin)

    def nodes(self, key):
        return {node["id"]: node[key] for node in self.web().get("/v1/cluster").json["nodes"]}

    def found(self):
        """Three nodes, with records in the topic `orders`."""
        self.types(section("Create a cluster")[-1])
        self.types("rivven cluster status --wait\nrivven topic create orders --partitions 4")
        self.write()

    def write(self):
        new = [f"r{len(self.records) + number}" for number in range(20)]
        self.types(f"rivven produce orders --key-separator : {' '.join(f'{key}:{key}' for key in new)}")
        self.records += new

    def check_records(self):
        """It can be written to, and nothing is lost or doubled."""
        self.write()
        assert sorted(self.types("rivven consume orders --from-beginning --exit-at-end").split()) == sorted(
            self.records
        )
