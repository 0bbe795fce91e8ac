"""A real Prometheus scrapes a node from `rivven setup`, as docs/operate/monitoring.md says."""

from __future__ import annotations

import json
import re
from contextlib import contextmanager

import pytest
import yaml

from tests.architecture.source import ROOT
from tests.deployment.programs import required
from tests.deployment.prometheus import prometheus_in
from tests.deployment.sites import section
from tests.dev.runbook import Operator
from tests.shipped.ports import free_ports
from tests.shipped.waiting import until

pytestmark = [pytest.mark.interop, pytest.mark.slow, pytest.mark.timeout(600)]

USER, TOKEN, RULE_FILE, SCRAPE = section("Scrape with Prometheus", "monitoring.md")


@pytest.fixture(scope="module")
def operator(tmp_path_factory):
    with serving(Operator(tmp_path_factory.mktemp("monitoring"))) as made:
        yield made


@contextmanager
def serving(made, settings=""):
    required("jq")
    made.environment |= {"HOME": str(made.directory), "XDG_CONFIG_HOME": str(made.directory / ".config")}
    (made.directory / "k8s").symlink_to(ROOT / "k8s")
    made.types("rivven setup 127.0.0.1 --use && cp -a rivven-setup/node-1/etc/. /etc/rivven")
    for file in (made.etc / "rivven.yaml", made.directory / ".config/rivven/profiles.yaml"):
        file.write_text(made.adapted(file.read_text()))
    with (made.etc / "rivven.yaml").open("a") as config:
        config.write(settings)
    try:
        made.serves("rivven server --config /etc/rivven/rivven.yaml")
        made.types(
            USER + RULE_FILE + "rivven topic create orders --partitions 1 && rivven produce orders one"
        )
        yield made
    finally:
        made.stops()


def scraping(operator, config=SCRAPE, further_ports=()):
    """The page's block for this one machine, at a faster pace. Only `further_ports` stay beside 9094."""
    for port in re.findall(r":(91\d4)\n", config):
        here = f"{operator.admin_port + int(port) - 9094}\n"
        if int(port) in further_ports:
            config = config.replace(f":{port}\n", f":{here}")
        else:
            config = re.sub(rf" *- \S+:{port}\n", "", config)
    config = re.sub(r" *- broker-[23]\..*\n", "", config).replace("broker-1.example.com", "127.0.0.1")
    return prometheus_in(operator.directory, operator.adapted(config).replace("15s", "1s"))


def values(ask, query):
    return [series["value"][1] for series in ask("query", query=query)["result"]]


def wait_until_refused(ask):
    until(lambda: any("401" in target["lastError"] for target in ask("targets")["activeTargets"]))
    until(lambda: values(ask, 'up{job="rivven"}') == ["0"])


def test_prometheus_gets_the_metrics_with_the_labels_of_the_shipped_rules_and_dashboard(operator):
    operator.types(TOKEN)
    assert (operator.directory / "rivven.token").stat().st_mode & 0o077 == 0
    shipped = yaml.safe_load((ROOT / "k8s/monitoring/alerts.yaml").read_text())["spec"]["groups"][0]["rules"]
    panels = json.loads((ROOT / "k8s/monitoring/dashboard.json").read_text())["panels"]
    [nodes_up] = [
        each["expr"] for panel in panels for each in panel.get("targets", ()) if "(up{" in each["expr"]
    ]
    with scraping(operator) as ask:
        until(lambda: values(ask, 'up{job="rivven"}') == ["1"], why=lambda: ask("targets"))
        assert values(ask, 'rivven_topic_produced_records_total{topic="orders"}') == ["1"]
        assert values(ask, re.sub(r"\$\w+", ".*", nodes_up)) == ["1"]
        [group] = ask("rules")["groups"]
        assert [rule["name"] for rule in group["rules"]] == [rule["alert"] for rule in shipped]
        [down] = [rule["query"] for rule in group["rules"] if rule["name"] == "RivvenDown"]
        assert values(ask, down) == []


@pytest.mark.cluster
def test_prometheus_sees_every_process_and_an_alert_notices_a_missing_one(tmp_path):
    [processes] = map(yaml.safe_load, re.findall(r"`(processes: .*?)`", SCRAPE))
    machine = Operator(tmp_path)
    machine.port = free_ports(23)
    machine.admin_port, processes["processes"]["peer_port"] = machine.port + 1, machine.port + 2
    with serving(machine, yaml.safe_dump(processes)):
        machine.types(TOKEN + "rivven topic create spread --partitions 3")
        machine.types("for n in 0 1 2; do rivven produce spread one --partition $n; done")
        produced = 'rivven_topic_produced_records_total{topic="spread"}'
        with scraping(machine, further_ports=(9104, 9114)) as ask:
            until(lambda: values(ask, produced) == ["1"] * 3, why=lambda: ask("targets"))
            assert values(ask, 'up{job="rivven"}') == ["1"] * 3
            [group] = ask("rules")["groups"]
            [missing] = [rule["query"] for rule in group["rules"] if rule["name"] == "RivvenNodeNotScraped"]
            assert values(ask, missing) == []
        with scraping(machine, further_ports=(9114,)) as ask:
            until(lambda: values(ask, produced) == ["1"] * 2, why=lambda: ask("targets"))
            assert values(ask, missing) == ["3"]


def test_scrape_without_the_token_is_refused(operator):
    with scraping(operator, re.sub(r" *authorization: .*\n", "", SCRAPE)) as ask:
        wait_until_refused(ask)
        assert values(ask, "rivven_topic_produced_records_total") == []


def test_expired_token_stops_the_scrapes_until_its_file_is_replaced(operator):
    operator.types(TOKEN.replace("365d", "1s"))
    with scraping(operator) as ask:
        wait_until_refused(ask)
        operator.types(TOKEN)
        until(lambda: values(ask, 'up{job="rivven"}') == ["1"], why=lambda: ask("targets"))


def test_token_of_prometheus_reads_no_record_and_changes_nothing(operator):
    operator.types(TOKEN.replace("-o json | jq -r .token > rivven.token", "--client-file token.properties"))
    for command in (
        "consume orders --from-beginning --count 1",
        "topic create other",
        "topic delete orders --yes",
    ):
        operator.types(f"rivven --command-config token.properties {command}", code=12)
