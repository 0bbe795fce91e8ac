"""What `k8s/`, `Containerfile` and `deploy/` ship: valid, and served by the real process as a pod runs it."""

from __future__ import annotations

import os
import re
import shutil
import ssl
import subprocess
import time
import urllib.request
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from tests.shipped.broker import RIVVEN
from tests.shipped.pki import make_pki
from tests.shipped.ports import free_port

ROOT = Path(__file__).parents[2]
BASE = ROOT / "k8s" / "base"
KUSTOMIZE = "sigs.k8s.io/kustomize/kustomize/v5@v5.6.0"
KUBERNETES = "1.33"
SECONDS_MAX = 30.0


@pytest.fixture(scope="module")
def rendered() -> list[dict[str, Any]]:
    """The manifests of the base, as `kubectl apply -k` sends them."""
    command = shutil.which("kustomize") or _installed()
    done = subprocess.run([command, "build", BASE], capture_output=True, text=True, check=True)
    return list(yaml.safe_load_all(done.stdout))


def _installed() -> str:
    if shutil.which("go") is None:
        reason = "neither kustomize nor Go is installed"
        if os.environ.get("RIVVEN_REQUIRE_INTEROP"):
            pytest.fail(reason)
        pytest.skip(reason)
    folder = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "rivven-tests" / "kustomize-5.6"
    if not (folder / "kustomize").exists():
        subprocess.run(["go", "install", KUSTOMIZE], env=os.environ | {"GOBIN": str(folder)}, check=True)
    return str(folder / "kustomize")


def one(rendered: list[dict[str, Any]], kind: str) -> dict[str, Any]:
    [found] = [manifest for manifest in rendered if manifest["kind"] == kind]
    return found


@pytest.mark.timeout(900)  # the first run compiles kustomize
@pytest.mark.nightly
def test_the_base_is_what_kubernetes_takes(rendered: list[dict[str, Any]]) -> None:
    for manifest in rendered:
        kubernetes_validate.validate(manifest, KUBERNETES, strict=True)
    kinds = {manifest["kind"] for manifest in rendered}
    assert {"StatefulSet", "Service", "NetworkPolicy", "ConfigMap", "ServiceAccount"} == kinds
    broken = one(rendered, "StatefulSet") | {"spec": {"replicas": "many"}}
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(broken, KUBERNETES, strict=True)


def test_the_pod_may_do_next_to_nothing(rendered: list[dict[str, Any]]) -> None:
    pod = one(rendered, "StatefulSet")["spec"]["template"]["spec"]
    assert pod["securityContext"]["runAsNonRoot"] and pod["securityContext"]["runAsUser"] == 1000
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    [container] = pod["containers"]
    assert container["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }
    assert not any("subPath" in mount for mount in container["volumeMounts"]), "it would not follow renewals"


def test_services_and_policy_are_about_the_broker_alone(rendered: list[dict[str, Any]]) -> None:
    labels = one(rendered, "StatefulSet")["spec"]["template"]["metadata"]["labels"]
    policy = one(rendered, "NetworkPolicy")["spec"]
    assert policy["podSelector"]["matchLabels"].items() <= labels.items(), "not every pod of the namespace"
    [names] = [rule["to"] for rule in policy["egress"]]
    assert names[0]["podSelector"]["matchLabels"] == {"k8s-app": "kube-dns"}
    for service in (manifest for manifest in rendered if manifest["kind"] == "Service"):
        assert service["spec"]["selector"].items() <= labels.items()


@pytest.mark.slow
def test_the_configuration_of_the_pod_serves_and_its_probes_tell_the_truth(
    rendered: list[dict[str, Any]], tmp_path: Path
) -> None:
    text = one(rendered, "ConfigMap")["data"]["rivven.yaml"]
    pki = make_pki(tmp_path / "pki")
    hashed = subprocess.run(
        [RIVVEN, "auth", "hash-password", "--password-file", "-", "--iterations", "4096"],
        input="Correct horse 7!", capture_output=True, text=True, check=True,
    ).stdout.strip()  # fmt: skip
    (tmp_path / "users.yaml").write_text(f"users:\n  admin:\n    password_hash: {hashed}\n")
    admin = free_port()
    places = {
        "/var/lib/rivven/": f"{tmp_path}/",
        "/etc/rivven-tls/tls.crt": str(pki.certificate),
        "/etc/rivven-tls/tls.key": str(pki.key),
        "/etc/rivven-users/": f"{tmp_path}/",
        "0.0.0.0:9092": f"127.0.0.1:{free_port()}",
        "0.0.0.0:9094": f"127.0.0.1:{admin}",
    }
    for place, here in places.items():
        assert place in text, place
        text = text.replace(place, here)
    (tmp_path / "rivven.yaml").write_text(text)
    process = subprocess.Popen([RIVVEN, "server", "--config", tmp_path / "rivven.yaml"], cwd=tmp_path)
    try:
        probe = one(rendered, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]
        url = f"https://127.0.0.1:{admin}{probe['httpGet']['path']}"
        # As the kubelet asks: by the pod's address, without looking at the certificate.
        request = urllib.request.Request(url, headers={"Host": f"10.1.2.3:{admin}"})
        deadline = time.monotonic() + SECONDS_MAX
        while True:
            try:
                with urllib.request.urlopen(request, context=ssl._create_unverified_context()) as answer:
                    assert answer.status == 200
                    break
            except OSError:
                assert process.poll() is None and time.monotonic() < deadline
                time.sleep(0.05)
    finally:
        process.terminate()
        assert process.wait(SECONDS_MAX) == 0


def test_the_container_is_built_from_what_is_there_and_is_not_root() -> None:
    lines = (ROOT / "Containerfile").read_text().splitlines()
    assert "ARG BASE=docker.io/library/python:3.13-slim" in lines and "USER 1000:1000" in lines
    copied = [word for line in lines if re.match(r"COPY (?!--from)", line) for word in line.split()[1:-1]]
    assert "requirements.lock" in copied
    assert all((ROOT / name).exists() for name in copied)
