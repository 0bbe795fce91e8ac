"""The manifests as documents: their schemas, what their selectors select, and the chart beside the base."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
import yaml

from rivven import __version__
from rivven.config.load import load
from tests.architecture.source import ROOT
from tests.deployment.programs import by_name, kustomize, program, required, run
from tests.deployment.sites import Site

# The first run may compile Go programs.
pytestmark = [pytest.mark.medium, pytest.mark.interop, pytest.mark.timeout(900)]

KUBERNETES = "1.33"
CUSTOM = {"Certificate", "Issuer", "ServiceMonitor", "PrometheusRule"}


@pytest.fixture(scope="module", params=["base", "three-nodes"])
def site(request, tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("site"), request.param)
    site.apply()
    return site


@pytest.mark.nightly
def test_kustomize_manifests_are_valid_for_kubernetes(site):
    import kubernetes_validate

    for manifest in site.manifests.values():
        if manifest["kind"] not in CUSTOM:
            kubernetes_validate.validate(manifest, KUBERNETES, strict=True)
    broken = site.manifests["StatefulSet/rivven"] | {"spec": {"replicas": "many"}}
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(broken, KUBERNETES, strict=True)


@pytest.mark.nightly
def test_kubernetes_custom_resources_pass_strict_decoding_by_their_upstream_go_types(site, tmp_path):
    checker = tmp_path / "checker"
    run(
        required("go"),
        "build",
        "-buildvcs=false",
        "-o",
        checker,
        cwd=Path(__file__).with_name("resource_types"),
    )
    for kind in CUSTOM:
        assert site.of_kind(kind)
        for manifest in site.of_kind(kind):
            run(checker, input=json.dumps(manifest))
            with pytest.raises(AssertionError, match="unknown field"):
                run(checker, input=json.dumps(manifest | {"spec": {"secretname": "misspelt"}}))


def test_broker_pod_runs_as_non_root_with_minimal_privileges(site):
    pod = site.stateful_set["template"]["spec"]
    assert pod["securityContext"]["runAsNonRoot"] and pod["securityContext"]["runAsUser"] == 1000
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    [container] = pod["containers"]
    assert container["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }
    assert not any("subPath" in mount for mount in container["volumeMounts"]), "it would not follow renewals"


def test_services_and_network_policies_select_only_broker_pods(site):
    for policy in site.of_kind("NetworkPolicy"):
        assert policy["spec"]["podSelector"] == site.stateful_set["selector"]
    _dns, own = site.manifests["NetworkPolicy/rivven"]["spec"]["egress"]
    assert own["to"] == [{"podSelector": site.stateful_set["selector"]}]
    for service in site.of_kind("Service"):
        name, wanted = service["metadata"]["name"], service["spec"]["selector"].items()
        selected = [pod.name for pod in site.pods.values() if wanted <= pod.labels.items()]
        assert selected == ([name] if name in site.pods else list(site.pods))


def test_network_policy_lets_dns_queries_reach_a_cache_on_the_node(site):
    dns = site.manifests["NetworkPolicy/rivven"]["spec"]["egress"][0]
    assert dns == {"ports": [{"port": 53, "protocol": "UDP"}, {"port": 53, "protocol": "TCP"}]}


def test_manifests_bind_both_address_families_and_accept_an_ipv6_pod_address(site, tmp_path, monkeypatch):
    pod = next(iter(site.pods.values()))
    monkeypatch.setattr(pod, "address", "fd00:10:244::7")
    monkeypatch.setattr(pod, "localised", lambda text: text)
    [files] = [each["data"] for each in site.of_kind("ConfigMap") if "rivven.yaml" in each["data"]]
    (tmp_path / "rivven.yaml").write_text(files["rivven.yaml"])
    config = load(tmp_path / "rivven.yaml", pod.environment())
    assert [config.listeners[0].bind, config.admin.bind] == [":9092", ":9094"]
    assert config.cluster is None or config.cluster.listener.bind == ":9393"
    assert pod.address in config.admin.own_names


def test_manifests_allow_peer_traffic_and_let_no_host_failure_or_drain_stop_two_brokers(tmp_path):
    site = Site(tmp_path)
    brokers, pod = site.stateful_set["selector"], site.stateful_set["template"]["spec"]
    assert site.manifests["PodDisruptionBudget/rivven"]["spec"] == {"maxUnavailable": 1, "selector": brokers}
    [apart] = pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert apart == {"topologyKey": "kubernetes.io/hostname", "labelSelector": brokers}
    assert site.manifests["Service/rivven-nodes"]["spec"]["publishNotReadyAddresses"]
    assert site.manifests["Service/rivven"]["spec"]["sessionAffinity"] == "ClientIP"
    for direction, side in (("ingress", "from"), ("egress", "to")):
        rules = [
            rule for policy in site.of_kind("NetworkPolicy") for rule in policy["spec"].get(direction, ())
        ]
        assert [rule[side] for rule in rules if {"port": "peers"} in rule["ports"]] == [
            [{"podSelector": brokers}]
        ]


def chart(*arguments, release="rivven", **options):
    return by_name(run(program("helm"), "template", release, ROOT / "k8s/chart", *arguments, **options))


def test_default_helm_chart_equals_the_kustomize_base():
    # To restart the pod for a new configuration, kustomize puts a hash into a name, and Helm an annotation.
    base = json.loads(re.sub(r"rivven-config-\w+", "rivven-config", json.dumps(kustomize(ROOT / "k8s/base"))))
    # A release may be named after another product, so only the chart needs a second label.
    made = json.dumps(chart("--set=strictSelectors=true"))
    made = json.loads(made.replace(', "rivven.io/broker-of": "rivven"', ""))
    template = made["StatefulSet/rivven"]["spec"]["template"]
    assert list(template["metadata"].pop("annotations")) == ["checksum/config"]
    for files in (manifests["ConfigMap/rivven-config"]["data"] for manifests in (base, made)):
        files["rivven.yaml"] = yaml.safe_load(files["rivven.yaml"])
    assert made == base
    assert template["spec"]["containers"][0]["image"] == f"rivven:{__version__}"


def test_diagnostic_component_makes_the_pods_of_the_charts_diagnostic_mode(tmp_path):
    overlay = "{resources: [../k8s/base], components: [../k8s/diagnostic]}"
    own, charts = (
        made["StatefulSet/rivven"]["spec"]["template"]
        for made in (Site(tmp_path, overlay=overlay).manifests, chart("--set=diagnosticMode.enabled=true"))
    )
    assert (
        own["metadata"]["labels"]["rivven.io/diagnostic"]
        == charts["metadata"]["labels"]["rivven.io/diagnostic"]
    )
    [container], [charts_container] = own["spec"]["containers"], charts["spec"]["containers"]
    assert not container.pop("ports", None)
    # The pod's own name also leads to its address. A variable must come before its use.
    allowlist, charts_allowlist = (
        [each for each in one["env"] if "_IP" in each["name"]] for one in (container, charts_container)
    )
    assert allowlist == charts_allowlist and len(allowlist) == 3
    assert container | {"env": None} == charts_container | {"env": None}


def test_every_helm_chart_value_changes_the_rendered_manifests(tmp_path):
    values = {
        "image": {"repository": "own", "tag": "new"},
        "storage": {"size": "1Ti", "className": "fast"},
        "resources": {"limits": {"memory": "8Gi"}},
        "config": {"broker": {"log.retention.bytes": 50_000_000_000}, "admin": {"names": ["console"]}},
    }
    made = chart("--values=-", release="events", input=json.dumps(values))
    spec = made["StatefulSet/events"]["spec"]
    [container], claim = spec["template"]["spec"]["containers"], spec["volumeClaimTemplates"][0]["spec"]
    assert (container["image"], container["resources"]["limits"]) == ("own:new", {"memory": "8Gi"})
    assert (claim["storageClassName"], claim["resources"]["requests"]) == ("fast", {"storage": "1Ti"})
    (tmp_path / "rivven.yaml").write_text(made["ConfigMap/events-config"]["data"]["rivven.yaml"])
    config = load(tmp_path / "rivven.yaml", {})
    assert config.broker["log.retention.bytes"] == 50_000_000_000
    assert config.admin_names == {"events", "console"}


def test_common_chart_values_reach_the_pod_spec():
    for_pod = {
        "imagePullSecrets": [{"name": "registry"}],
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "brokers", "operator": "Exists"}],
        "affinity": {"nodeAffinity": {}},
        "priorityClassName": "high",
    }
    values = for_pod | {
        "image": {"pullPolicy": "Always"},
        "podAnnotations": {"scrape": "true"},
        "podLabels": {"team": "7"},
        "extraEnv": [{"name": "A", "value": "1"}],
        "extraVolumes": [{"name": "keys", "persistentVolumeClaim": {"claimName": "keys"}}],
        "extraVolumeMounts": [{"name": "keys", "mountPath": "/keys"}],
        "service": {"type": "LoadBalancer", "annotations": {"internal": "true"}},
        "tls": {"existingSecret": "own-tls"},
        "users": {"existingSecret": "own-users"},
        "networkPolicy": {"enabled": False},
    }
    made = chart("--values=-", input=json.dumps(values))
    template, service = made["StatefulSet/rivven"]["spec"]["template"], made["Service/rivven"]
    pod, [container] = template["spec"], template["spec"]["containers"]
    assert {key: pod[key] for key in for_pod} == for_pod
    assert template["metadata"]["annotations"]["scrape"] == "true"
    assert template["metadata"]["labels"] == {
        "app.kubernetes.io/name": "rivven",
        "rivven.io/broker-of": "rivven",
        "team": "7",
    }
    assert container["imagePullPolicy"] == "Always"
    assert container["env"][-1:] == values["extraEnv"]
    assert container["volumeMounts"][-1:] == values["extraVolumeMounts"]
    assert pod["volumes"][-1:] == values["extraVolumes"]
    secrets = [volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume]
    assert secrets == ["own-tls", "own-users"]
    assert service["spec"]["type"] == "LoadBalancer"
    assert service["metadata"]["annotations"] == {"internal": "true"}
    assert "NetworkPolicy/rivven" not in made


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ("replicas: 3", "replicas"),
        ("apply: {resources: {topics: [{name: 010}]}}", "name"),
        ("replicaCount: 0", "replicaCount"),
        ("persistence: {enabled: false}", "persistence"),
        ("serviceMonitor: {scheme: http}", "scheme"),
        ('fullnameOverride: "a\\nb: c"', "fullnameOverride"),
        ("listeners: {external: {type: NodePort, addresses: ['a b']}}", "addresses"),
        ("extraEnv: [{name: PATH=/tmp, value: a}]", "extraEnv"),
        ("storage: {storageClass: fast}", "storageClass"),
        ("image: {tag: true}", "tag"),
        ("extraEnv: [{name: A, value: 1}]", "value"),
        ("podLabels: {app.kubernetes.io/name: other}", "podLabels"),
    ],
)
@pytest.mark.slow_variants
def test_a_value_that_the_chart_cannot_apply_is_refused(values, named):
    with pytest.raises(AssertionError, match=f"(?s)schema.*{named}"):
        chart("--values=-", input=values)


@pytest.mark.parametrize(
    ("written", "tag"),
    [
        ("20261226", "20261226"),
        ("2026-12-26", "2026-12-26"),
        ("'1.10'", "1.10"),
        ("1.5", "1.5"),
        ("null", __version__),
    ],
)
@pytest.mark.nightly_variants
def test_helm_chart_keeps_numeric_looking_strings_as_strings(written, tag):
    values = (
        f"{{image: {{tag: {written}}}, storage: {{size: 50000000000, className: '1'}}, global: {{a: b}}}}"
    )
    spec = chart("--values=-", release="on", input=values)["StatefulSet/on"]["spec"]
    assert spec["template"]["spec"]["containers"][0]["image"] == f"rivven:{tag}"
    claim = spec["volumeClaimTemplates"][0]["spec"]
    assert (claim["storageClassName"], claim["resources"]["requests"]) == ("1", {"storage": "50000000000"})


def test_kubernetes_readme_warns_against_kustomize_name_prefixes_and_suffixes():
    assert "Do not set `namePrefix` or `nameSuffix`" in (ROOT / "k8s/README.md").read_text()
