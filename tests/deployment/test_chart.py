"""What the chart renders, alone and beside what a stand-in for the API server holds."""

from __future__ import annotations

import base64
import functools
import ipaddress
import json
import os
import re

import pytest
import yaml
from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store

from rivven.config.admin import RestConfig
from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.load import load
from rivven.peers.secret import Secret
from tests.architecture.source import ROOT
from tests.deployment.api_server import api_server
from tests.deployment.programs import by_name, program, run
from tests.dev.runbook import blocks
from tests.shipped.command import RIVVEN
from tests.shipped.ports import free_port

# The first run may install Helm.
pytestmark = [pytest.mark.medium, pytest.mark.interop, pytest.mark.timeout(900)]

CHART, SET = ROOT / "k8s/chart", "StatefulSet/rivven"
NODES = "rivven-nodes.default.svc.cluster.local"
NODE_PORT = {"external": {"type": "NodePort", "addresses": ["192.0.2.7"]}}
EVERYTHING = {
    "replicaCount": 3,
    "rack": {"enabled": True},
    "serviceMonitor": {"enabled": True},
    "apply": {"resources": {"topics": [{"name": "orders"}]}, "secrets": ["shop"]},
    "listeners": {
        "internal": {"namespaces": ["shop"]},
        "external": {"type": "LoadBalancer", "domain": "example.com", "sourceRanges": ["192.0.2.0/24"]},
        "rest": {
            "type": "LoadBalancer",
            "port": 443,
            "hosts": ["records.example.org", "198.51.100.9"],
            "namespaces": ["hooks"],
            "sourceRanges": ["198.51.100.0/24"],
        },
    },
}


def template(release, arguments, values, environment=os.environ):
    command = [program("helm"), "template", release, CHART, "-n=default", "--kube-version=1.35", "--values=-"]
    thrifty = {"GOGC": "off", "GOMAXPROCS": "1"}  # They save a third of Helm's time.
    return run(*command, *arguments, input=values, env=environment | thrifty)


remembered_template = functools.cache(template)


def render(*arguments, release="rivven", environment=None, **values):
    """Without an `environment` Helm finds no API server, so it need not render the same values twice."""
    if environment is None:
        return by_name(remembered_template(release, arguments, json.dumps(values)))
    return by_name(template(release, arguments, json.dumps(values), environment))


def refused(reason):
    return pytest.raises(AssertionError, match=f"(?s)Error.*{reason}")


class KubernetesNamespace(dict):
    """The objects by `Kind/name`."""

    def __init__(self, directory):
        self.kubeconfig = directory / "kubeconfig"
        self.environment = os.environ | {"KUBECONFIG": str(self.kubeconfig), "KUBECACHEDIR": str(directory)}

    def install(self, **values):
        options = ("--dry-run=server", "--disable-openapi-validation", "--take-ownership")
        return self.take(render(*options, environment=self.environment, **values))

    def take(self, made):
        """Store the manifests, and the claims that Kubernetes makes for them."""
        self.update(made)
        [stateful] = of_kind(made, "StatefulSet")
        stateful["metadata"].setdefault("annotations", {})["meta.helm.sh/release-name"] = "rivven"
        for claim in stateful["spec"]["volumeClaimTemplates"]:
            for index in range(stateful["spec"]["replicas"]):
                name = f"{claim['metadata']['name']}-{stateful['metadata']['name']}-{index}"
                self.add("PersistentVolumeClaim", name, claim["metadata"]["labels"])
        return made

    def add(self, kind, name, labels=None):
        metadata = {"name": name, "labels": labels or {}}
        self.setdefault(f"{kind}/{name}", {"apiVersion": "v1", "kind": kind, "metadata": metadata})

    def uninstall(self):
        for name, item in list(self.items()):
            kept = "helm.sh/resource-policy" in item["metadata"].get("annotations", {})
            if not kept and item["kind"] != "PersistentVolumeClaim":
                del self[name]


@pytest.fixture
def namespace(tmp_path):
    namespace = KubernetesNamespace(tmp_path)
    with api_server(namespace, namespace.kubeconfig):
        yield namespace


@pytest.fixture
def first_chart(namespace):
    """A release of the first chart, with its liveness probe, only IPv4, and the Secrets that it needed."""
    made = namespace.take(render(listeners={"ipv6": False}))
    container(made)["livenessProbe"]["httpGet"]["path"] = "/healthz"
    for name in ("rivven-tls", "rivven-users"):
        namespace.add("Secret", name)
    return namespace


def of_kind(made, kind):
    return [item for item in made.values() if item["kind"] == kind]


def pod(made, name=SET):
    return made[name]["spec"]["template"]["spec"]


def container(made, name=SET):
    return pod(made, name)["containers"][0]


def claims(made):
    return [claim["metadata"]["name"] for claim in made[SET]["spec"]["volumeClaimTemplates"]]


def mounted_secrets(made):
    return [volume["secret"]["secretName"] for volume in pod(made)["volumes"] if "secret" in volume]


def secrets(made):
    return {item["metadata"]["name"]: item["data"] for item in of_kind(made, "Secret")}


def configurations(made):
    files = made[f"ConfigMap/{pod(made)['volumes'][0]['configMap']['name']}"]["data"]
    return [yaml.safe_load(text) for text in files.values()]


def verify(made, name):
    data = secrets(made)["rivven-certificate"]
    leaf, root = (
        x509.load_pem_x509_certificate(base64.b64decode(data[key])) for key in ("tls.crt", "ca.crt")
    )
    PolicyBuilder().store(Store([root])).build_server_verifier(name).verify(leaf, [])


