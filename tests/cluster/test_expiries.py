"""`doctor` names what ends on every node, also in a further process."""

from datetime import UTC, datetime, timedelta

import pytest

from tests.cli.in_process import Terminal
from tests.cluster.processes import Machine
from tests.conformance.web import web_of
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.pki import make_pki

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, pytest.mark.timeout(300)]


def expiry_checks(broker):
    rows = Terminal(broker).json("doctor")
    return [f"{row['result']} {row['tried']}: {row['found']}" for row in rows if row["check"] == "expiry"]


def test_list_of_expiries_names_only_a_silent_node_as_unknown(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        cluster.wait_whole()
        ends = web_of(cluster[2]).get("/v1/expiries").json
        assert not ends["unknown"]
        cluster[3].end()
        unknown = web_of(cluster[2]).get("/v1/expiries").json["unknown"]
        assert [each["node_id"] for each in unknown if "does not answer" in each["reason"]] == [3]


def test_processes_of_one_machine_share_one_finding_and_each_has_its_metric(tmp_path):
    machine = Machine(ShippedBroker(tmp_path))
    make_pki(machine.broker.pki.ca.parent, since=datetime.now(UTC) - timedelta(days=90))
    with machine.with_count(2).unharmed() as broker:
        machine.types("cluster status --wait")
        checks = expiry_checks(broker)
        assert len([check for check in checks if "server.tls.cert_path on nodes 1, 1001:" in check]) == 1
        assert not [check for check in checks if check.startswith("skipped")]
        lines = machine.get("/metrics")[1].splitlines()
        due = [line for line in lines if line.startswith("rivven_expiry_due") and "server.tls.cert" in line]
        assert [float(line.split()[-1]) for line in due] == [1, 1]
