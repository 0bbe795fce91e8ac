"""The unit, the manual and the commands agree on the data directory, and no installation loses its own."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from rivven.core.start_failures import ExitCode
from rivven_cli import data_directory
from rivven_cli.data_directory import UNIT_CONFIG, UNIT_DATA, load_config_and_data_dir
from rivven_cli.exits import CommandFailed
from tests.architecture.source import ROOT
from tests.conformance.client import Client
from tests.conformance.prepared_command import program
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute


def test_systemd_unit_and_all_docs_name_the_same_data_directory():
    assert f"--config {UNIT_CONFIG} --data-dir {UNIT_DATA}\n" in (ROOT / "deploy/rivven.service").read_text()
    files = [*ROOT.glob("docs/**/*.md"), ROOT / "config/production.yaml", *ROOT.glob("k8s/*/rivven.yaml")]
    named = {found for file in files for found in re.findall(r"^data_dir: (/\S+)", file.read_text(), re.M)}
    assert named == {str(UNIT_DATA)}


OUTER, INNER, REFUSED = "rivven", "rivven/data", None


@pytest.mark.parametrize(
    ("in_file", "with_data", "service", "command", "foreground"),
    [
        (INNER, [], INNER, INNER, INNER),
        (INNER, [INNER], INNER, INNER, INNER),
        (INNER, [OUTER], OUTER, OUTER, OUTER),
        (INNER, [OUTER, INNER], INNER, INNER, INNER),
        (OUTER, [INNER], INNER, INNER, INNER),
        (OUTER, [OUTER], OUTER, OUTER, OUTER),
        (OUTER, [OUTER, INNER], INNER, REFUSED, OUTER),
        ("other", [INNER], INNER, INNER, "other"),
        ("other", ["other", INNER], INNER, REFUSED, "other"),
    ],
)
def test_commands_pick_the_existing_data_directory_and_refuse_an_ambiguous_one(
    tmp_path, monkeypatch, in_file, with_data, service, command, foreground
):
    file = tmp_path / "rivven.yaml"
    listener = {"name": "a", "bind": "127.0.0.1:0", "protocol": "sasl_plaintext"}
    file.write_text(json.dumps({"data_dir": str(tmp_path / in_file), "listeners": [listener]}))
    monkeypatch.setattr(data_directory, "UNIT_CONFIG", file)
    monkeypatch.setattr(data_directory, "UNIT_DATA", tmp_path / INNER)
    for name in with_data:
        (tmp_path / name).mkdir(parents=True, exist_ok=True)
        (tmp_path / name / "identity.json").touch()
    assert load_config_and_data_dir(file, tmp_path / INNER, serves=True).data_dir == tmp_path / service
    assert load_config_and_data_dir(file, None, serves=True).data_dir == tmp_path / foreground
    assert load_config_and_data_dir(file, tmp_path / "new").data_dir == tmp_path / "new"
    if command is REFUSED:
        with pytest.raises(CommandFailed, match="both"):
            load_config_and_data_dir(file, None)
    else:
        assert load_config_and_data_dir(file, None).data_dir == tmp_path / command


def as_service(broker, directory: Path):
    broker.program = program(broker.directory, f"sys.argv += ['--data-dir', {str(directory)!r}]")
    return broker


@pytest.mark.slow
def test_systemd_service_finds_the_data_of_a_broker_started_by_hand(private_path):
    with ShippedBroker(private_path) as broker, Client(broker.connection()) as client:
        client.produced(topic := client.create_topic(), b"kept")
    with as_service(broker, broker.data / "data"), Client(broker.connection()) as client:
        assert client.values(topic) == [b"kept"]
    assert not (broker.data / "data").exists()


@pytest.mark.slow
@pytest.mark.cluster
def test_recover_command_finds_the_data_directory_of_the_systemd_service(private_path):
    with ShippedCluster(private_path, 1) as cluster:
        node = cluster[1]
    aside = node.data.rename(node.data.with_name("aside"))
    node.data.mkdir()
    aside.rename(node.data / "data")
    recover = [RIVVEN, "cluster", "recover", "--config", node.config_path, "--dry-run"]
    assert f"so {node.data / 'data'} is used" in execute(recover, check=True).stderr
    assert [path.name for path in node.data.iterdir()] == ["data"]
    (node.data / "identity.json").touch()
    assert execute(recover).returncode == ExitCode.DATA_DIRECTORY
    execute([*recover, "--data-dir", node.data / "data"], check=True)
