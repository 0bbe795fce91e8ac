"""Two sites, the name by which clients find them, and an operator who types docs/operate/fail-over.md.

Relays stand in for the network. Each site advertises one to its clients, which is its firewall, and another
to the operator and to the other site's bridge. A third is the DNS name.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.dev.forking import forking_rivven
from tests.dev.stranger import BIN
from tests.dev.transcript import is_transcript, run_transcript
from tests.features.bridges.sites import PATIENT, Site
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account, Connection
from tests.shipped.ports import free_port
from tests.shipped.relay import Relay

PAGE = Path(__file__).parents[3] / "docs/operate/fail-over.md"
SCRIPT_SECONDS_MAX = 300
APPLICATION = Account("shop", "A-long-passw0rd-for-the-drill")

ACCESS = """
users:
  - {name: shop, password_env: SHOP_PASSWORD}
roles:
  - name: applications
    permissions: ["topic:*:produce", "topic:*:consume", "group:*:join"]
    members: ["user:shop"]
"""

SETTINGS = {
    "delete.topic.grace.ms": 86_400_000,  # As in the production sample.
    "group.share.min.heartbeat.interval.ms": 500,
    "group.share.heartbeat.interval.ms": 500,
    "group.share.min.session.timeout.ms": 10_000,
    "group.share.session.timeout.ms": 10_000,
}


def blocks(heading):
    """The fenced blocks between a heading of any level and the next one."""
    pattern = rf"^##+ {re.escape(heading)}\n(.*?)(?=^##+ |\Z)"
    [section] = re.findall(pattern, PAGE.read_text(), re.MULTILINE | re.DOTALL)
    return re.findall(r"^```\w+\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)


class GuardedSite(Site):
    """A broker behind its two relays. The clients' one starts cut."""

    def __init__(self, directory):
        listeners, relays = [], []
        for name in ("sasl_ssl", "clients"):
            bound, advertised = f"127.0.0.1:{free_port()}", free_port()
            relays.append(Relay(f"//{bound}", port=advertised))
            listeners.append(
                {"name": name, "bind": bound, "advertised": f"127.0.0.1:{advertised}", "protocol": "sasl_ssl"}
            )
        self.link, self.firewall = relays
        # librdkafka needs seconds for a login with the default number of rounds.
        extra = {"listeners": listeners, "auth": {"scram": {"iterations": 4096}}}
        broker = ShippedBroker(directory, settings=SETTINGS, extra=extra)
        broker.init()  # Otherwise both sites would have one cluster id and the same secrets.
        super().__init__(broker.patch(PATIENT, after_imports=True))

    def make_profile(self):
        """The command that makes the operator's profile, after this has saved the password."""
        broker, name = self.served, self.served.directory.name
        password = broker.directory.parent / f"{name}.password"
        password.touch(0o600)
        password.write_text(broker.admin.password)
        return (
            f"rivven profile create {name} --bootstrap-server {self.link.url.removeprefix('http://')}"
            f" --user admin --password-file {password} --ca ca.crt --admin-url {broker.admin_url()}\n"
        )


class Runbook:
    """The operator's shell. Variables last from one block to the next."""

    def __init__(self, directory, stack):
        self.directory = directory
        self.central, self.west = GuardedSite(directory / "central"), GuardedSite(directory / "west")
        self._sites = {"central": self.central, "west": self.west}
        for site in self._sites.values():
            stack.enter_context(site.served.unharmed())
            stack.enter_context(site.link)
            stack.push(site.firewall)
        self.central.firewall.join()
        self.name = stack.enter_context(Relay(self.central.firewall.url))
        places = [*stack.enter_context(forking_rivven()), BIN, os.environ["PATH"]]
        self._environment = {key: value for key, value in os.environ.items() if not key.startswith("RIVVEN_")}
        self._environment |= {
            "PATH": os.pathsep.join(map(str, places)),
            "XDG_CONFIG_HOME": str(directory / "config"),
            "SHOP_PASSWORD": APPLICATION.password,
        }
        (directory / "ca.crt").write_text("".join(e.served.pki.ca.read_text() for e in self._sites.values()))
        (directory / "access.yaml").write_text(ACCESS)
        (directory / "save-rest.sh").write_text(blocks("2. Save what was not copied")[0])
        (directory / "variables").touch()
        self.types(self.central.make_profile() + self.west.make_profile())

    @property
    def clients(self):
        """How an application connects."""
        return Connection(self.name.url.removeprefix("http://"), self.directory / "ca.crt", APPLICATION)

    @property
    def source(self):
        return self._sites[self.variable("SOURCE")]

    @property
    def target(self):
        return self._sites[self.variable("TARGET")]

    def variable(self, name):
        return self.types(f'printf %s "${name}"')

    def types(self, block, *, code=0):
        """Runs a block, and returns all that it has printed. The output of a `console` block is compared."""
        if (registry := "https://$SOURCE.example.com:9094") in block:
            block = block.replace(registry, self.source.served.admin_url())
        if is_transcript(block):
            return run_transcript(block, self.types)
        done = subprocess.run(
            ["sh", "-aec", f". ./variables\n{block}\nexport -p > variables"],
            cwd=self.directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
            timeout=SCRIPT_SECONDS_MAX,
        )
        assert done.returncode == code, f"{block}\nexited with {done.returncode}\n{done.stdout}"
        return done.stdout

    def follows(self, heading):
        return "".join(map(self.types, blocks(heading)))

    def wait_for_copies(self):
        """Waits until the target has all that the source has now."""
        return self.target.caught_up(self.variable("BRIDGE"))

    def admit_clients_at_target(self):
        self.target.firewall.join()
        self.name.point_to(self.target.firewall.url)

    def save_rest(self):
        return self.types(blocks("2. Save what was not copied")[1])

    def saved(self, topic):
        """The records that the page's script has saved last."""
        lines = (self.directory / self.variable("REST") / f"{topic}.jsonl").read_text().splitlines()
        return [*map(json.loads, lines)]

    def stored(self, site, topic, options=""):
        """All committed records of a topic."""
        profile = site.served.directory.name
        command = (
            f"rivven --profile {profile} consume {topic} --from-beginning --exit-at-end -o json {options}"
        )
        return [*map(json.loads, self.types(command).splitlines())]


@contextmanager
def runbook_in(directory):
    with ExitStack() as stack:
        yield Runbook(directory, stack)