def test_helm_chart_gives_each_pod_its_id_and_addresses_and_only_the_first_may_bootstrap(tmp_path):
    made = render(replicaCount=3, listeners=NODE_PORT)
    for index, written in enumerate(configurations(made)):
        (tmp_path / "rivven.yaml").write_text(json.dumps(written))
        config = load(tmp_path / "rivven.yaml", {})
        assert (config.node.id, config.cluster.found) == (index + 1, index == 0)
        assert config.cluster.join == [f"rivven-{other}.{NODES}:9393" for other in range(3)]
        assert config.cluster.listener.advertised == config.cluster.join[index]
        addresses = [f"rivven-{index}.{NODES}:9092", f"192.0.2.7:{31092 + index}"]
        assert [listener.advertised for listener in config.listeners] == addresses
        assert made[f"Service/rivven-{index}"]["spec"]["ports"][0]["nodePort"] == 31092 + index
        assert config.storage.encryption.key_directory.is_relative_to("/var/lib/rivven-keys")
    assert index == 2 and claims(made) == ["data", "keys"]
    Secret(base64.b64decode(secrets(made)["rivven-cluster"]["secret"]).decode())


@pytest.mark.parametrize("replicas", [1, 3])
def test_helm_chart_passes_the_region_on_without_enabling_cluster_mode(tmp_path, replicas):
    block = yaml.safe_load(blocks(ROOT / "docs/operate/regions.md", "Name the region")[0][1])
    made = render(replicaCount=replicas, layout="cluster" if replicas > 1 else "standalone", config=block)
    (tmp_path / "rivven.yaml").write_text(json.dumps(configurations(made)[0]))
    config = load(tmp_path / "rivven.yaml", {})
    assert (config.region_settings.permitted, config.cluster is None) == (("eu-central-1",), replicas == 1)


def test_one_chart_value_enables_service_account_logins_for_pods(tmp_path):
    made = render(replicaCount=3, listeners=NODE_PORT, serviceAccountLogins={"enabled": True})
    (tmp_path / "rivven.yaml").write_text(json.dumps(configurations(made)[0]))
    config = load(tmp_path / "rivven.yaml", {})
    usual, own = config.auth.mechanism, config.auth.oidc.kubernetes
    assert [listener.sasl for listener in config.listeners] == [[*usual, "OAUTHBEARER"], usual]
    assert own.audiences == ["rivven.default.svc"]
    mounts = {mount["mountPath"]: mount["name"] for mount in container(made)["volumeMounts"]}
    [volume] = [each for each in pod(made)["volumes"] if each["name"] == mounts[str(own.token_path.parent)]]
    assert {"serviceAccountToken": {"path": own.token_path.name, "expirationSeconds": 600}} in volume[
        "projected"
    ]["sources"]
    assert {"port": 6443} in made["NetworkPolicy/rivven"]["spec"]["egress"][-1]["ports"]


@pytest.mark.slow
def test_helm_chart_can_restrict_which_pods_may_log_in():
    rule = {"to": [{"ipBlock": {"cidr": "192.0.2.1/32"}}]}
    logins = {"audience": "kafka", "apiServerEgress": [rule]}
    made = render(
        serviceAccountLogins=logins | {"enabled": True},
        networkPolicy={"dnsServers": rule["to"]},
        config={"auth": {"mechanism": "PLAIN"}},
    )
    [config] = configurations(made)
    assert config["listeners"][0]["sasl"] == ["PLAIN", "OAUTHBEARER"]
    assert config["auth"]["oidc"]["kubernetes"]["audiences"] == ["kafka"]
    egress = made["NetworkPolicy/rivven"]["spec"]["egress"]
    assert rule in egress and all("to" in each for each in egress)
    with refused("needs enabled: true"):
        render(serviceAccountLogins=logins)


OPENSHIFT = "--api-versions=security.openshift.io/v1"


def ids(spec):
    return [spec["securityContext"].get(key) for key in ("runAsUser", "runAsGroup", "fsGroup")]


@pytest.mark.parametrize(
    ("arguments", "value", "openshift"),
    [([OPENSHIFT], None, True), ([], True, True), ([], None, False), ([OPENSHIFT], False, False)],
)
def test_helm_chart_on_openshift_leaves_the_pod_user_unset_and_uses_openshift_dns(
    arguments, value, openshift
):
    made = render(*arguments, openshift=value, configCheck={"enabled": True}, **EVERYTHING)
    pods = [pod(made, name) for name in made if name.startswith(("StatefulSet/", "Job/"))]
    assert [ids(spec) for spec in pods] == 4 * [3 * [None if openshift else 1000]]
    assert all(spec["securityContext"]["runAsNonRoot"] for spec in pods)
    reached = [
        (rule["to"][0]["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"], port["protocol"])
        for rule in made["NetworkPolicy/rivven"]["spec"]["egress"]
        for port in rule["ports"]
        if port["port"] == 5353
    ]
    assert reached == ([("openshift-dns", "UDP"), ("openshift-dns", "TCP")] if openshift else [])


def test_helm_chart_upgrade_keeps_user_1000_for_pods_that_openshift_already_admitted(namespace):
    def upgraded(**values):
        options = ("--dry-run=server", "--disable-openapi-validation", "--take-ownership")
        return ids(pod(render(*options, environment=namespace.environment, **values), SET))

    namespace.install()
    namespace.add("SecurityContextConstraints", "restricted-v2")
    assert upgraded() == [None, None, None], "no pod was admitted"
    namespace[SET]["status"] = {"replicas": 1}
    assert upgraded() == [1000, 1000, 1000]
    assert upgraded(openshift=True, podSecurityContext={"fsGroup": 2000}) == [None, None, 2000]


