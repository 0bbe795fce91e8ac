"""Follows docs/operate/kubernetes.md with the chart's pods on loopback, as sites.py does for kustomize.

No job of the chart runs here, and nothing is reached from outside. releases.py has both, at a higher cost.
"""

from __future__ import annotations

import itertools
import os
import shlex

import yaml

from tests.architecture.source import ROOT
from tests.deployment.pods import CHECKOUT
from tests.deployment.programs import by_name, program, run
from tests.deployment.releases import store
from tests.deployment.sites import Site, section
from tests.shipped.command import RIVVEN

PAGE = "kubernetes.md"
VALUES, INSTALL, _ = section("Install with Helm", PAGE)

_DOMAIN = ".default.svc.cluster.local"


class ChartSite(Site):
    """`values` replace keys of the guide's values."""

    def __init__(self, directory, **values):
        self.directory, self.image = directory, CHECKOUT
        self.manifests, self.pods, self.data = {}, {}, {}
        self.while_down = lambda pod: None
        self.write_values(**values)

    def write_values(self, **values):
        (self.directory / "values.yaml").write_text(yaml.safe_dump(yaml.safe_load(VALUES) | values))

    def create_secrets(self):
        """The chart generates them."""

    def addresses(self, caller):
        found = super().addresses(caller)
        return {address.replace(":", f"{_DOMAIN}:"): port for address, port in found.items()}

    def apply(self, *options):
        command = [program("helm"), "template", "rivven", ROOT / "k8s/chart", "-n=default", "--no-hooks"]
        self.manifests = by_name(run(*command, *(options or ["-f", "values.yaml"]), cwd=self.directory))
        for item in self.manifests.values():
            store(self.data, item)
        self.create_pods()

    def types(self, block):
        block = block.replace(" &&\nhelm", "\nhelm")  # Any line that fails ends the test.
        for is_deployment, lines in itertools.groupby(block.splitlines(), _deploys):
            if is_deployment:
                for line in lines:
                    self._deploy(line.split())
            else:
                self._run_in_shell("\n".join(lines))

    def _deploy(self, words):
        match words:
            case ["helm", "install" | "upgrade", "rivven", "k8s/chart", *options]:
                self.apply(*options)
            case _:
                self._kubectl(words[1:])

    def _run_in_shell(self, script):
        """The shell's `kubectl` knows only `exec POD -- COMMAND`, the pods' names and a claim's id."""
        ways = [
            f'"exec {name} --") shift 3; {shlex.join(map(str, pod.inside([])))} "$@";;'
            for name, pod in self.pods.items()
        ]
        ways.append(f'"get pods -l") echo {" ".join(self.pods)};;')
        ways.append('"get pvc keys-"*) printf uid;;')
        kubectl = f'kubectl() {{ case "$1 $2 $3" in {" ".join(ways)} *) return 127;; esac; }}'
        environment = os.environ | {"PATH": f"{RIVVEN.parent}:{os.environ['PATH']}"}
        run("sh", "-ec", f"{kubectl}\n{script}", cwd=self.directory, env=environment, timeout=200)


def _deploys(line):
    return line.startswith(("helm ", "kubectl rollout "))
