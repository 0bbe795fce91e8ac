"""`helm install`, `upgrade` and `rollback` against a real API server, while the brokers are down."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.architecture.source import ROOT
from tests.deployment.control_plane import HelmFailed, control_plane
from tests.deployment.programs import by_name, program, run
from tests.shipped.earlier import THIRD_RELEASE, export

pytestmark = [pytest.mark.nightly, pytest.mark.interop, pytest.mark.no_fork, pytest.mark.timeout(900)]

CHART, OWN = ROOT / "k8s/chart", "rivven.io/broker-of"
THREE = {"layout": "cluster", "replicaCount": 3, "drain": {"timeoutSeconds": 1}}
FIVE = THREE | {"replicaCount": 5}


@pytest.fixture
def plane(tmp_path):
    with control_plane(tmp_path) as plane:
        yield plane


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    directory = tmp_path_factory.mktemp("released") / THIRD_RELEASE
    if not export(THIRD_RELEASE, directory):
        pytest.skip(f"this checkout lacks the history with commit {THIRD_RELEASE}")
    return directory


def stateful_set(plane):
    return plane.request("GET", "statefulsets/rivven")["spec"]


def secrets(plane):
    return {name: item["data"] for name, item in plane.objects("secrets").items() if "helm" not in name}


def state(plane):
    return stateful_set(plane), secrets(plane), plane.request("GET", "configmaps/rivven-nodes-config")["data"]


def selectors(plane):
    return [
        plane.request("GET", f"services/{name}")["spec"]["selector"] for name in ("rivven", "rivven-nodes")
    ]


def test_helm_rollback_needs_a_running_cluster_only_to_remove_nodes(plane):
    topics = {"apply": {"wait": False, "resources": {"topics": [{"name": "orders"}]}}}
    plane.helm("install", "rivven", CHART, **THREE, **topics)
    first, jobs = state(plane), plane.objects("jobs").keys()
    more = {"commonLabels": {"team": "a"}, "sidecars": [{"name": "logs", "image": "logs"}]}
    plane.helm("upgrade", "rivven", CHART, **THREE, **topics, **more, image={"digest": f"sha256:{'0' * 64}"})
    assert not plane.logs and state(plane) != first and plane.objects("jobs").keys() != jobs
    assert all(OWN in selector for selector in selectors(plane))
    plane.helm("rollback", "rivven", "1")
    assert state(plane) == first and plane.objects("jobs").keys() == jobs
    assert "no node has a higher id than 3" in plane.logs["rivven-drain"]

    plane.helm("upgrade", "rivven", CHART, **FIVE)
    with pytest.raises(HelmFailed, match="not ready after"):
        plane.helm("upgrade", "rivven", CHART, **THREE)
    with pytest.raises(HelmFailed, match="not ready after"):
        plane.helm("rollback", "rivven", "1")
    assert stateful_set(plane)["replicas"] == 5


def test_invalid_helm_upgrade_changes_nothing(plane):
    contradiction = {"broker": {"group.min.session.timeout.ms": 9000, "group.max.session.timeout.ms": 8000}}
    with pytest.raises(HelmFailed, match="is more than"):
        plane.helm("install", "rivven", CHART, **THREE, config=contradiction)
    assert not plane.objects("statefulsets") and not secrets(plane)
    plane.helm("upgrade", "--install", "rivven", CHART, **THREE, config={"logging": {"level": "debug"}})
    before = state(plane)
    for reason, values in {
        "is more than": {"config": contradiction},
        "RIVVEN_LOGGING__LEVEL": {"extraEnv": [{"name": "RIVVEN_LOGGING__LEVEL", "value": "loud"}]},
        "cannot change persistence.size": {"persistence": {"size": "1Ti"}},
    }.items():
        with pytest.raises(HelmFailed, match=reason):
            plane.helm("upgrade", "rivven", CHART, **THREE, **values)
        assert state(plane) == before
    later = {"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "later", "key": "token"}}}
    same = {"persistence": {"size": "20480Mi"}, "configCheck": {"enabled": True}}
    plane.helm("upgrade", "rivven", CHART, **THREE, **same, extraEnv=[later])
    assert list(plane.logs) == ["rivven-check"]


def test_helm_release_of_an_earlier_chart_is_upgraded(plane, released):
    values = THREE | {"global": {"storageClass": "fast"}, "config": {"logging": {"level": "debug"}}}
    plane.helm("install", "rivven", released / "k8s/chart", **values)
    first, selected = state(plane), selectors(plane)
    with pytest.raises(HelmFailed, match="would cut off the pod rivven-0"):
        plane.helm("upgrade", "rivven", CHART, **values, strictSelectors=True)
    assert "`global` is not applied" in plane.helm("upgrade", "rivven", CHART, "--reuse-values")
    assert state(plane)[1:] == first[1:] and selectors(plane) == selected
    plane.helm("upgrade", "rivven", CHART, **values, strictSelectors=True)
    assert selectors(plane) == [stateful_set(plane)["template"]["metadata"]["labels"]] * 2 != selected


def test_offline_rendered_manifests_fit_a_release_of_the_previous_chart(plane, released):
    for name, replicas in (("one", 1), ("three", 3)):
        old, new = (
            by_name(run(program("helm"), "template", name, chart, f"--set=replicaCount={replicas}", *more))
            for chart, *more in ([released / "k8s/chart"], [CHART, "--set=commonLabels.team=a"])
        )
        assert new.keys() == old.keys()
        plane.request("POST", "statefulsets", old[f"StatefulSet/{name}"])
        plane.request("PUT", f"statefulsets/{name}", new[f"StatefulSet/{name}"])
        labels = old[f"StatefulSet/{name}"]["spec"]["template"]["metadata"]["labels"]
        labels["statefulset.kubernetes.io/pod-name"] = f"{name}-{replicas - 1}"
        for service in (name, f"{name}-nodes"):
            assert new[f"Service/{service}"]["spec"]["selector"].items() <= labels.items()


def parent(directory, chart, *aliases):
    shutil.copytree(chart, directory / "charts/rivven")
    needs = [{"name": "rivven", "version": "*", "alias": alias} for alias in aliases]
    about = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": needs}
    (directory / "Chart.yaml").write_text(json.dumps(about))
    return directory


def test_helm_subchart_avoids_its_parents_resource_name_unless_existing_volumes_use_that_name(
    plane, released, tmp_path
):
    def claim(name, label):
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        about = {"name": f"data-{name}-0", "labels": {"app.kubernetes.io/name": label}}
        plane.request("POST", "persistentvolumeclaims", {"metadata": about, "spec": spec})

    new = parent(tmp_path / "new", CHART)
    claim("shop", "database")
    plane.helm("install", "shop", new, **{"global": {"storageClass": "fast"}})
    plane.helm("upgrade", "shop", new)
    made = by_name(plane.helm("get", "manifest", "shop"))
    assert all("/shop-rivven" in name for name in made)
    assert (
        made["StatefulSet/shop-rivven"]["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"]
        == "fast"
    )
    plane.helm("install", "two", parent(tmp_path / "two", CHART, "east", "west"))
    plane.helm("install", "old", parent(tmp_path / "old", released / "k8s/chart"))
    plane.helm("upgrade", "old", new)
    names = {"shop-rivven", "two-east", "two-west", "old"}
    assert plane.objects("statefulsets").keys() == names
    claim("old", "old")
    plane.helm("uninstall", "old")
    plane.helm("install", "old", new, rivven={"layout": "cluster"})
    assert plane.objects("statefulsets").keys() == names
    assert "StatefulSet/old" in by_name(run(program("helm"), "template", "old", new))