def test_helm_chart_applies_common_kubernetes_values():
    spread = {"topologyKey": "row", "maxSkew": 2, "whenUnsatisfiable": "DoNotSchedule"}
    source = {"prefix": "AWS_", "secretRef": {"name": "aws"}}
    made = render(
        replicaCount=3,
        fullnameOverride="kafka",
        persistence={"size": "100Gi", "storageClass": "fast"},
        keys={"storageClass": "apart"},
        podDisruptionBudget={"minAvailable": 2},
        topologySpreadConstraints=[spread],
        podAntiAffinity="soft",
        podSecurityContext={"fsGroup": 2000},
        serviceAccount={"annotations": {"role": "keys"}},
        serviceMonitor={"enabled": True, "interval": "1m", "labels": {"release": "watch"}},
        rack={"enabled": True},
        extraEnvFrom=[source],
        strictSelectors=True,
    )
    stateful, spec = made["StatefulSet/kafka"]["spec"], pod(made, "StatefulSet/kafka")
    assert [
        (claim["spec"]["storageClassName"], claim["spec"]["resources"]["requests"]["storage"])
        for claim in stateful["volumeClaimTemplates"]
    ] == [("fast", "100Gi"), ("apart", "1Gi")]
    own = {"matchLabels": stateful["template"]["metadata"]["labels"]}
    assert made["PodDisruptionBudget/kafka"]["spec"] == {"minAvailable": 2, "selector": own}
    assert spec["topologySpreadConstraints"] == [spread | {"labelSelector": own}]
    assert list(spec["affinity"]["podAntiAffinity"]) == ["preferredDuringSchedulingIgnoredDuringExecution"]
    assert (spec["securityContext"]["fsGroup"], spec["securityContext"]["runAsNonRoot"]) == (2000, True)
    assert made["ServiceAccount/kafka"]["metadata"]["annotations"] == {"role": "keys"}
    monitor = made["ServiceMonitor/kafka"]
    assert monitor["metadata"]["labels"]["release"] == "watch"
    assert monitor["spec"]["endpoints"][0]["interval"] == "1m"
    assert f"Secret/{monitor['spec']['endpoints'][0]['basicAuth']['password']['name']}" in made
    variables = {variable["name"]: variable for variable in spec["containers"][0]["env"]}
    assert (
        "topology.kubernetes.io/zone" in variables["RIVVEN_NODE__RACK"]["valueFrom"]["fieldRef"]["fieldPath"]
    )
    assert spec["containers"][0]["envFrom"] == [source]


def test_helm_chart_network_policy_follows_the_listeners():
    made = render(**EVERYTHING)

    def sources(port):
        rules = made["NetworkPolicy/rivven"]["spec"]["ingress"]
        return [source for rule in rules if {"port": port} in rule["ports"] for source in rule["from"]]

    def named(name):
        return {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}}

    assert sources("kafka") == [{"podSelector": {}}, named("shop")]
    assert sources("admin") == [*sources("kafka"), named("monitoring")]
    assert sources("peers") == [{"podSelector": made["NetworkPolicy/rivven"]["spec"]["podSelector"]}]
    assert sources("external") == [{"ipBlock": {"cidr": "192.0.2.0/24"}}]
    assert sources("rest") == [*sources("kafka"), named("hooks"), {"ipBlock": {"cidr": "198.51.100.0/24"}}]
    assert configurations(made)[2]["listeners"][1]["advertised"] == "rivven-2.example.com:9095"


def test_helm_chart_publishes_the_port_for_records_without_administration():
    made = render(**EVERYTHING)
    service = made["Service/rivven-rest"]["spec"]
    assert service["ports"] == [{"name": "rest", "port": 443, "targetPort": "rest"}]
    assert (service["type"], service["loadBalancerSourceRanges"]) == ("LoadBalancer", ["198.51.100.0/24"])
    assert service["selector"] == made["Service/rivven"]["spec"]["selector"]
    assert "type" not in made["Service/rivven"]["spec"]
    assert {"name": "rest", "containerPort": 8082} in container(made)["ports"]
    rest = RestConfig.model_validate(configurations(made)[0]["rest"])
    assert rest.served_bind == ":8082"
    for name in ("records.example.org", "rivven-rest", "rivven-rest.default.svc.cluster.local"):
        assert name in rest.own_names
        verify(made, x509.DNSName(name))
    verify(made, x509.IPAddress(ipaddress.ip_address("198.51.100.9")))
    assert "records.example.org" not in json.dumps(container(made)["env"]), "the Admin API's names"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rest", "port", "sources"),
    [
        ({"type": "ClusterIP"}, {}, [{"podSelector": {}}]),
        ({"type": "NodePort", "port": 31082, "hosts": ["192.0.2.7"]}, {"nodePort": 31082}, None),
    ],
)
def test_helm_chart_opens_the_port_for_records_as_far_as_its_service_reaches(rest, port, sources):
    own = {"names": ["alias.example.org"], "allowed_origins": ["https://shop.example.org"]}
    made = render(listeners={"rest": rest}, config={"rest": own})
    assert made["Service/rivven-rest"]["spec"]["ports"] == [
        {"name": "rest", "port": 8082, "targetPort": "rest", **port}
    ]
    [rule] = [
        rule for rule in made["NetworkPolicy/rivven"]["spec"]["ingress"] if {"port": "rest"} in rule["ports"]
    ]
    assert (rule["ports"], rule.get("from")) == ([{"port": "rest"}], sources)
    [configuration] = configurations(made)
    assert {"alias.example.org", "rivven-rest"} <= set(configuration["rest"]["names"])
    assert configuration["rest"]["allowed_origins"] == own["allowed_origins"]


def test_helm_chart_has_no_port_for_records_by_default():
    made = render()
    assert "Service/rivven-rest" not in made
    assert "rest" not in configurations(made)[0]
    assert [port["name"] for port in container(made)["ports"]] == ["kafka", "admin"]


@pytest.mark.parametrize("servers", [[], [{"ipBlock": {"cidr": "192.0.2.53/32"}}]], ids=["any", "named"])
@pytest.mark.slow_variants
def test_helm_chart_lets_dns_queries_reach_any_host_unless_servers_are_named(servers):
    dns = render(networkPolicy={"dnsServers": servers})["NetworkPolicy/rivven"]["spec"]["egress"][0]
    assert dns["ports"] == [{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}]
    assert dns.get("to") == (servers or None)


