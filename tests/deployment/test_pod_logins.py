"""One value of the chart lets pods log in, with the tokens and keys of a real API server."""

from __future__ import annotations

import re
import signal
from types import SimpleNamespace

import pytest

from rivven_client import TLS, NotAllowed, sync
from tests.architecture.source import ROOT
from tests.deployment.control_plane import ISSUER, control_plane
from tests.deployment.pods import WILDCARD_BIND
from tests.deployment.programs import run
from tests.deployment.releases import ReleasePod
from tests.shipped.command import RIVVEN
from tests.shipped.service_accounts import project
from tests.shipped.waiting import until

pytestmark = [pytest.mark.nightly, pytest.mark.interop, pytest.mark.no_fork, pytest.mark.timeout(900)]

MANUAL = (ROOT / "docs/secure/identity-providers.md").read_text().partition("## Service accounts")[2]


def block(language):
    return re.findall(rf"(?s)```{language}\n(.*?)```", MANUAL)[0]


def token(plane, namespace, account, *audiences):
    path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
    return plane.request("POST", path, {"spec": {"audiences": audiences}})["status"]["token"]


class BrokerPod(ReleasePod):
    """It is on loopback, and `token` is what the kubelet has last got for it."""

    def __init__(self, plane):
        spec = plane.request("GET", "statefulsets/rivven")["spec"]
        claims = [claim["metadata"]["name"] for claim in spec["volumeClaimTemplates"]]
        super().__init__(plane, "rivven-0", 0, spec["template"], claims)
        self.address, self.token = "127.0.0.1", token(plane, "default", self.spec["serviceAccountName"])

    def localised(self, text):
        return re.sub(r"rivven[\w.]*:9092", "localhost:9092", WILDCARD_BIND.sub(r"127.0.0.1:\1", text))

    def write_hosts(self):
        (self.scratch / "hosts").write_text(self.site.hosts.read_text())

    def _files(self, source):
        return {source["path"]: self.token} if "path" in source else super()._files(source)


@pytest.fixture
def plane(java, tmp_path):  # Java is installed while there is a network
    with control_plane(tmp_path) as plane:
        authority = {"ca.crt": plane.authority.read_text()}  # A controller would publish it.
        plane.request("POST", "configmaps", {"metadata": {"name": "kube-root-ca.crt"}, "data": authority})
        plane.request("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}})
        for name in ("orders", "audit"):
            plane.request("POST", "/api/v1/namespaces/shop/serviceaccounts", {"metadata": {"name": name}})
        plane.helm(
            "install",
            "rivven",
            ROOT / "k8s/chart",
            layout="standalone",
            serviceAccountLogins={"enabled": True},
        )
        plane.read_data()
        yield plane


@pytest.fixture
def broker(plane):
    """Its first token is that of an account that is gone, so it gets keys only after a rotation."""
    pod = BrokerPod(plane)
    plane.request("DELETE", "serviceaccounts/rivven")
    plane.request("POST", "serviceaccounts", {"metadata": {"name": "rivven"}})
    pod.start()
    try:
        pod.wait_until_ready()
        until(
            lambda: "/openid/v1/jwks: the server answered 401" in pod.log.read_text(), why=pod.log.read_text
        )
        pod.token = token(plane, "default", "rivven")
        pod.refresh()
        until(lambda: f"keys of {ISSUER} fetched" in pod.log.read_text(), 120, pod.log.read_text)
        yield pod
    finally:
        pod.signal(signal.SIGKILL)
        pod.process.wait(60)


def test_pods_log_in_with_service_account_tokens_as_documented(plane, broker, java, tmp_path, monkeypatch):
    for line in ("rivven topic create orders --partitions 1", *block("sh").splitlines()):
        broker.execute(line)
    [audience] = re.findall(r"audience: ([\w.]+)", MANUAL)
    file = project(tmp_path / "pod/token", token(plane, "shop", "orders", audience))
    ca, properties = tmp_path / "ca.crt", tmp_path / "client.properties"
    ca.write_bytes(plane.data["rivven-certificate"]["ca.crt"])
    text = broker.localised(block("properties")).replace("/etc/rivven-ca/ca.crt", str(ca))
    properties.write_text(text.replace("/var/run/rivven/token", str(file)))
    monkeypatch.setenv(
        "JAVA_TOOL_OPTIONS", f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={file.as_uri()}"
    )
    written = SimpleNamespace(java_file=lambda path: path)

    def by_librdkafka():
        with sync.Producer(servers="localhost:9092", tls=TLS(ca=ca), token_file=file) as producer:
            producer.send("orders", b"librdkafka")

    record = {"key": None, "value": "java", "headers": [], "timestamp": 1_700_000_000_000}
    assert java.run("produce", written, properties, topic="orders", codec="none", records=[record])[
        "offsets"
    ] == [0]
    by_librdkafka()

    project(file, token(plane, "shop", "audit", audience))  # It has only the role of its namespace.
    consume = [
        RIVVEN,
        f"--command-config={properties}",
        "consume",
        "orders",
        "--from-beginning",
        "--exit-at-end",
    ]
    assert run(*consume, timeout=100).split() == ["java", "librdkafka"]
    assert "AuthorizationException" in java.run("fails", written, properties, topic="orders")["error"]

    project(file, token(plane, "shop", "orders"))  # the token that every pod has
    with pytest.raises(NotAllowed):
        by_librdkafka()
    assert java.run("fails", written, properties, topic="orders")["error"].startswith(
        "SaslAuthenticationException"
    )
    until(lambda: "names no accepted audience" in broker.log.read_text())
    assert broker.token not in broker.log.read_text()
