"""Every program in examples/, as somebody runs it who has only set RIVVEN_SERVERS and how to log in."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from rivven.testing import Broker
from rivven_client.jobs.queues import create_queue
from tests.architecture.source import ROOT

pytestmark = pytest.mark.slow

EXAMPLES = ROOT / "examples"


@pytest.fixture(scope="module")
def broker():
    topics = {"orders": 3, "lines": 1, "events": 1, "diagnoses": 1, "invoices": 1}
    with Broker(topics=topics, tls=True, users={"ann": "secret"}) as running:
        yield running


@pytest.fixture
def run(broker: Broker, tmp_path: Path):
    settings = broker.settings_for("confluent")
    env = {name: value for name, value in os.environ.items() if not name.startswith("RIVVEN_")} | {
        "HOME": str(tmp_path),
        "XDG_CONFIG_HOME": str(tmp_path),
        "RIVVEN_SERVERS": broker.bootstrap_servers,
        "RIVVEN_USER": "ann",
        "RIVVEN_PASSWORD": "secret",
        "RIVVEN_CA": settings["ssl.ca.location"],
    }

    def start(name: str, *arguments: str, text: str = "") -> list[str]:
        done = subprocess.run(
            [sys.executable, str(EXAMPLES / name), *arguments],
            env=env,
            input=text,
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        assert done.stderr == ""
        return done.stdout.splitlines()

    return start


@pytest.mark.nightly
def test_example_programs_for_orders_billing_and_invoices_process_each_order_once(
    run, broker: Broker
) -> None:
    assert len(run("orders.py", "10")) == 10
    assert run("report.py", "24") == ["tea: 10"]
    billed = run("billing.py", "7") + run("billing.py", "3")
    assert sorted(billed) == sorted(f"billed order {number}: tea" for number in range(10))
    assert run("invoices.py", "7") + run("invoices.py", "3") == []
    assert sorted(json.loads(each.value)["order"] for each in broker.records("invoices")) == list(range(10))


def test_upload_example_delivers_every_line_in_order(run, broker: Broker) -> None:
    lines = [str(number) for number in range(20_000)]
    assert run("upload.py", "lines", text="\n".join(lines) + "\n") == ["every line is acknowledged"]
    assert [record.value.decode() for record in broker.records("lines")] == lines


def test_service_example_sends_all_records_without_failures(run) -> None:
    assert run("service.py") == [
        "Stats(sent=100, failed=0, unknown=0, unanswered=0, repeats=0, circuit='closed')"
    ]


def test_diagnoses_example_stores_only_encrypted_payloads(run, broker: Broker, tmp_path: Path) -> None:
    assert run("diagnoses.py", str(tmp_path / "keyring")) == ["a broken arm"]
    assert b"broken arm" not in broker.records("diagnoses")[0].value


def test_mailer_example_mails_valid_addresses_and_rejects_invalid_ones(run, broker: Broker) -> None:
    create_queue(broker.connection(), "mails")
    lines = run("mailer.py", "ann@example.com", "bob")
    assert "mailed ann@example.com" in lines
    assert sum(line.endswith("is rejected: not an address") for line in lines) == 1


def test_every_example_program_has_a_test() -> None:
    ours = Path(__file__).read_text(encoding="utf-8")
    assert all(f'"{path.name}"' in ours for path in EXAMPLES.glob("*.py"))