@pytest.mark.parametrize(
    ("image", "ipv6", "host"),
    [
        ({}, None, ""),
        ({"tag": "stable"}, None, ""),
        ({"digest": "sha256:" + 64 * "0"}, None, ""),
        ({}, False, "0.0.0.0"),
    ],
)
@pytest.mark.slow_variants
def test_helm_chart_binds_ipv6_too_unless_that_is_turned_off(image, ipv6, host):
    config = configurations(render(replicaCount=3, image=image, listeners=NODE_PORT | {"ipv6": ipv6}))[0]
    ports = [*config["listeners"], config["admin"], config["cluster"]["listener"]]
    assert [each["bind"] for each in ports] == [f"{host}:{port}" for port in (9092, 9095, 9094, 9393)]


@pytest.mark.slow
def test_helm_chart_upgrade_keeps_the_address_families_of_a_running_release(namespace):
    def admin_bind(**values):
        return configurations(namespace.install(replicaCount=3, **values))[0]["admin"]["bind"]

    assert admin_bind(listeners={"ipv6": False}) == "0.0.0.0:9094"
    assert admin_bind() == "0.0.0.0:9094"
    assert admin_bind(listeners={"ipv6": True}) == ":9094"
    assert admin_bind() == ":9094"


def test_helm_chart_jobs_have_only_the_privileges_they_need():
    made = render(**EVERYTHING)
    assert not {item["kind"] for item in made.values()} & {"Role", "ClusterRole"}
    for name in ("Job/rivven-drain", "Job/rivven-apply"):
        assert pod(made, name)["automountServiceAccountToken"] is False
        assert container(made, name)["securityContext"] == container(made)["securityContext"]
        assert "app.kubernetes.io/name" not in made[name]["spec"]["template"]["metadata"]["labels"]
        volumes = {volume["name"]: volume for volume in pod(made, name)["volumes"]}
        assert "cluster" not in volumes
        assert [item["key"] for item in volumes["tls"]["secret"]["items"]] == ["ca.crt"]


@pytest.mark.slow
def test_helm_chart_apply_job_deletes_only_what_the_values_allow():
    def options(**more):
        return container(render(replicaCount=3, apply=EVERYTHING["apply"] | more), "Job/rivven-apply")[
            "args"
        ][5:]

    assert options() == []
    assert options(prune=True) == ["--prune"]
    assert options(prune=True, allowDelete=["masks"]) == ["--prune", "--allow-delete", "masks"]
    assert "Job/rivven-apply" not in render(
        replicaCount=3, apply={"prune": True, "resources": {"topics": []}}
    )


@pytest.mark.parametrize(
    "name",
    ["LD_PRELOAD", "LD_AUDIT", "DYLD_INSERT_LIBRARIES", "PYTHONPATH", "GCONV_PATH", "OPENSSL_CONF", "PATH"],
)
@pytest.mark.slow_variants
def test_helm_chart_refuses_dynamic_loader_environment_variables(name):
    for source in ({"value": "/tmp/a"}, {"valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}}):
        with refused(f"{name} is refused"):
            render(extraEnv=[{"name": name} | source])


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"extraEnvFrom": [{"secretRef": {"name": "a"}}]}, "needs a prefix"),
        ({"extraEnvFrom": [{"prefix": "L", "secretRef": {"name": "a"}}]}, "needs a prefix"),
        ({"extraEnvFrom": [{"prefix": "LD_", "secretRef": {"name": "a"}}]}, "needs a prefix"),
        ({"layout": "standalone", "replicaCount": 3}, "is one node"),
        ({"persistence": {"size": "1Ti"}, "storage": {"size": "2Ti"}}, "not both"),
        ({"listeners": {"external": {"domain": "example.com"}}}, "needs a type"),
        ({"listeners": {"rest": {"port": 443}}}, "rest needs a type"),
        ({"listeners": {"rest": {"type": "LoadBalancer"}}}, "rest.hosts must"),
        ({"listeners": {"rest": {"type": "ClusterIP", "sourceRanges": ["192.0.2.0/24"]}}}, "needs the type"),
        (
            {"listeners": {"rest": {"type": "ClusterIP"}}, "config": {"rest": {"enabled": False}}},
            "the chart sets",
        ),
        (
            {"replicaCount": 2, "listeners": {"external": {"type": "LoadBalancer", "addresses": ["a"]}}},
            "rivven-1",
        ),
        ({"replicaCount": 3, "config": {"node": {"id": 7}}}, "the chart sets"),
        ({"replicaCount": 3, "config": {"listeners": [{"advertised": "a:1"}]}}, "address of its own"),
        ({"apply": EVERYTHING["apply"]}, "admin.existingSecret"),
    ],
)
@pytest.mark.slow_variants
def test_helm_chart_refuses_values_that_cannot_work(values, reason):
    with refused(reason):
        render(**values)


@pytest.mark.slow
def test_helm_chart_uses_zones_as_racks_where_kubernetes_exposes_them():
    assert "RIVVEN_NODE__RACK" in json.dumps(container(render("--kube-version=1.31", replicaCount=3)))
    assert "RIVVEN_NODE__RACK" not in json.dumps(container(render(replicaCount=3, rack={"enabled": False})))
    with refused("needs Kubernetes 1.35"):
        render("--kube-version=1.31", replicaCount=3, rack={"enabled": True})


