"""The manual against the shipped command: flags exist, metrics are served, health is told."""

from __future__ import annotations

import json
import re
import urllib.request

import click
import pytest

from rivven_cli.main import cli
from tests.dev.cli_reference import DOCS, documented_commands
from tests.dev.stranger import Stranger


def command_at(path: list[str]) -> click.Command:
    command: click.Command = cli
    for name in path:
        assert isinstance(command, click.Group)
        found = command.get_command(click.Context(command), name)
        assert found is not None, f"no command {' '.join(path)}"
        command = found
    return command


@pytest.mark.parametrize(("name", "flags"), documented_commands(), ids=lambda value: str(value)[:30])
def test_every_documented_cli_flag_exists(name: str, flags: list[str]) -> None:
    known = {option for parameter in command_at(name.split()).params for option in parameter.opts}
    known |= {option for parameter in command_at(name.split()).params for option in parameter.secondary_opts}
    assert set(flags) <= known


def test_every_option_of_the_server_is_documented() -> None:
    documented = dict(documented_commands())
    options = {option for parameter in command_at(["server"]).params for option in parameter.opts}
    assert options - {"--help"} == set(documented["server"])


def get(stranger: Stranger, path: str) -> str:
    address = stranger.broker.ready["metrics"]
    with urllib.request.urlopen(f"http://{address}{path}", timeout=10) as response:
        body: bytes = response.read()
        return body.decode()


# What one produce and one consume must move.
MOVED = (
    "rivven_connections_accepted_total",
    "rivven_received_bytes_total",
    "rivven_sent_bytes_total",
    "rivven_produced_records_total",
    "rivven_produced_bytes_total",
    "rivven_fetched_bytes_total",
    "rivven_authentications_total",
    "rivven_request_seconds_count",
)


def test_served_metrics_match_the_metrics_page_and_change_with_activity(stranger: Stranger) -> None:
    stranger.types("rivven topic create counted; rivven produce counted one")
    stranger.types("rivven consume counted --from-beginning --count 1")
    text = get(stranger, "/metrics")
    served = set(re.findall(r"^# TYPE (\w+) ", text, re.MULTILINE))
    page = set(re.findall(r"^\| `(\w+)`", (DOCS / "reference/metrics.md").read_text(), re.MULTILINE))
    assert len(page) > 15
    assert {name for name in served if not name.startswith("process_")} == page
    for name in MOVED:
        values = re.findall(rf"^{name}(?:\{{.*\}})? (\S+)$", text, re.MULTILINE)
        assert sum(map(float, values)) > 0, name


def test_healthz_and_readyz_report_a_running_broker_as_healthy(stranger: Stranger) -> None:
    assert json.loads(get(stranger, "/healthz"))["healthy"] is True
    get(stranger, "/readyz")
