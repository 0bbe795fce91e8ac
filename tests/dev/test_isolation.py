"""No test, and no process of a test, finds what belongs to the person who runs the suite."""

import json
import os
import pwd
import subprocess
import sys
from pathlib import Path

import pytest

from tests import skips
from tests.architecture.source import ROOT
from tests.isolation import isolated, isolated_variables
from tests.shipped.command import RIVVEN, execute

OWN = {
    "AWS_ACCESS_KEY_ID": "own",
    "AWS_PROFILE": "production",
    "GOOGLE_APPLICATION_CREDENTIALS": "/srv/ann/key.json",
    "KUBECONFIG": "/srv/ann/kube",
    "PGHOST": "db.example.com",
    "RIVVEN_DATA_DIR": "/var/lib/rivven",
    "RIVVEN_PROFILE": "production",
    "VAULT_TOKEN": "own",
    "XDG_CONFIG_HOME": "/srv/ann/config",
    "A_CLOUD_OF_NEXT_YEAR": "own",
}


@pytest.fixture
def person(tmp_path, monkeypatch):
    """Somebody with a default profile, who has run `make run` in the working directory."""
    files = {
        ".config/rivven/profiles.yaml": "default: own\nprofiles: {own: {bootstrap.servers: '127.0.0.1:1'}}",
        "data/dev/client.properties": "bootstrap.servers=127.0.0.1:1",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


def test_this_test_runs_in_a_home_and_a_working_directory_of_its_own():
    assert Path.home() != Path(pwd.getpwuid(os.getuid()).pw_dir)
    assert not Path.cwd().is_relative_to(ROOT)


@pytest.mark.parametrize("env", [None, {}], ids=["inherited", "empty"])
def test_command_of_a_test_finds_neither_the_default_profile_nor_the_development_broker(person, env):
    assert "own" in execute([RIVVEN, "profile", "list"], check=True).stdout
    with isolated():
        assert "no server to connect to" in execute([RIVVEN, "topic", "list"], env=env).stderr


def test_process_without_variables_gets_the_tests_home_and_asks_no_metadata_service():
    show = "import json, os; print(json.dumps([os.path.expanduser('~'), dict(os.environ)]))"
    home, variables = json.loads(subprocess.check_output([sys.executable, "-S", "-c", show], env={}))
    assert home == str(Path.home())
    assert variables["AWS_EC2_METADATA_DISABLED"] == "true"


def test_variables_that_no_list_names_are_dropped(tmp_path):
    found = isolated_variables(OWN | {"PATH": "/bin", "HOME": "/srv/ann"}, tmp_path)
    assert not found.keys() & OWN.keys()
    assert (found["PATH"], found["HOME"]) == ("/bin", str(tmp_path))


def test_package_managers_keep_their_settings_and_caches(tmp_path):
    (tmp_path / ".npmrc").touch()
    own = {"HOME": str(tmp_path), "PIP_CERT": "ca.crt", "GOPATH": "/opt/go", "https_proxy": "http://proxy:1"}
    found = isolated_variables(own, tmp_path / "empty")
    assert found["npm_config_userconfig"] == str(tmp_path / ".npmrc")
    assert found["XDG_CACHE_HOME"] == str(tmp_path / ".cache")
    assert (found["PIP_CERT"], found["GOPATH"]) == ("ca.crt", "/opt/go")
    assert found["https_proxy"] == "http://proxy:1" and "127.0.0.1" in found["no_proxy"].split(",")


def test_skips_are_summed_up_in_one_line_for_each_missing_tool():
    reasons = [
        *["Skipped: kcat is not installed"] * 2,
        "kcat is not installed: the second step was not typed",
        skips.NO_ENGINE,
        "Skipped: it takes root",
        "Skipped: no ::1 on this machine",
    ]
    kcat, rust, others = (line.strip() for line in skips.summary(reasons))
    assert kcat == "3 without kcat"
    assert rust.startswith("1 without Rust: ") and "cargo 1.100" in rust
    assert others.startswith("2 that do not apply")
