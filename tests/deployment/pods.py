"""Runs the pods of a rendered StatefulSet as a kubelet would, with bubblewrap. It takes root on Linux.

Command, variables, user, mounts and probes come from the manifests. The broker is process 1 on a read-only
root, without capabilities. Only addresses are changed: all pods share 127.0.0.1, with ports of their own.
"""

from __future__ import annotations

import http.client
import json
import os
import random
import re
import signal
import ssl
import subprocess
import sys
import tempfile
from contextlib import closing, suppress
from pathlib import Path

from tests.architecture.source import PACKAGES, ROOT
from tests.cluster.machines import until
from tests.deployment.programs import required, run
from tests.shipped.command import RIVVEN
from tests.shipped.ports import free_port

_SYSTEM = ("/usr", "/bin", "/lib", "/lib64", "/etc/ld.so.cache")
_PROJECT = (sys.base_prefix, sys.prefix, *(ROOT / package for package in PACKAGES))

CHECKOUT = {
    "Files": {Path(path): path for path in (*_SYSTEM, *_PROJECT)},
    "Env": [f"PATH={RIVVEN.parent}:/usr/bin:/bin", "HOME=/var/lib/rivven"],
    "Entrypoint": ["rivven"],
    "WorkingDir": "/var/lib/rivven",
}
"""This installation in the place of an image."""

WILDCARD_BIND = re.compile(r'(?:0\.0\.0\.0|^|(?<=bind: )|(?<=bind: ")):(\d+)')
"""An address on all interfaces, in a configuration or as the value of a variable. The group is its port."""


def openshift_ids():
    """What OpenShift gives the pods of a namespace. No pod has an entry in /etc/passwd."""
    user = random.randrange(1_000_000_000, 2_000_000_000, 10_000)
    print("the pods run as the user", user)
    return {"runAsUser": user, "runAsGroup": 0, "fsGroup": user}