def test_helm_chart_keeps_string_values_as_strings_and_fits_a_long_release_name():
    text = 'a"\n---\nkind: Role\n{{ fail "b" }} #'
    made = render(
        release="r" * 53,
        replicaCount=11,
        podAnnotations={"note": text},
        listeners={"external": NODE_PORT["external"] | {"annotations": {"note": text}}},
        apply={"resources": {"roles": [{"name": "a", "description": text}]}},
    )
    [stateful] = of_kind(made, "StatefulSet")
    name = stateful["metadata"]["name"]
    assert len(name) <= 52
    assert all(
        len(item["metadata"]["name"]) <= 63 for item in of_kind(made, "Service") + of_kind(made, "Job")
    )
    assert stateful["spec"]["template"]["metadata"]["annotations"]["note"] == text
    assert made[f"Service/{name}-10"]["metadata"]["annotations"] == {"note": text}
    applied = yaml.safe_load(made[f"ConfigMap/{name}-apply"]["data"]["resources.yaml"])
    assert applied["roles"][0]["description"] == text


@pytest.mark.slow
def test_rendering_the_chart_without_cluster_access_replaces_no_secret():
    generated = of_kind(render(**EVERYTHING), "Secret")
    assert len(generated) == 5 and all(secret["immutable"] for secret in generated)
    (_, text), _ = blocks(ROOT / "docs/operate/kubernetes.md", "Argo CD and helm template")
    made = render(**yaml.safe_load(text))
    assert made == render(environment=os.environ, **yaml.safe_load(text)), "a second run of Helm differs"
    assert not secrets(made)
    assert mounted_secrets(made) == ["rivven-tls", "kafka-admin", "kafka-cluster"]
    assert f"*.{NODES}" in made["Certificate/rivven"]["spec"]["dnsNames"]


@pytest.mark.slow
def test_helm_chart_takes_bucket_credentials_from_a_secret():
    [(_, text)] = blocks(ROOT / "docs/operate/tiered-storage.md", "On Kubernetes")
    values = yaml.safe_load(text)
    made = render(**values)
    [remote] = [written["storage"]["remote"] for written in configurations(made)]
    assert remote == values["config"]["storage"]["remote"] | {
        key: f"file:/etc/rivven-remote/{key}" for key in ("access_key_id", "secret_access_key")
    }
    assert "kafka-s3" in mounted_secrets(made)
    assert "/etc/rivven-remote" in [each["mountPath"] for each in pod(made)["containers"][0]["volumeMounts"]]
    with refused("extraEgress"):
        render(**values | {"networkPolicy": {}})
    render(config={"storage": {"remote": {"folder": "/mnt/backup"}}})  # A folder needs no egress.
    with refused("needs config.storage.remote"):
        render(remote=values["remote"])


def test_scaling_the_chart_up_keeps_the_secrets_and_restarts_no_pod(namespace):
    one = namespace.install()
    five = namespace.install(replicaCount=5)
    assert claims(one) == ["data", "keys"] and len(secrets(one)) == 4
    assert secrets(five) == secrets(one)
    assert five[SET]["spec"] == one[SET]["spec"] | {"replicas": 5}
    verify(five, x509.DNSName(f"rivven-4.{NODES}"))


@pytest.mark.slow
def test_helm_chart_issues_a_certificate_for_a_new_address_from_the_same_ca(namespace):
    before = secrets(namespace.install())
    made = namespace.install(listeners={"external": {"type": "LoadBalancer", "domain": "example.com"}})
    assert secrets(made)["rivven-certificate"]["ca.crt"] == before["rivven-certificate"]["ca.crt"]
    assert "immutable" not in made["Secret/rivven-certificate"]
    verify(made, x509.DNSName("rivven-0.example.com"))


@pytest.mark.parametrize("name", ["rivven-cluster", "rivven-authority"])
@pytest.mark.slow
def test_helm_chart_does_not_regenerate_a_deleted_secret(namespace, name):
    namespace.install()
    del namespace[f"Secret/{name}"]
    with refused(f"{name} is gone"):
        namespace.install()


