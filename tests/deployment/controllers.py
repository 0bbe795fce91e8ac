"""A Kubernetes cluster in which a guide is typed into a shell, as it stands.

Helm, kubectl, etcd, kube-apiserver and kube-controller-manager are real. The controllers decide which pods
exist, in which order they are replaced, when a claim goes, and which pods a service has.

This module plays the rest: scheduler, kubelet and volumes (a pod is `pods.py`'s sandbox, and a claim a
directory), DNS and the services' proxy (both from the real EndpointSlices), and `kubectl exec` and `logs`.
It enforces no network policy, runs no sidecar, and probes every second and only for readiness.
"""

from __future__ import annotations

import base64
import itertools
import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import threading
import time
import traceback
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.architecture.source import ROOT
from tests.deployment.control_plane import api_server_in, running
from tests.deployment.pods import CHECKOUT, Pod
from tests.deployment.programs import installed, program, required, run
from tests.deployment.releases import copy_stream, in_background
from tests.dev.transcript import is_transcript, run_transcript
from tests.shipped.command import RIVVEN
from tests.shipped.namespaces import ROUTER, address, private_network
from tests.shipped.waiting import until

HOSTS, CLIENT = range(1, 13), 20
"""The hosts of the network: one for each pod, and one for the operator's clients."""

MISSING = "missing"
"""An image with this tag cannot be pulled."""

_CONTROLLERS = "statefulset,job,endpointslice,garbagecollector,namespace,serviceaccount,pvc-protection"
_MACHINE = "machine"


