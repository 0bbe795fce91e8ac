"""`cluster prepare-secret`, and `cluster rotate-shared` on a single broker that has made its secrets."""

import json
import stat

import pytest
import yaml

from rivven.peers.secret import Secret, new_secret
from rivven_cli.main import run
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import rivven_as


@pytest.fixture
def prepare(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("in-use", "other"):
        (tmp_path / name).write_text(new_secret())

    def prepare(old="old", new="new", **keys):
        cluster = {"listener": {"bind": "127.0.0.1:9393"}, "secret": "file:in-use", **keys}
        listener = {"name": "main", "protocol": "sasl_ssl", "bind": "127.0.0.1:9093"}
        tls = {"cert_path": "server.crt", "key_path": "server.key"}
        content = {"data_dir": "data", "listeners": [listener], "server": {"tls": tls}, "cluster": cluster}
        (tmp_path / "rivven.yaml").write_text(yaml.safe_dump(content))
        return run(["cluster", "prepare-secret", "--config", "rivven.yaml", "--old", old, "--new", new])

    return prepare


def test_prepare_secret_writes_private_files_and_replaces_those_of_an_earlier_rotation(
    prepare, tmp_path, capsys
):
    made = set()
    for _ in range(2):
        assert prepare() == 0
        assert (tmp_path / "old").read_text().strip() == (tmp_path / "in-use").read_text()
        made.add(text := (tmp_path / "new").read_text())
        said = capsys.readouterr().out
        assert Secret(text).id in said and text.strip() not in said
    assert len(made) == 2
    assert {stat.S_IMODE((tmp_path / name).stat().st_mode) & 0o607 for name in ("old", "new")} == {0o600}
    assert run(["cluster", "secret", "--id-of", "new"]) == 0
    assert capsys.readouterr().out == f"{Secret(text).id}\n"


@pytest.mark.parametrize(
    ("given", "code", "words"),
    [
        ({"new": "in-use"}, 16, "is in use"),
        ({"new": "link"}, 16, "is in use"),
        ({"new": "rivven.yaml"}, 14, "holds no cluster secret"),
        ({"new": "./old"}, 2, "different files"),
        ({"accepted_secret": "file:other"}, 16, "under way"),
        ({"secret": "file:missing"}, 3, "cluster.secret"),
    ],
)
def test_prepare_secret_overwrites_nothing_that_is_needed(prepare, tmp_path, capsys, given, code, words):
    (tmp_path / "link").symlink_to("in-use")
    before = (tmp_path / "in-use").read_text()
    assert prepare(**given) == code
    assert words in capsys.readouterr().err
    assert (tmp_path / "in-use").read_text() == before and not (tmp_path / "old").exists()


def test_secret_that_is_typed_in_place_of_its_file_is_not_repeated(capsys):
    assert run(["cluster", "check-secret", "--uses", secret := new_secret()]) == 2
    assert secret not in capsys.readouterr().err


@pytest.mark.slow
def test_secret_whose_rotation_has_a_cost_is_named_and_rotated_only_on_request(tmp_path):
    def rivven(line):
        return rivven_as(broker, None, *line.split(), check=True).stdout

    def rotated(options):
        before = {file.stem: file.read_bytes() for file in broker.data.glob("*.key")}
        result = json.loads(rivven(f"cluster rotate-shared {options} -o json"))
        changed = {
            name for name, value in before.items() if (broker.data / f"{name}.key").read_bytes() != value
        }
        return changed, {each["name"]: each for each in result["secrets"]}

    with ShippedBroker(tmp_path / "broker") as broker:
        rivven("wasm key")
        rivven("erase export-public-key")
        assert rotated("--dry-run --also record-erasure")[0] == set()
        changed, told = rotated("--yes")
        assert changed == {"token-hash", "scram-decoy", "wasm-signing"}
        assert changed == {name for name, each in told.items() if each["state"] == "rotated"}
        assert "pin the new one" in told["wasm-signing"]["next"]
        assert told["record-erasure"]["state"] == "not_rotated"
        assert "--also record-erasure" in told["record-erasure"]["next"]
        assert rotated("--yes --also record-erasure")[0] == changed | {"record-erasure"}
        assert (
            "in no cluster" in rivven_as(broker, None, "cluster", "check-secret", "--uses", "0" * 16).stderr
        )