@pytest.mark.slow
def test_helm_chart_asks_the_brokers_before_an_upgrade_only_while_one_is_ready(namespace):
    guard = "Job/rivven-guard"
    assert guard not in namespace.install() and guard not in namespace.install()
    namespace[SET]["status"] = {"readyReplicas": 1}
    assert namespace.install()[guard]["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade"
    namespace[SET]["status"] = {"readyReplicas": 1}
    assert "RIVVEN_LOSSES_ONLY=1 rivven" in str(namespace.install()[guard]["spec"])
    namespace[SET]["status"] = {"readyReplicas": 1}
    assert guard not in namespace.install(restartCheck={"enabled": False})


@pytest.mark.slow
def test_helm_chart_drains_only_on_scale_down_and_reuses_no_old_claim_on_scale_up(namespace):
    def hooks(**values):
        job = namespace.install(**values)["Job/rivven-drain"]
        return job["metadata"]["annotations"]["helm.sh/hook"]

    assert hooks(replicaCount=3) == hooks(replicaCount=5) == "pre-rollback"
    assert hooks(replicaCount=3) == "pre-upgrade,pre-rollback"
    assert "cluster shrink --to 3 " in " ".join(container(namespace, "Job/rivven-drain")["args"])
    assert "--if-installed" not in container(namespace, "Job/rivven-drain")["args"]
    assert "--if-installed" in container(render(replicaCount=3), "Job/rivven-drain")["args"]
    with refused("data-rivven-3 and keys-rivven-3 are left"):
        hooks(replicaCount=4)
    with refused("Draining needs the password"):
        hooks(users={"existingSecret": "own"})
    with refused("cannot become standalone"):
        hooks(layout="standalone")
    assert hooks() == "pre-upgrade,pre-rollback"


@pytest.mark.slow
def test_helm_chart_reinstall_finds_its_volumes_and_secrets(namespace):
    before = namespace.install(replicaCount=3)
    with refused("would start on empty ones"):
        namespace.install(replicaCount=3, nameOverride="kafka")
    namespace.uninstall()
    with refused("No pod would use the claim data-rivven-1"):
        namespace.install()
    with refused("The keys are in the claim"):
        namespace.install(replicaCount=3, keys={"enabled": False})
    after = namespace.install(replicaCount=3)
    assert after[SET] == before[SET]
    for name in ("rivven-cluster", "rivven-admin", "rivven-authority"):
        assert secrets(after)[name] == secrets(before)[name]


def test_helm_chart_reuses_secrets_created_for_a_standalone_broker(namespace):
    for name in ("rivven-tls", "rivven-users"):
        namespace.add("Secret", name)
    made = namespace.install()
    assert not secrets(made) and mounted_secrets(made) == ["rivven-tls", "rivven-users"]
    assert configurations(made)[0]["listeners"][0]["advertised"] == "rivven:9092"


@pytest.mark.slow
def test_upgrading_a_release_of_the_first_chart_version_keeps_its_layout(first_chart):
    upgraded, reinstalled = render(listeners={"ipv6": False}), render()
    for plain in (upgraded, reinstalled):
        made = first_chart.install()
        assert made[SET]["spec"] == plain[SET]["spec"] and made.keys() == plain.keys()
        assert configurations(made) == configurations(plain)
        del first_chart[SET]


@pytest.mark.parametrize(
    "values",
    [
        {"replicaCount": 3},
        {"persistence": {"size": "1Ti"}},
        {"fullnameOverride": "kafka"},
        {"service": {"type": "LoadBalancer"}},
        {"networkPolicy": {"enabled": False}},
    ],
    ids=lambda values: next(iter(values)),
)
@pytest.mark.slow
def test_helm_chart_refuses_an_upgrade_with_a_value_that_its_first_version_ignored(first_chart, values):
    [name] = values
    with refused(name):
        first_chart.install(**values)
    with refused(name):
        render("--is-upgrade", **values)


@pytest.mark.slow
def test_standalone_helm_release_gains_a_key_volume_and_grows_step_by_step(first_chart):
    values = {"layout": "standalone", "keys": {"enabled": True}}
    with refused("cascade=orphan"):
        first_chart.install(**values)
    del first_chart[SET]
    with refused("not on the new volume yet"):
        first_chart.install(**values, config={"storage": {"encryption": {"enabled": True}}})
    assert claims(first_chart.install(**values)) == ["data", "keys"]
    with refused("cascade=orphan"):
        first_chart.install(layout="cluster")
    del first_chart[SET]
    with refused("cluster of one first"):
        first_chart.install(layout="cluster", replicaCount=3)
    first_chart.install(layout="cluster")
    made = first_chart.install(replicaCount=3)
    assert configurations(made)[0]["node"] == {"id": 1}
    assert mounted_secrets(made) == ["rivven-tls", "rivven-users", "rivven-cluster"]


def selects(selector, labels):
    listed = all(labels.get(term["key"]) in term["values"] for term in selector.get("matchExpressions", ()))
    return listed and selector.get("matchLabels", selector).items() <= labels.items()


def selecting(made, name, labels):
    """The objects that select a pod."""
    labels = labels | {"statefulset.kubernetes.io/pod-name": name}
    fields = {"Service": "selector", "PodDisruptionBudget": "selector", "NetworkPolicy": "podSelector"}
    return {
        key
        for key, item in made.items()
        if item["kind"] in fields and selects(item["spec"][fields[item["kind"]]], labels)
    }


@pytest.mark.slow
def test_helm_chart_selectors_match_only_its_own_pods_including_those_of_older_releases(namespace):
    named, services = {"app.kubernetes.io/name": "rivven"}, {"Service/rivven", "Service/rivven-nodes"}
    everything = services | {"NetworkPolicy/rivven", "PodDisruptionBudget/rivven"}
    for made in (namespace.install(replicaCount=3), render(replicaCount=3, strictSelectors=True)):
        assert not selecting(made, "other-0", named)
        assert selecting(made, "rivven-2", made[SET]["spec"]["template"]["metadata"]["labels"]) == everything
        assert made[SET]["spec"]["selector"] == {"matchLabels": named}
    unknown = render(replicaCount=3)
    assert selecting(unknown, "rivven-2", named) == everything
    assert selecting(unknown, "other-0", named) == services
    assert not selecting(render(), "other-0", named)


@pytest.mark.slow
def test_global_chart_values_apply_but_keep_the_storage_class_of_a_running_release(namespace):
    def classes(made):
        return [claim["spec"].get("storageClassName") for claim in made[SET]["spec"]["volumeClaimTemplates"]]

    shared = {
        "imageRegistry": "mirror:5000/a",
        "imagePullSecrets": ["a", {"name": "b"}],
        "storageClass": "fast",
    }
    values = {"global": shared, "layout": "cluster", "image": {"repository": "example.com/b/c", "tag": "1"}}
    made = render(**values, imagePullSecrets=[{"name": "a"}], keys={"storageClass": "apart"})
    for name in (SET, "Job/rivven-drain", "Job/rivven-check"):
        assert container(made, name)["image"] == "mirror:5000/a/b/c:1"
        assert pod(made, name)["imagePullSecrets"] == [{"name": "a"}, {"name": "b"}]
    assert classes(made) == ["fast", "apart"]
    assert classes(render(**{"global": {"defaultStorageClass": "-"}})) == [""]
    assert classes(namespace.install(**values, ignoreGlobal=list(shared))) == [None, None]
    assert container(namespace)["image"] == "example.com/b/c:1"
    assert classes(namespace.install(**values)) == classes(render("--is-upgrade", **values)) == [None, None]


@pytest.mark.slow
def test_helm_chart_applies_labels_image_digest_service_account_sidecars_and_alerts():
    digest, sidecar = f"sha256:{'a' * 64}", {"name": "logs", "image": "logs"}
    first = {"name": "first", "image": "first", "securityContext": {"readOnlyRootFilesystem": False}}
    made = render(
        **EVERYTHING,
        commonLabels={"team": "7"},
        image={"digest": digest},
        serviceAccount={"name": "own"},
        sidecars=[sidecar],
        initContainers=[first],
        prometheusRule={"enabled": True, "labels": {"release": "watch"}},
    )
    pods = [item["spec"]["template"] for item in (made[SET], *of_kind(made, "Job"))]
    assert all(item["metadata"]["labels"].pop("team") == "7" for item in (*made.values(), *pods))
    assert '"team"' not in json.dumps(made), "no selector and no claim has a label that may change"
    assert {each["spec"]["containers"][0]["image"] for each in pods} == {f"rivven@{digest}"}
    assert pod(made)["serviceAccountName"] == "own" and "ServiceAccount/own" in made
    assert pod(made)["containers"][1:] == [sidecar | {"securityContext": container(made)["securityContext"]}]
    assert pod(made)["initContainers"] == [first]
    rules = made["PrometheusRule/rivven"]
    assert rules["spec"] == yaml.safe_load((ROOT / "k8s/monitoring/alerts.yaml").read_text())["spec"]
    assert rules["metadata"]["labels"]["release"] == "watch"
    made = render(serviceAccount={"create": False, "name": "given"})
    assert pod(made)["serviceAccountName"] == "given" and not of_kind(made, "ServiceAccount")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ("config: {loging: {level: debug}}", "loging"),
        ("config: {logging: {level: loud}}", "level"),
        ("config: {broker: {log.retention.hour: 1}}", "log.retention.hour"),
        ("config: {broker: {num.partitions: 0}}", "num.partitions"),
        ("config: {limits: {idle_timeout_secs: soon}}", "idle_timeout_secs"),
        ("config: {broker: {default.replication.factor: 3}}", "needs layout: cluster"),
        ("config: {listeners: [{name: a, bind: 'a:1', protocol: PLAINTEXT}]}", "without a password"),
        ("config: {metrics: {enabled: true, bind: '0.0.0.0:1'}}", "loopback"),
        ("config: {metrics: {enabled: true, bind: ':1'}}", "loopback"),
        ("persistence: {size: 100}", "at least 320Mi"),
        ("storage: {size: 0.3G}", "at least 320Mi"),
        ("config: {broker: {log.dir.reserve.bytes: 20GB}}", "at least 20544Mi"),
        ("keys: {enabled: true, size: 1}", "keys.size"),
        ("resources: {limits: {memory: 512m}}", "at least 128Mi"),
        ("resources: {limits: {memory: 256Mi}}", "less than resources.requests"),
        ("sidecars: [{name: rivven, image: a}]", "rivven is taken"),
        ("config: {admin: {trusted_proxies: [10.0.0.2], tls_ends_at_proxy: true}}", "the kubelet's probes"),
        ("config: {server: {tls: {client_auth: required}}}", "probes. Use optional"),
        ("config: {admin: {tls: {client_auth: Required}}}", "probes. Use optional"),
        ("extraEnv: [{name: RIVVEN_SERVER__TLS__CLIENT_AUTH, value: required}]", "probes. Use optional"),
    ],
)
def test_helm_chart_refuses_values_that_would_stop_a_broker(values, reason):
    with refused(reason):
        render(**yaml.safe_load(values))


