"""docs/operate/kustomize.md, followed on the pods of the three-node overlay. The tests share one cluster."""

from __future__ import annotations

import json
import re
import shutil
import signal

import pytest

from tests.cluster.machines import until
from tests.deployment.pods import stop
from tests.deployment.programs import run
from tests.deployment.prometheus import prometheus
from tests.deployment.sites import FIRST_START, OVERLAY, PROFILE, Site, section

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(600)]

STOP_ALL, START_ALL = section("Back up and restore")
VARIABLES = {"$namespace": ".*", "$instance": "rivven-.", "$__rate_interval": "5m"}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("site")) as site:
        site.types(FIRST_START + PROFILE)
        yield site


def write(pod, topic, options=""):
    pod.execute(f"rivven topic create {topic} --partitions 3 {options}")
    pod.execute(f"rivven produce {topic} first")


def read(pod, topic):
    return sorted(pod.execute(f"rivven --timeout 60 consume {topic} --from-beginning --exit-at-end").split())


def test_prometheus_evaluates_the_shipped_dashboard_and_alerts_on_a_drained_node(site):
    [permission] = section("Scrape on Kubernetes", "monitoring.md")
    _, _, rule_file, _ = section("Scrape with Prometheus", "monitoring.md")
    site.types(permission + rule_file)
    pod = site.pods["rivven-2"]
    write(pod, "watched")
    pod.execute("rivven --timeout 60 consume watched --group watchers --from-beginning --exit-at-end")
    panels = json.loads(site.data["rivven-dashboard"]["rivven.json"])["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    with prometheus(site) as ask:

        def alerts():
            return {alert["labels"]["alertname"] for alert in ask("alerts")["alerts"]}

        until(lambda: len(ask("query", query="rate(rivven_sent_bytes_total[5m])")["result"]) == 3)
        for query in queries:
            query = re.sub(r"\$\w+", lambda variable: VARIABLES[variable[0]], query)
            print(query)
            until(lambda query=query: ask("query", query=query)["result"])
        until(lambda: all(rule["health"] != "unknown" for rule in ask("rules")["groups"][0]["rules"]))
        [rules] = [group["rules"] for group in ask("rules")["groups"]]
        assert {rule["health"] for rule in rules} == {"ok"}
        used = re.findall(r"\b(?:rivven|process)_\w+", " ".join(queries + [rule["query"] for rule in rules]))
        assert {re.sub(r"_(bucket|sum|count)$", "", name) for name in used} <= set(ask("metadata"))
        # These depend on the machine that runs the test.
        until(lambda: alerts() <= {"RivvenDiskSlow", "RivvenOverloaded", "RivvenDiskFull"})
        stop(site.pods["rivven-3"])
        until(lambda: alerts() >= {"RivvenDown", "RivvenNodeMissing", "RivvenPartitionsUnderReplicated"})
    pod.execute("rivven produce watched second")
    site.roll_out()
    assert read(pod, "watched") == ["first", "second"]


def test_no_record_is_lost_in_a_rolling_restart_and_a_full_one(site):
    pod, sent = site.pods["rivven-2"], []
    pod.execute("rivven topic create rolled --partitions 3")
    everybody = pod.localised("rivven-1:9092,rivven-2:9092,rivven-3:9092")
    client = pod.inside(["rivven", "--timeout", "60", "--bootstrap-server", everybody])

    def while_down(stopped):
        values = [f"{stopped.name}-{number}" for number in range(300)]
        lines = "".join(f"{value}={value}\n" for value in values)
        run(*client, "produce", "rolled", "--key-separator", "=", input=lines)
        sent.extend(values)

    site.while_down = while_down
    site.overlay.write_text(OVERLAY.replace("newTag: ", "newTag: after-"))
    site.types(*section("Upgrade"))
    site.types(STOP_ALL + START_ALL + PROFILE)
    assert len(sent) == 900 and read(pod, "rolled") == sorted(sent)


def test_broker_pod_is_not_ready_until_it_has_caught_up(site):
    late, pod = site.pods["rivven-3"], site.pods["rivven-2"]
    pod.execute("rivven topic create missed")
    stop(late)
    pod.execute("rivven produce missed one")
    # With this reserve its disk counts as full, so the node serves but cannot copy.
    late.start("env", f"RIVVEN_BROKER__LOG_DIR_RESERVE_BYTES={1 << 60}")
    until(lambda: late.passes("startupProbe"))
    assert late.passes("livenessProbe") and not late.passes("readinessProbe")
    stop(late)
    site.roll_out()


def test_documented_kubernetes_backup_restores_the_cluster(site, tmp_path):
    pod = site.pods["rivven-2"]
    volumes = [volume for each in site.pods.values() for volume in each.claims.values()]
    write(pod, "saved")
    site.types(STOP_ALL)
    run("cp", "-a", *volumes, tmp_path)
    site.types(START_ALL + PROFILE)
    pod.execute("rivven topic delete saved --yes")
    site.types(STOP_ALL)
    for volume in volumes:
        shutil.rmtree(volume)
        run("cp", "-a", tmp_path / volume.name, volume)
    site.types(START_ALL + PROFILE)
    assert read(pod, "saved") == ["first"]


def test_kubernetes_cluster_recovers_its_records_after_all_pods_are_killed(site):
    write(site.pods["rivven-2"], "killed")
    for pod in site.pods.values():
        pod.signal(signal.SIGKILL)
        pod.process.wait()
    site.types(START_ALL + PROFILE)
    assert read(site.pods["rivven-2"], "killed") == ["first"]


def test_first_pod_that_lost_its_volume_does_not_bootstrap_a_second_cluster(site):
    founder = site.pods["rivven-1"]
    write(site.pods["rivven-2"], "copied", "--set encryption.enabled=false")  # The test reads the disk.
    lose, _, replace = section("A lost volume")[0].partition("\n")
    site.types(lose)
    founder.start()
    assert founder.process.wait(90) == 17 and "rivven cluster replace 1" in founder.log.read_text()
    site.types(replace)
    assert any(b"first" in file.read_bytes() for file in founder.volume.glob("data/partitions/*/*.log"))


def test_kustomize_deployment_grows_from_one_broker_into_three(tmp_path):
    with Site(tmp_path, "base") as site:
        site.types(FIRST_START)
        write(site.logged_in("rivven-0"), "grown")
        site.types(STOP_ALL)
        for claim, volume in site.pods.pop("rivven-0").claims.items():
            run("cp", "-a", volume, tmp_path / f"{claim}-rivven-1")
        site.overlay.write_text(OVERLAY)
        site.types(FIRST_START + PROFILE)
        assert read(site.pods["rivven-2"], "grown") == ["first"]