class Pod:
    address = "127.0.0.1"

    def __init__(self, site, index):
        self.site, self.index, self.name = site, index, f"rivven-{index}"
        self.volume, self.log = site.directory / f"data-{self.name}", site.directory / f"{self.name}.log"
        self.ports = {port["name"]: free_port() for port in self.container["ports"]}
        self.process = self.revision = None

    @property
    def template(self):
        return self.site.stateful_set["template"]

    @property
    def spec(self):
        return self.template["spec"]

    @property
    def claims(self):
        """The directories of the volumes that outlast the pod."""
        names = [claim["metadata"]["name"] for claim in self.site.stateful_set["volumeClaimTemplates"]]
        return {name: self.volume.with_name(f"{name}-{self.name}") for name in names} | {"data": self.volume}

    @property
    def container(self):
        return self.spec["containers"][0]

    @property
    def labels(self):
        own = {
            "statefulset.kubernetes.io/pod-name": self.name,
            "apps.kubernetes.io/pod-index": str(self.index),
        }
        return self.template["metadata"]["labels"] | own

    @property
    def running(self):
        return self.process is not None and self.process.poll() is None

    def start(self, *wrapper):
        """`wrapper` is a command that runs the rest."""
        self.revision = self.template
        self.scratch = Path(tempfile.mkdtemp(dir=self.site.directory))
        for volume in self.claims.values():
            volume.mkdir(exist_ok=True)
            if group := self.spec["securityContext"].get("fsGroup"):
                differs = volume.stat().st_gid != group
                os.chown(volume, 0, group)
                volume.chmod(0o2775)
                if differs or self.spec["securityContext"].get("fsGroupChangePolicy") != "OnRootMismatch":
                    for path in volume.rglob("*"):
                        os.chown(path, -1, group)
                        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
        self.refresh()
        command = self.container.get("command", self.site.image["Entrypoint"]) + self.container["args"]
        command = [_expanded(word, self.environment()) for word in command]
        reading, writing = os.pipe()
        with self.log.open("w") as log, open(reading) as info:
            command = self.inside(command, "--info-fd", str(writing), *wrapper)
            self.process = subprocess.Popen(command, stdout=log, stderr=log, pass_fds=[writing])
            os.close(writing)
            self.pid = json.load(info)["child-pid"]

    def refresh(self):
        """Write Secrets and ConfigMaps as the kubelet does: into a new directory, then swap `..data`."""
        user = self.spec["securityContext"]
        for volume in self.spec["volumes"]:
            folder = self.scratch / volume["name"]
            folder.mkdir(exist_ok=True)
            folder.chmod(0o1777)
            if source := volume.get("secret") or volume.get("configMap") or volume.get("projected"):
                version = Path(tempfile.mkdtemp(prefix="..", dir=folder))
                version.chmod(0o755)
                for name, text in self._files(source).items():
                    (version / name).parent.mkdir(0o755, exist_ok=True)
                    content = text if isinstance(text, bytes) else self.localised(text).encode()
                    (version / name).write_bytes(content)
                    (version / name).chmod(source.get("defaultMode", 0o644))
                    os.chown(version / name, 0, user.get("fsGroup", user["runAsGroup"]))
                    with suppress(FileExistsError):
                        top = name.partition("/")[0]
                        (folder / top).symlink_to(f"..data/{top}")
                (folder / "..data_tmp").symlink_to(version.name)
                (folder / "..data_tmp").replace(folder / "..data")
        self.write_hosts()
        (self.scratch / "nsswitch.conf").write_text("hosts: files\n")

    def write_hosts(self):
        names = {address.partition(":")[0] for address in self.site.addresses(self)}
        (self.scratch / "hosts").write_text(f"127.0.0.1 localhost {' '.join(names)}\n")

    def _files(self, source):
        """Raises KeyError where the kubelet would wait for a Secret, a ConfigMap or a key."""
        if "sources" in source:
            parts = [self._files(part) for each in source["sources"] for part in each.values()]
            return {name: text for part in parts for name, text in part.items()}
        name = source.get("secretName") or source["name"]
        if source.get("optional") and name not in self.site.data:
            return {}
        data = self.site.data[name]
        items = [
            item for item in source.get("items", ()) if item["key"] in data or not source.get("optional")
        ]
        return {item["path"]: data[item["key"]] for item in items} if "items" in source else data

    def localised(self, text):
        """Raises KeyError for an address that no container port or service of the manifests has."""
        own = {str(port["containerPort"]): self.ports[port["name"]] for port in self.container["ports"]}
        text = WILDCARD_BIND.sub(lambda bind: f"127.0.0.1:{own[bind[1]]}", text)
        return re.sub(r"(rivven[\w.-]*):\d+", lambda at: f"{at[1]}:{self.site.addresses(self)[at[0]]}", text)

    def environment(self):
        fields = {f"metadata.labels['{name}']": value for name, value in self.labels.items()}
        fields |= {"metadata.name": self.name, "status.podIP": self.address}
        found = {}
        for variable in self.container.get("env", ()):
            match variable:
                case {"name": name, "value": value}:
                    found[name] = self.localised(_expanded(value, found))
                case {"name": name, "valueFrom": {"fieldRef": field}}:
                    path = field["fieldPath"]
                    found[name] = fields.get(path, "") if "labels[" in path else fields[path]
                case {"name": name, "valueFrom": {"configMapKeyRef": source} | {"secretKeyRef": source}}:
                    if source["name"] in self.site.data or not source.get("optional"):
                        found[name] = self.site.data[source["name"]][source["key"]]
        return found

    def inside(self, command, *more):
        """The command line that runs `command` in this pod."""
        image = self.site.image
        line = [required("bwrap"), "--unshare-pid", "--as-pid-1", "--new-session", "--die-with-parent"]
        line += ["--cap-add", "ALL", "--proc", "/proc", "--dev", "/dev", "--clearenv"]  # setpriv drops them.
        for mount in self.container["volumeMounts"]:
            source = self.claims.get(mount["name"], self.scratch / mount["name"]) / mount.get("subPath", "")
            line += _bind(source, mount["mountPath"], "--ro-bind" if mount.get("readOnly") else "--bind")
        names = {f"/etc/{name}": self.scratch / name for name in ("hosts", "nsswitch.conf")}
        for target, source in (image["Files"] | names).items():
            line += _bind(source, target, "--ro-bind-try")
        for variable in (*(entry.split("=", 1) for entry in image["Env"]), *self.environment().items()):
            line += ["--setenv", *variable]
        line += ["--dir", image["WorkingDir"], "--chdir", image["WorkingDir"], "--remount-ro", "/", *more]
        return [*line, *self.as_user(), "--pdeathsig=keep", *command]

    def as_user(self):
        user = self.spec["securityContext"]
        line = ["setpriv", f"--reuid={user['runAsUser']}", f"--regid={user['runAsGroup']}"]
        line += [f"--groups={user['fsGroup']}" if "fsGroup" in user else "--clear-groups"]
        return [*line, "--inh-caps=-all", "--bounding-set=-all", "--no-new-privs"]

    def execute(self, line, text=""):
        return run(*self.inside(self.localised(line).split()), input=text, timeout=100)

    def passes(self, probe):
        """The kubelet asks by the pod's address, and does not look at the certificate."""
        assert self.running, self.log.read_text()
        request = self.container[probe]["httpGet"]
        assert request["scheme"] == "HTTPS"
        port, context = self.ports[request["port"]], ssl._create_unverified_context()
        with closing(http.client.HTTPSConnection(self.address, port, timeout=10, context=context)) as web:
            try:
                web.request("GET", request["path"])
                return web.getresponse().status == 200
            except OSError:
                return False

    def wait_until_ready(self):
        until(lambda: all(map(self.passes, ("startupProbe", "readinessProbe", "livenessProbe"))))

    def signal(self, number):
        if self.running:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)


def _expanded(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda used: variables[used[1]], text)


def _bind(source, target, how):
    """The parents are made first, or bubblewrap would close them to other users."""
    return ["--dir", Path(target).parent, how, source, target]


def stop(*pods):
    pods = [pod for pod in pods if pod.running]
    for pod in pods:
        pod.signal(signal.SIGTERM)
    for pod in pods:
        assert pod.process.wait(pod.spec["terminationGracePeriodSeconds"]) == 0, pod.log.read_text()
