"""A release of the chart, as Helm and Kubernetes would run what `helm template` renders.

Nothing in the manifests is changed: each pod has a network namespace, and the router forwards the services.
There is no API server, so `lookup` finds nothing. Network policies are not enforced.
"""

from __future__ import annotations

import base64
import itertools
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import threading
from contextlib import ExitStack, contextmanager, suppress

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.deployment.pods import CHECKOUT, Pod, stop
from tests.deployment.programs import by_name, program, required, run
from tests.shipped.command import RIVVEN
from tests.shipped.namespaces import address, private_network

NAMESPACE = "default"
PODS, JOBS, INSIDE, OUTSIDE = range(1, 6), 10, 11, 20
"""The hosts of the network."""

_MACHINE = "192.0.2.1"
"""It has the node ports, and is all that the host OUTSIDE reaches."""

_IMMUTABLE = ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates")
_DOMAINS = ("", f".{NAMESPACE}", f".{NAMESPACE}.svc", f".{NAMESPACE}.svc.cluster.local")


class HookFailed(Exception):
    """The text is the log of the Job."""


class ReleasePod(Pod):
    """It keeps the template with which it was made, as a pod does."""

    def __init__(self, release, name, host, template, claims=()):
        self.site, self.name, self.host, self.revision = release, name, host, template
        template["spec"]["securityContext"] = release.ids | template["spec"]["securityContext"]
        self.index, self.address, self.process = host - 1, address(host), None
        self.log = release.directory / f"{name}.log"
        self._claims = {claim: release.directory / f"{claim}-{name}" for claim in claims}
        self.ports = {port["name"]: port["containerPort"] for port in self.container.get("ports", ())}

    template = property(lambda self: self.revision)
    claims = property(lambda self: self._claims)

    @property
    def labels(self):
        return super().labels | self.site.zones.get(self.name, {})

    def localised(self, text):
        return text

    def write_hosts(self):
        with suppress(FileExistsError):  # The pod is refreshed while it runs.
            (self.scratch / "hosts").hardlink_to(self.site.hosts)

    def start(self):
        with self.site.network.inside(self.host):
            super().start()

    def execute(self, line, text=""):
        with self.site.network.inside(self.host):
            return super().execute(line, text)


