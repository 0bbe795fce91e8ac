"""Follows docs/operate/kustomize.md. It stands in for `kubectl`, the StatefulSet and cert-manager."""

from __future__ import annotations

import itertools
import os
import shutil
import signal

import pytest

from tests.architecture.source import ROOT
from tests.deployment.pods import CHECKOUT, Pod, stop
from tests.deployment.programs import kustomize, run
from tests.dev.runbook import blocks
from tests.dev.transcript import strip_output
from tests.shipped.command import RIVVEN, execute

OPERATE = ROOT / "docs/operate"


def section(heading, page="kustomize.md"):
    """The section's blocks, without the output that they show."""
    return [strip_output(text) for _, text in blocks(OPERATE / page, heading)]


OVERLAY, SECRETS, FIRST_START, PROFILE = section("Deploy on Kubernetes")
WITHOUT_SAFEGUARDS = OVERLAY.replace(", ../k8s/safeguards", "")


class Site:
    """A namespace, and the folder of its operator. `data` has the content of Secrets and ConfigMaps."""

    def __init__(self, directory, resource="three-nodes", image=CHECKOUT, overlay=OVERLAY):
        self.directory, self.image = directory, image
        self.pods, self.data = {}, {}
        self.while_down = lambda pod: None
        """A rollout calls this between the stop and the start of a pod."""
        shutil.copytree(ROOT / "k8s", directory / "k8s")
        self.overlay = directory / "site/kustomization.yaml"
        self.overlay.parent.mkdir()
        self.overlay.write_text(overlay.replace("three-nodes", resource))
        self.manifests = kustomize(self.overlay.parent)

    def __enter__(self):
        if os.geteuid():
            pytest.skip("running a pod as another user takes root")
        self.create_secrets()
        return self

    def create_secrets(self):
        self.types(SECRETS)
        execute([RIVVEN, "tls", "init-ca", "--cn", "Test"], cwd=self.directory, check=True)
        self.issue_certificate()

    def __exit__(self, *_):
        for pod in self.pods.values():
            if pod.process is not None:
                pod.signal(signal.SIGKILL)
                pod.process.wait()
                print(pod.name, pod.log.read_text()[-4000:])

    @property
    def stateful_set(self):
        return self.manifests["StatefulSet/rivven"]["spec"]

    def of_kind(self, kind):
        return [item for item in self.manifests.values() if item["kind"] == kind]

    def issue_certificate(self):
        wanted = self.manifests["Certificate/rivven"]["spec"]
        command = [RIVVEN, "tls", "issue", "--force", "--name=tls", "--cn", wanted["commonName"]]
        execute(
            command + [f"--san=dns:{name}" for name in wanted["dnsNames"]], cwd=self.directory, check=True
        )
        files = [self.directory / "pki" / name for name in ("tls.crt", "tls.key", "ca.crt")]
        self.data[wanted["secretName"]] = {file.name: file.read_text() for file in files}

    def addresses(self, caller):
        """The local port behind each `name:port`. A service that selects the caller leads back to it."""
        found = {}
        for service, pod in itertools.product(self.of_kind("Service"), [*self.pods.values(), caller]):
            name, spec = service["metadata"]["name"], service["spec"]
            if spec["selector"].items() <= pod.labels.items():
                host = f"{pod.name}.{name}" if name == self.stateful_set["serviceName"] else name
                found |= {f"{host}:{port['port']}": pod.ports[port["targetPort"]] for port in spec["ports"]}
        return found

    def apply(self):
        self.manifests = kustomize(self.overlay.parent)
        self.data |= {item["metadata"]["name"]: item["data"] for item in self.of_kind("ConfigMap")}
        self.create_pods()

    def create_pods(self):
        first = self.stateful_set.get("ordinals", {}).get("start", 0)
        for index in range(first, first + self.stateful_set["replicas"]):
            self.pods.setdefault(f"rivven-{index}", Pod(self, index))

    def roll_out(self):
        for pod in self.pods.values():
            if not pod.running:
                pod.start()
            if self.stateful_set.get("podManagementPolicy") != "Parallel":
                pod.wait_until_ready()
        for pod in self.pods.values():
            pod.wait_until_ready()
        for pod in reversed(self.pods.values()):
            if pod.revision != self.stateful_set["template"]:
                stop(pod)
                self.while_down(pod)
                pod.start()
                pod.wait_until_ready()

    def types(self, block):
        lines = block.replace("\\\n", "").replace(" &&\n", "\n").splitlines()
        environment = os.environ | {"PATH": f"{RIVVEN.parent}:{os.environ['PATH']}"}
        for is_kubectl, group in itertools.groupby(lines, lambda line: line.startswith("kubectl ")):
            if is_kubectl:
                for line in group:
                    self._kubectl(line.split()[1:])
            else:
                run("sh", "-ec", "\n".join(group), cwd=self.directory, env=environment)

    def _kubectl(self, words):
        match words:
            case ["create", "secret", "generic", name, *sources] | ["create", "configmap", name, *sources]:
                self.data[name] = {
                    key: (self.directory / value).read_text() if option == "--from-file" else value
                    for option, key, value in (source.split("=") for source in sources)
                }
            case ["delete", "configmap", name]:
                del self.data[name]
            case ["delete", "statefulset", "rivven", "--cascade=orphan"]:
                del self.manifests["StatefulSet/rivven"]
            case ["delete", *claims, pod]:
                stop(self.pods[pod.removeprefix("pod/")])
                for claim in claims:
                    shutil.rmtree(self.directory / claim.removeprefix("pvc/"))
            case ["apply", "-k", "site"] | ["scale", "statefulset/rivven", "--replicas=3"]:
                self.apply()
            case ["rollout", "status", "statefulset/rivven"]:
                self.roll_out()
            case ["scale", "statefulset/rivven", "--replicas=0"]:
                stop(*self.pods.values())
            case ["wait", "--for=delete", "pod", "-l", label, _]:
                assert all(tuple(label.split("=")) in pod.labels.items() for pod in self.pods.values())
            case ["exec", "-i", pod, "--", *command, "<", file]:
                self.pods[pod].execute(" ".join(command), (self.directory / file).read_text())
            case ["exec", pod, "--", *command]:
                self.pods[pod].execute(" ".join(command))
            case _:
                pytest.fail(f"the test does not know kubectl {words}")

    def logged_in(self, name):
        """That pod, with the page's profile."""
        self.types(PROFILE.rpartition("kubectl")[0].replace("rivven-2", name))
        return self.pods[name]