@pytest.mark.slow
def test_helm_chart_values_schema_accepts_what_the_broker_accepts(tmp_path):
    spellings = """
        logging: {level: WARN}
        node: {rack: 7}
        auth: {mechanism: scram-sha-512}
        server: {tls: {min_version: 1.3}}
        admin: {console: "No"}
        cluster: {balance: off, voters: "5"}
        limits: {idle_timeout_secs: 5m}
        listeners: [{name: a, bind: "a:1", protocol: tls}]
        broker: {log.retention.ms: 7d, log.cleanup.policy: [compact, delete], auto.create.topics.enable: "on"}
        tracing:
    """
    settings = {name: each.default for name, each in BROKER_SETTINGS.items() if not each.file_key}
    sample = load(ROOT / "config/production.yaml", {}).model_dump(mode="json", by_alias=True)
    render(config=sample | {"broker": settings})
    made = render(layout="cluster", config=yaml.safe_load(spellings))
    [text] = made["ConfigMap/rivven-check"]["data"].values()
    assert text == made["ConfigMap/rivven-nodes-config"]["data"]["rivven-0.yaml"]
    (tmp_path / "rivven.yaml").write_text(text)
    assert load(tmp_path / "rivven.yaml", {}).logging.level == "warning"


@pytest.mark.slow
def test_helm_chart_drain_job_needs_no_running_cluster_unless_a_node_is_removed(tmp_path):
    args = container(render(replicaCount=3), "Job/rivven-drain")["args"]
    assert args[-1] == "/etc/rivven-nodes/rivven-3.yaml"
    args[1], args[-1] = f"https://127.0.0.1:{free_port()}", tmp_path / "rivven-3.yaml"
    printed = run(RIVVEN, *args, env=os.environ | {"XDG_CONFIG_HOME": str(tmp_path)}, cwd=tmp_path)
    assert "no node has a higher id than 3" in printed


@pytest.mark.slow
@pytest.mark.parametrize(
    "values",
    [
        "config: {server: {tls: {client_auth: optional}}}",
        "config: {server: {tls: {client_auth: required}}, admin: {tls: {cert_path: a, key_path: b}}}",
        """
        config: {server: {tls: {client_auth: required}}}
        extraEnv: [{name: RIVVEN_SERVER__TLS__CLIENT_AUTH, value: optional}]
        """,
    ],
    ids=["optional", "own settings", "variable"],
)
def test_helm_chart_accepts_client_certificates_that_the_admin_api_does_not_require(values):
    values = yaml.safe_load(values)
    [config] = configurations(render(**values))
    assert config["server"]["tls"]["client_auth"] == values["config"]["server"]["tls"]["client_auth"]


