"""The chart under a real kubelet, in a virtual machine that is a Kubernetes cluster of one node.

Nothing in that cluster enforces network policies.
"""

from __future__ import annotations

import json
import shutil
from functools import partial

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.deployment.images import image_archive
from tests.deployment.programs import installed, required, run
from tests.deployment.virtual_machine import import_image, system_files, virtual_machine

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(3600)]

CHART = ROOT / "k8s/chart"
IMAGE = f"rivven:{yaml.safe_load((CHART / 'Chart.yaml').read_text())['appVersion']}"
PACKAGES = (
    "containerd",
    "containernetworking-plugins",
    "catatonit",
    "nftables",
    "iptables",
    "openssl",
)
PROGRAMS = {
    "kube-apiserver": (
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
        "kube-proxy",
        "kubelet",
    ),
    "kubectl": ("kubectl",),
    "etcd": ("etcd",),
    "helm": ("helm",),
    "coredns": ("coredns",),
}
"""By the package that has them."""
VALUES = {
    "replicaCount": 3,
    "layout": "cluster",
    "podAntiAffinity": "soft",
    "resources": {"requests": {"cpu": "100m"}},
    "listeners": {"internal": {"namespaces": ["shop"]}},
    "serviceAccountLogins": {"enabled": True},
    "apply": {
        "resources": {
            "topics": [{"name": "orders", "partitions": 3}, {"name": "salaries"}],
            "acls": [
                {
                    "principal": "user:system:serviceaccount:shop:default",
                    "resource": "topic:orders",
                    "actions": ["produce"],
                }
            ],
        }
    },
}
CLIENT_POD = f"""
apiVersion: v1
kind: Pod
metadata: {{name: client, namespace: shop}}
spec:
  containers:
    - name: client
      image: {IMAGE}
      command: [sleep, infinity]
      volumeMounts: [{{name: token, mountPath: /var/run/rivven}}, {{name: ca, mountPath: /etc/rivven-ca}}]
  volumes:
    - name: token
      projected: {{sources: [{{serviceAccountToken: {{path: token, audience: rivven.default.svc}}}}]}}
    - name: ca
      configMap: {{name: rivven-ca}}
"""
IN_THE_CLIENT = "kubectl exec --namespace shop client -- rivven --timeout 60"
IN_A_BROKER = "kubectl exec rivven-0 -- rivven --timeout 60"


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    directory = tmp_path_factory.mktemp("kubernetes")
    archive = image_archive(directory, IMAGE)
    with system_files(directory, *PACKAGES) as root:
        for package, names in PROGRAMS.items():
            for name in names:
                shutil.copy(installed(package) / "bin" / name, root / "usr/local/bin")
        shutil.copy(ROOT / "tests/deployment/one_machine_kubernetes.sh", root / "root")
        shutil.copytree(CHART, root / "root/k8s/chart")
        import_image(root, archive, "k8s.io")
        import_image(root, pause_image(directory, root), "k8s.io")
        yield root


def pause_image(directory, root):
    """The archive of the image whose process holds a pod's namespaces."""
    store = ["--root", directory / "pause", "--runroot", directory / "pause-run", "--storage-driver", "vfs"]
    buildah = partial(run, required("buildah"), *store)
    pause = buildah("from", "scratch").strip()
    buildah("copy", pause, root / "usr/bin/catatonit", "/pause")
    buildah("config", "--entrypoint", '["/pause", "-P"]', pause)
    buildah("commit", "--rm", pause, f"docker-archive:{directory}/pause.tar:localhost/pause:1")
    return directory / "pause.tar"


def start_client_pod(machine):
    machine.run("kubectl get secret rivven-certificate -o jsonpath='{.data.ca\\.crt}' | base64 -d > ca.crt")
    machine.run("kubectl create namespace shop")
    machine.run("kubectl create configmap --namespace shop rivven-ca --from-file ca.crt")
    machine.run("kubectl wait --namespace shop --for=create serviceaccount/default --timeout 10m")
    machine.write("client.yaml", CLIENT_POD)
    machine.run("kubectl create --filename client.yaml")
    machine.run("kubectl wait --namespace shop --for=condition=Ready pod/client --timeout 10m")
    login = "--ca /etc/rivven-ca/ca.crt --token-file /var/run/rivven/token"
    machine.run(
        f"{IN_THE_CLIENT} profile create shop --use --bootstrap-server rivven.default.svc:9092 {login}"
    )


def wait_until_whole(machine):
    machine.run("kubectl rollout status statefulset/rivven --timeout 20m")
    machine.run(f"{IN_A_BROKER} cluster status --wait")


@pytest.mark.parametrize("family", ["ipv4", "ipv6"])
def test_chart_serves_a_pod_of_another_namespace_and_survives_a_deleted_broker(root, tmp_path, family):
    with virtual_machine(tmp_path, root) as machine:
        machine.run(f"bash one_machine_kubernetes.sh {family}")
        machine.write("values.yaml", yaml.safe_dump(VALUES))
        machine.run("helm install rivven k8s/chart -f values.yaml --timeout 20m")
        wait_until_whole(machine)

        start_client_pod(machine)
        machine.run(f"{IN_THE_CLIENT} produce orders before")
        refused = machine.attempt(f"{IN_THE_CLIENT} produce salaries forbidden")
        assert refused.status != 0 and "salaries" in refused.errors, refused

        machine.run("kubectl delete pod rivven-1")
        machine.run(f"{IN_THE_CLIENT} produce orders after")
        wait_until_whole(machine)
        records = machine.run(f"{IN_A_BROKER} consume orders --from-beginning --exit-at-end")
        assert sorted(records.split()) == ["after", "before"]

        for pod in json.loads(machine.run("kubectl get pods --output json"))["items"]:
            assert (":" in pod["status"]["podIP"]) == (family == "ipv6")
            assert [each["restartCount"] for each in pod["status"]["containerStatuses"]] == [0], pod["status"]