class ScheduledPod(Pod):
    """A pod that the API server holds. Its thread runs the container until `deleted` is set."""

    def __init__(self, cluster, item):
        about = item["metadata"]
        self.cluster, self.item, self.uid = cluster, item, about["uid"]
        self.name, self.namespace = about["name"], about["namespace"]
        self.site = SimpleNamespace(directory=cluster.directory, image=CHECKOUT, data={})
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.host = cluster.host_of(self)
        self.address, self.log = address(self.host), cluster.file_of(self.namespace, self.name, "log")
        self.hosts = cluster.directory / f"hosts-{self.uid}"
        self.process, self.deleted, self._reported = None, threading.Event(), None
        self._container = self.spec["containers"][0]
        self.ports = {port["name"]: port["containerPort"] for port in self.container.get("ports", ())}
        self._claims = {}

    template = property(lambda self: self.item)
    labels = property(lambda self: self.item["metadata"]["labels"])
    container = property(lambda self: self._container)
    claims = property(lambda self: self._claims)

    def localised(self, text):
        return text

    def write_hosts(self):
        self.cluster.write_hosts(self.hosts, self.namespace, self)
        (self.scratch / "hosts").hardlink_to(self.hosts)

    def live(self):
        try:
            binding = {"metadata": {"name": self.name}, "target": {"kind": "Node", "name": _MACHINE}}
            self.cluster.attempt("POST", f"{self.path}/binding", binding)
            if self.spec["restartPolicy"] == "Never":
                self._run_once()
            else:
                self._keep_running()
        except Exception:  # noqa: BLE001 - the test fails with it
            self.cluster.errors.append(traceback.format_exc())
        self.deleted.wait()
        self._stop()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        self.cluster.attempt("DELETE", self.path, options)

    def _run_once(self):
        for container in (*self.spec.get("initContainers", ()), self.container):
            self._container = container
            if not self._begin():
                return
            while self.running and not self.deleted.wait(0.2):
                pass
            if self.process.poll() != 0:
                self._report("Failed")
                return
        self._report("Succeeded")

    def _keep_running(self):
        while self._begin():
            while not self.deleted.wait(1) and self.running:
                self._report("Running", self._is_ready())
            self._report("Running")
            self.deleted.wait(3)

    def _begin(self):
        """Start the container once it has its image and volumes. False if the pod is deleted first."""
        while not self.deleted.is_set():
            is_down = self.container["image"].endswith(f":{MISSING}") or self.name in self.cluster.down
            if not is_down and self._find_volumes():
                with suppress(KeyError):  # A Secret is missing.
                    with self.cluster.network.inside(self.host):
                        self.start()
                    self._note_entry()
                    self._report("Running")
                    return True
            self._report("Pending")
            self.deleted.wait(0.5)
        return False

    def _find_volumes(self):
        def listed(plural):
            found = self.cluster.attempt("GET", f"/api/v1/namespaces/{self.namespace}/{plural}")
            return {item["metadata"]["name"]: item for item in found.get("items", ())}

        self.site.data = {name: item.get("data", {}) for name, item in listed("configmaps").items()}
        for name, item in listed("secrets").items():
            self.site.data[name] = {key: base64.b64decode(text) for key, text in item["data"].items()}
        claims = listed("persistentvolumeclaims")
        for volume in self.spec["volumes"]:
            if name := volume.get("persistentVolumeClaim", {}).get("claimName"):
                if name not in claims or "deletionTimestamp" in claims[name]["metadata"]:
                    return False
                self._claims[volume["name"]] = self.site.directory / claims[name]["metadata"]["uid"]
        return True

    def _note_entry(self):
        """Leave the command line by which `kubectl exec` joins the container."""

        def has_started():
            with suppress(OSError):
                return Path(f"/proc/{self.pid}/comm").read_text().strip() not in ("bwrap", "setpriv")
            return True

        until(has_started)
        variables = [*CHECKOUT["Env"], *map("=".join, self.environment().items())]
        line = [required("nsenter"), f"--target={self.pid}", "--mount", "--net", "--pid", "--root", "--wd"]
        line += [*self.as_user(), "env", "-i", *variables]
        self.cluster.file_of(self.namespace, self.name, "entry").write_text(json.dumps(line))

    def _is_ready(self):
        with suppress(AssertionError):  # The container has just ended.
            return "readinessProbe" not in self.container or self.passes("readinessProbe")
        return False

    def _report(self, phase, is_ready=False):
        if (phase, is_ready) != self._reported:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            state = {"running": {}} if phase == "Running" else {}
            container = {key: self.container[key] for key in ("name", "image")}
            status = {"phase": phase, "conditions": [ready], "podIPs": [{"ip": self.address}]}
            status["containerStatuses"] = [container | {"ready": is_ready, "state": state}]
            status["podIP"] = self.address
            change = {"metadata": {"uid": self.uid}, "status": status}
            if self.cluster.attempt("PATCH", f"{self.path}/status", change):
                self._reported = phase, is_ready

    def _stop(self):
        self.cluster.file_of(self.namespace, self.name, "entry").unlink(missing_ok=True)
        for _ in range(self.spec["terminationGracePeriodSeconds"] // 10):
            if not self.running:
                return
            self.signal(signal.SIGTERM)  # Again, because one is lost while the sandbox starts.
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(10)
        if self.running:
            self.cluster.errors.append(f"{self.name} has ignored SIGTERM")
            self.signal(signal.SIGKILL)
            self.process.wait()


class Cluster:
    """`desk` is the operator's folder. A pod whose name is in `down` does not start."""

    def __init__(self, plane, desk):
        self.plane, self.desk, self.directory, self.network = plane, desk, plane.directory, plane.network
        self.down, self.errors, self.started = set(), [], []
        """`started` has every pod that there ever was."""
        self._hosts, self._threads, self._listeners = {}, [], {}
        self._services, self._slices, self._turn = [], [], itertools.count()
        self._over = threading.Event()
        self.environment = {
            "PATH": f"{self.directory}/bin:{RIVVEN.parent}:/usr/bin:/bin",
            "HOME": str(self.directory),
            "KUBECONFIG": str(self.directory / "kubeconfig"),
        }

    # -- for tests -------------------------------------------------------------------------------------------

    def types(self, script):
        """Run a block of a guide, and return what it prints. It must print what the block shows."""
        if is_transcript(script):
            return run_transcript(script, self._run)
        return self._run(script.replace(" &&\n", " || exit\n"))  # `sh -e` overlooks a failure before `&&`.

    def _run(self, script):
        print(time.strftime("%T"), script)
        print(printed := run("sh", "-ec", script, cwd=self.desk, env=self.environment, timeout=400))
        return printed

    def pod(self, name):
        """The newest pod of that name."""
        return next(pod for pod in reversed(self.started) if pod.name == name)

    def endpoints(self, service):
        """The pods to which a service forwards, with any of its ports."""
        slices = self.plane.request("GET", "/apis/discovery.k8s.io/v1/endpointslices")["items"]
        return {
            (endpoint["targetRef"]["name"], port["name"])
            for each in slices
            if each["metadata"]["labels"]["kubernetes.io/service-name"] == service
            for endpoint in each["endpoints"] or ()
            for port in each["ports"] or ()
            if endpoint["conditions"]["ready"]
        }

    def client(self, *command):
        """The command line of a program that runs as a pod of the namespace `default` would."""
        line = [*self.network.entry(CLIENT), required("bwrap"), "--dev-bind", "/", "/", "--die-with-parent"]
        for name in ("hosts", "nsswitch.conf"):
            line += ["--ro-bind", str(self.directory / name), f"/etc/{name}"]
        return [*line, *command]

    # -- the kubelet -----------------------------------------------------------------------------------------

    def attempt(self, method, path, body=None):
        """A request about an object that may be gone by now."""
        with suppress(AssertionError, OSError):
            return self.plane.request(method, path, body)
        return {}

    def file_of(self, namespace, pod, kind):
        return self.directory / f"{namespace}.{pod}.{kind}"

    def host_of(self, pod):
        """A StatefulSet's pod keeps its address. Jobs take turns with the last four."""
        if pod.spec["restartPolicy"] == "Never":
            return HOSTS[-1 - len(self.started) % 4]
        return self._hosts.setdefault((pod.namespace, pod.name), HOSTS[len(self._hosts)])

    def watch(self):
        while not self._over.wait(0.3):
            try:
                self._follow_services()
                self._follow_pods()
            except Exception:  # noqa: BLE001 - the test fails with it
                self.errors.append(traceback.format_exc())

    def _follow_pods(self):
        items = {item["metadata"]["uid"]: item for item in self.plane.request("GET", "/api/v1/pods")["items"]}
        for uid in items.keys() - {pod.uid for pod in self.started}:
            self.started.append(pod := ScheduledPod(self, items[uid]))
            self._threads.append(in_background(pod.live))
        for pod in self.started:
            if pod.uid not in items or "deletionTimestamp" in items[pod.uid]["metadata"]:
                pod.deleted.set()

    # -- DNS and services ------------------------------------------------------------------------------------

    def _follow_services(self):
        self._services = self.plane.request("GET", "/api/v1/services")["items"]
        self._slices = self.plane.request("GET", "/apis/discovery.k8s.io/v1/endpointslices")["items"]
        self.write_hosts(self.directory / "hosts", "default")
        for pod in self.started:
            if pod.running:
                self.write_hosts(pod.hosts, pod.namespace, pod)
        for service in self._services:
            if "selector" in service["spec"] and service["spec"]["clusterIP"] != "None":
                for port in service["spec"]["ports"]:
                    self._listen((service["spec"]["clusterIP"], port["port"]), service, port["name"])

    def _ready_endpoints(self, service):
        for each in self._slices:
            if any(
                owner["uid"] == service["metadata"]["uid"]
                for owner in each["metadata"].get("ownerReferences", ())
            ):
                ports = {port["name"]: port["port"] for port in each["ports"] or ()}
                yield from (
                    (found, ports) for found in each["endpoints"] or () if found["conditions"]["ready"]
                )

    def write_hosts(self, file, namespace, pod=None):
        """What the kubelet writes for a pod hides the names of DNS."""
        names = {}
        for service in self._services:
            name, home = service["metadata"]["name"], service["metadata"]["namespace"]
            found = {name: service["spec"]["clusterIP"]}
            if found[name] == "None":
                found = {
                    f"{each['hostname']}.{name}": each["addresses"][0]
                    for each, _ in self._ready_endpoints(service)
                }
            domains = [f".{home}", f".{home}.svc", f".{home}.svc.cluster.local", *[""] * (home == namespace)]
            names |= {host + domain: at for host, at in found.items() for domain in domains}
        if pod and "subdomain" in pod.spec:
            own = f"{pod.name}.{pod.spec['subdomain']}.{namespace}.svc.cluster.local"
            names[own] = pod.address
            names |= {
                name: each["ip"] for each in pod.spec.get("hostAliases", ()) for name in each["hostnames"]
            }
        text = "".join(f"{at} {name}\n" for name, at in ({"localhost": "127.0.0.1"} | names).items())
        file.touch(0o644)
        if file.read_text() != text:
            with file.open("r+") as out:  # Pods that run must never see an empty file.
                out.write(text)
                out.truncate()

    def _listen(self, at, service, port):
        def forward(client):
            with client, suppress(OSError, ZeroDivisionError):
                [current] = [each for each in self._services if each["spec"]["clusterIP"] == at[0]] or [
                    service
                ]
                ready = sorted(
                    (each["addresses"][0], ports[port])
                    for each, ports in self._ready_endpoints(current)
                    if port in ports
                )
                is_sticky = current["spec"]["sessionAffinity"] == "ClientIP"
                turn = sum(socket.inet_aton(client.getpeername()[0])) if is_sticky else next(self._turn)
                relay(client, socket.create_connection(ready[turn % len(ready)]))

        if at not in self._listeners:
            self._listeners[at] = serve(socket.create_server(at), forward)

    def close(self):
        """Everything ends at once, as in a power failure."""
        self._over.set()
        self.watcher.join()
        for pod in self.started:
            pod.signal(signal.SIGKILL)
            pod.deleted.set()
        for thread in self._threads:
            thread.join()
        for listener in self._listeners.values():
            stop_serving(listener)
        for log in {pod.log for pod in self.started if pod.process}:
            print(log.name, log.read_text()[-3000:])


def serve(listener, handle):
    def accept():
        with suppress(OSError):
            while True:
                in_background(handle, listener.accept()[0])

    in_background(accept)
    return listener


def stop_serving(listener):
    listener.shutdown(socket.SHUT_RDWR)
    listener.close()


def relay(client, server):
    with client, server:
        back = in_background(copy_stream, server, client)
        copy_stream(client, server)
        back.join()


@contextmanager
def world():
    """The private network, which outlasts a cluster. It has no route out."""
    if os.geteuid():
        pytest.skip("running a pod as another user takes root")
    for name in ("etcd", "kube-apiserver", "helm", "weed"):  # They may need the machine's network.
        program(name)
    installed("kubectl")
    with private_network((*HOSTS, CLIENT)) as network:
        run("ip", "route", "add", "local", "10.96.0.0/24", "dev", "lo")
        yield network


@contextmanager
def reachable_from_pods(network, port):
    """A server on the router's loopback, such as a bucket, gets the same address in every pod."""

    def forward(client):
        with suppress(OSError):
            relay(client, socket.create_connection(("127.0.0.1", port)))

    with ExitStack() as stack:
        for host in HOSTS:
            with network.inside(host):
                listener = socket.create_server(("127.0.0.1", port))
            stack.callback(stop_serving, serve(listener, forward))
        yield


@contextmanager
def kubernetes(network, directory, desk):
    """A new cluster. `desk` gets the project's folder `k8s`."""
    (directory / "bin").mkdir(parents=True)
    desk.mkdir(exist_ok=True)
    with suppress(FileExistsError):
        (desk / "k8s").symlink_to(ROOT / "k8s")
    with ExitStack() as stack:
        cluster = Cluster(stack.enter_context(api_server_in(network, directory)), desk)
        _write_tools(cluster)
        manager = [Path(program("kube-apiserver")).with_name("kube-controller-manager"), "--secure-port=0"]
        manager += [
            f"--kubeconfig={directory}/kubeconfig",
            "--leader-elect=false",
            f"--controllers={_CONTROLLERS}",
        ]
        log = directory / "controllers.log"
        stack.enter_context(running(manager, log, {}))
        cluster.plane.request("POST", "/api/v1/nodes", {"metadata": {"name": _MACHINE}})
        until(lambda: cluster.plane.objects("serviceaccounts"), 300, log.read_text)
        cluster.types("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
        cluster.watcher = in_background(cluster.watch)
        stack.callback(cluster.close)
        yield cluster
        assert not cluster.errors, cluster.errors


def _write_tools(cluster):
    directory, plane = cluster.directory, cluster.plane
    server = {"server": "https://127.0.0.1:443", "certificate-authority": str(plane.authority)}
    config = {
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": plane.token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (directory / "kubeconfig").touch(0o600)
    (directory / "kubeconfig").write_text(json.dumps(config))
    (directory / "nsswitch.conf").write_text("hosts: files\n")
    kubectl = [sys.executable, "-I", Path(__file__).with_name("kubectl.py"), directory]
    tools = {"helm": [program("helm")], "kubectl": [*kubectl, installed("kubectl") / "bin/kubectl"]}
    for name, command in tools.items():
        line = shlex.join(map(str, [*cluster.network.entry(ROUTER), *command]))
        (directory / "bin" / name).write_text(f'#!/bin/sh\nexec {line} "$@"\n')
        (directory / "bin" / name).chmod(0o755)