def test_helm_chart_keeps_a_browser_on_one_node_and_lets_a_start_take_longer():
    def affinity(**service):
        return render(replicaCount=3, service=service)["Service/rivven"]["spec"].get("sessionAffinity")

    assert affinity() == affinity(type="LoadBalancer", sessionAffinity="ClientIP") == "ClientIP"
    assert affinity(type="LoadBalancer") is None
    probe = {"periodSeconds": 10, "failureThreshold": 2_000_000}
    made = render(replicaCount=3, service={"sessionAffinity": "None"}, startupProbe=probe)
    assert made["Service/rivven"]["spec"]["sessionAffinity"] == "None"
    assert probe.items() <= container(made)["startupProbe"].items()


@pytest.mark.slow
def test_helm_chart_guard_trusts_the_authority_while_the_certificate_is_deleted(namespace):
    def trusted():
        made = namespace.install(restartCheck={"enabled": True})
        [source] = [
            each["secret"] for each in pod(made, "Job/rivven-guard")["volumes"] if each["name"] == "tls"
        ]
        [item] = source["items"]
        return source["secretName"], secrets(made)[source["secretName"]][item["key"]]

    _, authority = trusted()
    assert trusted() == ("rivven-certificate", authority)
    del namespace["Secret/rivven-certificate"]
    assert trusted() == ("rivven-authority", authority)


def notes(namespace, **values):
    command = [program("helm"), "install", "rivven", CHART, "-n=default", "--dry-run=server", "--values=-"]
    command += ["--disable-openapi-validation", "--take-ownership"]
    return run(*command, input=json.dumps(values), env=namespace.environment).partition("NOTES:")[2]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layout", "ready", "broken"),
    [
        ("cluster", [True, True, True], None),
        ("cluster", [False, True, True], "rivven-0"),
        ("cluster", [False, False, False], "rivven-0 rivven-1 rivven-2"),
        ("standalone", [False], "rivven-0"),
    ],
)
def test_helm_chart_notes_name_the_pods_that_were_not_ready(namespace, layout, ready, broken):
    values = {"layout": layout, "replicaCount": len(ready)}
    assert "not ready" not in notes(namespace, **values)
    namespace.install(**values)
    namespace[SET]["status"] = {"readyReplicas": sum(ready)}
    for index, is_ready in enumerate(ready):
        namespace.add("Pod", f"rivven-{index}")
        namespace[f"Pod/rivven-{index}"]["status"] = {
            "conditions": [{"type": "Ready", "status": str(is_ready)}]
        }
    printed = notes(namespace, **values)
    assert ("WARNING: a pod was not ready" in printed) == bool(broken)
    assert re.findall("delete pod (.*) --wait=false", printed) == ([broken] if broken else [])


DIAGNOSTIC = {"diagnosticMode": {"enabled": True}}


@pytest.mark.slow
def test_diagnostic_mode_keeps_the_volumes_and_has_no_broker_job_or_port_for_clients():
    own_list = {"name": "RIVVEN_SECURITY__IP_ALLOWLIST__CIDRS", "value": "10.0.0.0/8"}
    values = EVERYTHING | {"restartCheck": {"enabled": True}, "extraEnv": [own_list]}
    usual, made = render(**values), render(**values, **DIAGNOSTIC)
    assert len(of_kind(usual, "Job")) == 4 and not of_kind(made, "Job")
    assert not any("helm.sh/hook" in item["metadata"].get("annotations", {}) for item in made.values())
    assert configurations(made) == configurations(usual) and claims(made) == claims(usual)
    assert pod(made)["volumes"] == pod(usual)["volumes"]
    assert container(made)["volumeMounts"] == container(usual)["volumeMounts"]
    assert container(made)["command"][0] == "sh" and not [key for key in container(made) if "Probe" in key]
    assert of_kind(made, "Service") == of_kind(usual, "Service"), "a load balancer keeps its address"
    targets = {port["targetPort"] for each in of_kind(made, "Service") for port in each["spec"]["ports"]}
    assert targets == {"kafka", "admin", "peers", "external", "rest"}, "a number would reach any pod"
    assert [port["name"] for port in container(made)["ports"]] == ["peers"]
    [allowed] = [each["value"] for each in container(made)["env"] if each["name"] == own_list["name"]]
    assert allowed == "127.0.0.1,::1,$(DIAGNOSTIC_POD_IP)"


@pytest.mark.slow
def test_upgrade_that_ends_diagnostic_mode_waits_for_no_broker_and_removes_no_node(namespace):
    def upgrade_jobs():
        jobs = of_kind(namespace.install(**values), "Job")
        return [job["metadata"]["name"] for job in jobs if "upgrade" in str(job["metadata"]["annotations"])]

    values = {"replicaCount": 5, "apply": EVERYTHING["apply"], "restartCheck": {"enabled": True}}
    namespace.install(**values)
    with refused("No node can be drained"):
        namespace.install(replicaCount=3, **DIAGNOSTIC)
    namespace.install(**values, **DIAGNOSTIC)
    with refused("No node can be drained"):
        namespace.install(replicaCount=3)
    assert "delete pod -l rivven.io/diagnostic," in notes(namespace, **values)
    assert not upgrade_jobs()
    assert sorted(upgrade_jobs()) == ["rivven-apply", "rivven-guard"]


def test_helm_chart_notes_explain_how_to_connect(namespace):
    command = [program("helm"), "install", "rivven", CHART, "-n=default", "--dry-run=client", "--values=-"]
    command.append("--disable-openapi-validation")
    printed = run(*command, input=json.dumps(EVERYTHING), env=namespace.environment).partition("NOTES:")[2]
    for text in ("secret rivven-admin", "rivven.default.svc.cluster.local:9092", "rivven-2.example.com:9095"):
        assert text in printed


@pytest.mark.nightly
def test_rendered_chart_manifests_are_valid_for_kubernetes():
    import kubernetes_validate

    for manifest in render(**EVERYTHING).values():
        if manifest["kind"] != "ServiceMonitor":
            kubernetes_validate.validate(manifest, "1.33", strict=True)