class Release:
    """`data` has the content of Secrets and ConfigMaps, and `zones` further labels by the name of a pod."""

    def __init__(self, directory, network):
        self.directory, self.network, self.image = directory, network, CHECKOUT
        self.manifests, self.data, self.pods, self.zones, self.jobs = {}, {}, {}, {}, {}
        self.ids = {}
        """The user and groups of a pod that names none."""
        self.hosts = directory / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        self.hosts.chmod(0o644)
        (directory / "public-hosts").write_text(f"{_MACHINE} kafka.example.com\n")
        (directory / "nsswitch.conf").write_text("hosts: files\n")
        self._addresses, self._listeners, self._turn = {}, {}, itertools.count()
        run("ip", "route", "add", "local", "10.96.0.0/24", "dev", "lo")
        run("ip", "route", "add", "local", _MACHINE, "dev", "lo")

    # -- Helm ------------------------------------------------------------------------------------------------

    def types(self, block):
        """Follow a block of the manual, and return what its last line prints. `rivven` runs outside."""
        for line in block.splitlines():
            printed = self._type(line.removesuffix(" &&"))
        return printed

    def _type(self, line):
        match shlex.split(re.sub(r"^\(umask 077; (.*)\)$", r"\1", line)):
            case ["helm", "install" | "upgrade", "rivven", chart, *options]:
                options += ["--is-upgrade"] if self.manifests else []
                self.apply(
                    run(program("helm"), "template", "rivven", ROOT / chart, *options, cwd=self.directory)
                )
            case ["kubectl", "rollout", "status", "statefulset/rivven"]:
                self.roll_out()
            case ["kubectl", "exec", pod, "--", *command]:
                return self.pods[int(pod.removeprefix("rivven-"))].execute(" ".join(command))
            case ["kubectl", "get", "secret", name, "-o", path, "|", "base64", "-d", ">", file]:
                key = path.removeprefix("jsonpath={.data.").rstrip("}").replace("\\", "")
                (self.directory / file).touch(0o600)
                (self.directory / file).write_text(self.data[name][key])
            case ["kubectl", "wait", "--for=delete", *pods, _timeout]:
                assert not {f"pod/rivven-{number}" for number in range(len(self.pods))} & set(pods)
            case ["kubectl", "delete", "pvc", *claims]:
                for claim in claims:
                    shutil.rmtree(self.directory / claim)
            case ["kubectl", "delete", "statefulset", "rivven", "--cascade=orphan"]:
                del self.manifests["StatefulSet/rivven"]
            case ["rivven", *words]:
                return self.run(OUTSIDE, RIVVEN, *words)
            case _:
                pytest.fail(f"the test does not know {line}")
        return ""

    def write_values(self, *parts):
        merged = {}
        for part in parts:
            merged |= yaml.safe_load(part)
        (self.directory / "values.yaml").write_text(yaml.safe_dump(merged))

    def change_values(self, part):
        self.write_values((self.directory / "values.yaml").read_text(), part)

    def apply(self, rendered):
        """Helm does not wait for the pods before the hooks that follow, so they run during a first start."""
        event, manifests = "upgrade" if self.manifests else "install", by_name(rendered)
        plain = {name: item for name, item in manifests.items() if not _events(item)}
        self.run_hooks(manifests, f"pre-{event}")
        if old := self.manifests.get("StatefulSet/rivven"):
            new = plain["StatefulSet/rivven"]
            assert all(old["spec"].get(key) == new["spec"].get(key) for key in _IMMUTABLE), "immutable"
        self.manifests = plain
        for item in plain.values():
            self.store(item)
        self._serve()
        self.scale()
        self.run_hooks(manifests, f"post-{event}")

    def run_hooks(self, manifests, event):
        hooks = [item for item in manifests.values() if event in _events(item)]
        hooks.sort(key=lambda item: int(item["metadata"]["annotations"].get("helm.sh/hook-weight", 0)))
        for item in hooks:
            self.store(item)
            if item["kind"] == "Job":
                self._run_job(item["metadata"]["name"], item["spec"]["template"])

    def _run_job(self, name, template):
        spec = template["spec"]
        for container in (*spec.get("initContainers", ()), *spec["containers"]):
            job = ReleasePod(self, name, JOBS, template | {"spec": spec | {"containers": [container]}})
            job.start()
            self.jobs[name] = job
            if job.process.wait(200):
                raise HookFailed(job.log.read_text())

    def store(self, item):
        store(self.data, item)

    # -- the StatefulSet -------------------------------------------------------------------------------------

    @property
    def stateful_set(self):
        return self.manifests["StatefulSet/rivven"]["spec"]

    def create(self, index):
        spec = self.stateful_set
        claims = [claim["metadata"]["name"] for claim in spec["volumeClaimTemplates"]]
        pod = ReleasePod(self, f"rivven-{index}", PODS[index], spec["template"], claims)
        pod.start()
        self.pods[index] = pod
        return pod

    def scale(self):
        spec = self.stateful_set
        for index in sorted(self.pods, reverse=True):
            if index >= spec["replicas"]:
                stop(self.pods.pop(index))
        for index in range(spec["replicas"]):
            if index not in self.pods or not self.pods[index].running:
                self.create(index)
            if spec.get("podManagementPolicy") != "Parallel":
                self.pods[index].wait_until_ready()

    def roll_out(self):
        self.scale()
        spec = self.stateful_set
        for index in reversed(range(spec["replicas"])):
            if self.pods[index].revision != spec["template"]:
                stop(self.pods[index])
                self.create(index)
            self.pods[index].wait_until_ready()

    # -- services --------------------------------------------------------------------------------------------

    def _serve(self):
        lines = ["127.0.0.1 localhost"]
        for item in (item for item in self.manifests.values() if item["kind"] == "Service"):
            name, spec = item["metadata"]["name"], item["spec"]
            if spec.get("clusterIP") == "None":
                assert spec["publishNotReadyAddresses"]
                named = {address(host): f"rivven-{host - 1}.{name}" for host in PODS}
            else:
                own = f"10.96.0.{self._addresses.setdefault(name, len(self._addresses) + 1)}"
                named = {own: name}
                for port in spec["ports"]:
                    self._listen((own, port["port"]), name, port["targetPort"])
                    if spec.get("type") == "NodePort":
                        self._listen((_MACHINE, port["nodePort"]), name, port["targetPort"])
            lines += [f"{at} {' '.join(host + domain for domain in _DOMAINS)}" for at, host in named.items()]
        with self.hosts.open("r+") as file:  # Pods that run must never see an empty file.
            file.write("\n".join(lines) + "\n")
            file.truncate()

    def _listen(self, at, service, port):
        def accept(listener):
            with suppress(OSError):
                while True:
                    in_background(self._forward, listener.accept()[0], service, port)

        if at not in self._listeners:
            self._listeners[at] = socket.create_server(at)
            in_background(accept, self._listeners[at])

    def _forward(self, client, service, port):
        """The pods take turns. A pod may end at any moment, and so may the service."""
        with client, suppress(OSError, AssertionError, KeyError):
            spec, pods = self.manifests[f"Service/{service}"]["spec"], list(self.pods.values())
            turn = next(self._turn) % max(1, len(pods))
            for pod in pods[turn:] + pods[:turn]:
                if not (pod.running and spec["selector"].items() <= pod.labels.items()):
                    continue
                if spec.get("publishNotReadyAddresses") or pod.passes("readinessProbe"):
                    with socket.create_connection((pod.address, pod.ports.get(port, port))) as server:
                        back = in_background(copy_stream, server, client)
                        copy_stream(client, server)
                        back.join()
                    return

    # -- clients ---------------------------------------------------------------------------------------------

    def client(self, host, *command, **options):
        """Start a program of this machine on a host."""
        hosts = self.directory / "public-hosts" if host == OUTSIDE else self.hosts
        line = [required("bwrap"), "--dev-bind", "/", "/", "--die-with-parent"]
        line += ["--ro-bind", hosts, "/etc/hosts", "--setenv", "XDG_CONFIG_HOME", self.directory]
        line += ["--ro-bind", self.directory / "nsswitch.conf", "/etc/nsswitch.conf"]
        with self.network.inside(host):
            return subprocess.Popen([*line, *command], cwd=self.directory, text=True, **options)

    def run(self, host, *command):
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with self.client(host, *command, **pipes) as process:
            try:
                output, errors = process.communicate(timeout=200)
            finally:
                process.kill()
        assert process.returncode == 0, f"{command}\n{output}\n{errors}"
        return output

    def close(self):
        for listener in self._listeners.values():
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()
        for pod in (*self.pods.values(), *self.jobs.values()):
            pod.signal(signal.SIGKILL)
            pod.process.wait()
            print(pod.name, pod.log.read_text()[-4000:])


@contextmanager
def release_in(directory):
    """The host OUTSIDE reaches no pod."""
    if os.geteuid():
        pytest.skip("running a pod as another user takes root")
    program("helm")  # Its installation needs the machine's network.
    with ExitStack() as stack:
        network = stack.enter_context(private_network((*PODS, JOBS, INSIDE, OUTSIDE)))
        stack.enter_context(network.cut([(OUTSIDE, host) for host in PODS]))
        release = Release(directory, network)
        stack.callback(release.close)
        yield release


def store(data, item):
    """Keep the content of a ConfigMap or a Secret by its name, as Kubernetes would."""
    name = item["metadata"]["name"]
    if item["kind"] == "ConfigMap":
        data[name] = item["data"]
    elif item["kind"] == "Secret" and not (item.get("immutable") and name in data):
        decoded = {key: base64.b64decode(value).decode() for key, value in item.get("data", {}).items()}
        data[name] = decoded | item.get("stringData", {})


def _events(item):
    return re.findall(r"[\w-]+", (item["metadata"].get("annotations") or {}).get("helm.sh/hook", ""))


def in_background(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def copy_stream(source, target):
    with suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)
