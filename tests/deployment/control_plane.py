"""A real kube-apiserver and etcd, in a network namespace that has nothing but loopback.

There is no controller and no kubelet. The jobs that Helm waits for are run as pods, and no broker ever runs:
to Helm and the jobs, the cluster is down. `controllers.py` adds controllers and brokers.
"""

from __future__ import annotations

import base64
import http.client
import json
import os
import signal
import ssl
import subprocess
from contextlib import ExitStack, closing, contextmanager

import pytest

from tests.deployment.pods import CHECKOUT
from tests.deployment.programs import program, required, run
from tests.deployment.releases import ReleasePod
from tests.shipped.namespaces import private_network
from tests.shipped.waiting import until, until_served

_PORT, _ETCD, _PEER = 443, "http://127.0.0.1:2379", "http://127.0.0.1:2380"
ISSUER = "https://oidc.example.com/id/1"
"""As in a managed cluster, the tokens do not name the API server's address."""

_GROUPS = {"statefulsets": "apis/apps", "jobs": "apis/batch"}


class HelmFailed(Exception):
    """The text has the output of Helm and of its jobs."""


class ControlPlane:
    """`logs` has the output of the last command's jobs, by their names."""

    def __init__(self, directory, network):
        self.directory, self.network, self.image = directory, network, CHECKOUT
        self.token, self.authority = os.urandom(16).hex(), directory / "apiserver.crt"
        self.zones, self.data, self.logs, self.ids, self._seen = {}, {}, {}, {}, set()
        self.hosts = directory / "hosts"
        self.hosts.write_text("127.0.0.1 localhost rivven.default.svc.cluster.local kubernetes.default.svc\n")
        self.hosts.chmod(0o644)

    def request(self, method, path, body=None):
        if not path.startswith("/"):
            path = f"/{_GROUPS.get(path.partition('/')[0], 'api')}/v1/namespaces/default/{path}"
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.authority)
        with closing(http.client.HTTPSConnection("127.0.0.1", _PORT, timeout=60, context=context)) as web:
            web.request(method, path, body and json.dumps(body), headers)
            response = web.getresponse()
            assert response.status < 300, response.read()
            return json.load(response)

    def objects(self, plural):
        return {item["metadata"]["name"]: item for item in self.request("GET", plural)["items"]}

    def helm(self, *arguments, **values):
        command = [program("helm"), *arguments, f"--kube-apiserver=https://127.0.0.1:{_PORT}"]
        command += [f"--kube-ca-file={self.authority}", "--namespace=default"]
        if values:
            (self.directory / "values.json").write_text(json.dumps(values))
            command.append(f"--values={self.directory}/values.json")
        environment = {"HOME": str(self.directory), "HELM_KUBETOKEN": self.token}
        log, self.logs = self.directory / "helm.log", {}
        with running(command, log, environment) as helm:
            until(lambda: self._run_hooks() or helm.poll() is not None, 400, log.read_text)
        if helm.returncode:
            raise HelmFailed("\n".join([log.read_text(), *self.logs.values()]))
        return log.read_text()

    def _run_hooks(self):
        for name, job in self.objects("jobs").items():
            about = job["metadata"]
            if "helm.sh/hook" in about.get("annotations", {}) and about["uid"] not in self._seen:
                self._seen.add(about["uid"])
                failed, now = self._run_pod(name, job["spec"]["template"]), about["creationTimestamp"]
                ends = ("FailureTarget", "Failed") if failed else ("SuccessCriteriaMet", "Complete")
                status = {"startTime": now, "conditions": [{"type": end, "status": "True"} for end in ends]}
                status |= {"failed": 1} if failed else {"succeeded": 1, "completionTime": now}
                self.request("PATCH", f"jobs/{name}/status", {"status": status})

    def read_data(self):
        """Fetch the ConfigMaps and Secrets that pods mount."""
        self.data = {key: item["data"] for key, item in self.objects("configmaps").items()}
        for secret, item in self.objects("secrets").items():
            self.data[secret] = {key: base64.b64decode(value) for key, value in item["data"].items()}

    def _run_pod(self, name, template):
        self.read_data()
        pod = ReleasePod(self, name, 0, template)
        pod.address = "127.0.0.1"
        pod.start()
        try:
            return pod.process.wait(200)
        finally:
            pod.signal(signal.SIGKILL)
            self.logs[name] = pod.log.read_text()


@contextmanager
def control_plane(directory):
    if os.geteuid():
        pytest.skip("running a pod as another user takes root")
    for name in ("etcd", "kube-apiserver", "helm"):  # They may need the machine's network.
        program(name)
    with private_network(()) as network:
        run("ip", "link", "set", "lo", "up")
        assert not run("ip", "route"), "no route leads out"
        with api_server_in(network, directory) as plane:
            yield plane


@contextmanager
def api_server_in(network, directory):
    etcd, server = program("etcd"), program("kube-apiserver")
    key, tokens, log = directory / "accounts.key", directory / "tokens.csv", directory / "apiserver.log"
    run(required("openssl"), "genrsa", "-out", key, "2048")
    store = [etcd, f"--data-dir={directory}/etcd", f"--initial-cluster=default={_PEER}"]
    store += [f"--listen-client-urls={_ETCD}", f"--advertise-client-urls={_ETCD}"]
    store += [f"--listen-peer-urls={_PEER}", f"--initial-advertise-peer-urls={_PEER}"]
    options = {
        "etcd-servers": _ETCD,
        "bind-address": "127.0.0.1",
        "advertise-address": "127.0.0.1",
        "endpoint-reconciler-type": "none",  # Any other refuses to advertise loopback.
        "secure-port": _PORT,
        "cert-dir": directory,
        "token-auth-file": tokens,
        "authorization-mode": "RBAC",
        "service-account-issuer": ISSUER,
        "service-account-key-file": key,
        "service-account-signing-key-file": key,
        "service-cluster-ip-range": "10.96.0.0/24",
    }
    with ExitStack() as stack:
        plane = ControlPlane(directory, network)
        tokens.write_text(f"{plane.token},admin,1,system:masters\n")
        stack.enter_context(running(store, directory / "etcd.log", {}))
        command = [server, *(f"--{name}={value}" for name, value in options.items())]
        process = stack.enter_context(running(command, log, {}))
        until_served(
            process, log, 300, lambda: plane.request("GET", "services/kubernetes"), (OSError, AssertionError)
        )
        yield plane


@contextmanager
def running(command, log, environment):
    with log.open("w") as out, subprocess.Popen(command, stdout=out, stderr=out, env=environment) as process:
        try:
            yield process
        finally:
            process.kill()
