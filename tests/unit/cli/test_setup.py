"""`rivven setup`: what it writes, and that a refusal or a failure leaves nothing."""

from __future__ import annotations

import json
import os
import socket
import threading
from pathlib import Path

import pytest

from rivven.config.load import load
from rivven_cli.exits import Exit
from rivven_cli.setup import certificates
from rivven_client.profile import ProfileError, profiles_path, read_profile
from tests.architecture.source import ROOT
from tests.cli.in_process import run_command

pytestmark = pytest.mark.medium


OWN = "--certificate pki/a.crt --key pki/a.key --ca pki/ca.crt"


@pytest.fixture(autouse=True)
def desk(private_path, monkeypatch):
    monkeypatch.chdir(private_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(private_path / "config"))
    monkeypatch.setattr(socket, "getaddrinfo", resolve_without_dns)


def resolve_without_dns(host, _port):
    if host.startswith("brokr."):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    return []


def rivven(line, code=Exit.OK):
    return run_command(line.split(), code)


def all_files():
    return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*")}


def refusal(line, code):
    """Returns the error of a command that must change nothing."""
    before = all_files()
    printed = rivven(line, code)
    assert all_files() == before
    return printed.err


def config_of(node):
    return load(Path(f"rivven-setup/node-{node}/etc/rivven.yaml"), {})


def test_setup_writes_the_safeguards_of_the_sample_with_encryption_and_the_console():
    rivven("setup Broker.example.org")
    config, sample = config_of(1), load(ROOT / "config/production.yaml", {})
    assert config.storage.encryption.enabled and config.admin.serves_console
    assert config.storage.encryption.key_directory == Path("/var/lib/rivven-keys")
    assert config.data_governance.protect_masks and config.cluster is None
    assert config.broker == {**sample.broker, "log.encryption.enabled": True}
    assert config.server == sample.server
    assert str(config.listeners[0].advertised_address) == "broker.example.org:9093"


def test_nodes_share_a_secret_and_get_neither_the_ca_key_nor_the_password():
    facts = json.loads(rivven("setup a.example.org 10.0.0.2 fd00::3 -o json").out)
    members = ["a.example.org:9393", "10.0.0.2:9393", "[fd00::3]:9393"]
    assert [config_of(node).node.id for node in (1, 2, 3)] == [1, 2, 3]
    assert all(config_of(node).cluster.join == members for node in (1, 2, 3))
    assert config_of(3).listeners[0].bind == ":9093", "it must accept IPv6"
    folders = [Path(node["folder"]) for node in facts["nodes"]]
    assert len({(folder / "etc/secret-a").read_text() for folder in folders}) == 1
    assert len({(folder / "etc/tls/server.key").read_text() for folder in folders}) == 3
    hidden = [
        Path(facts["ca_folder"], "ca.key").read_text(),
        Path(facts["password_file"]).read_text().strip(),
    ]
    texts = [path.read_text() for folder in folders for path in folder.rglob("*") if path.is_file()]
    assert not [text for text in texts for secret in hidden if secret in text]
    written = [path for path in all_files() if path != Path("config") and path.suffix != ".crt"]
    assert not [path for path in written if path.stat().st_mode & 0o077]


def test_profile_becomes_the_default_only_on_request_and_outlives_the_folder():
    profiles = profiles_path(os.environ)
    rivven("setup a.example.org")
    assert read_profile(profiles, None, {}) is None
    rivven("setup b.example.org --out other --name staging --use")
    ca = Path("other/pki/ca.crt").read_text()
    Path("other").rename("moved")
    profile = read_profile(profiles, None, {})
    assert (profile.servers, profile.admin_url) == ("b.example.org:9093", "https://b.example.org:9094")
    assert Path(profile.settings["ssl.ca.location"]).read_text() == ca
    rivven("profile delete staging --yes")
    assert not list(profiles.parent.glob("staging*"))


def test_setup_replaces_no_folder_no_profile_and_no_stored_password():
    rivven("setup a.example.org")
    assert "--out" in refusal("setup a.example.org --name other", Exit.EXISTS)
    assert "--name" in refusal("setup a.example.org --out other", Exit.EXISTS)
    profiles_path(os.environ).unlink()
    assert "production.sasl.password" in refusal("setup a.example.org --out other", Exit.EXISTS)


@pytest.mark.parametrize(
    "arguments",
    ["a:9093", "https://a", "*.example.org", "0.0.0.0", "a/b", "a A", "a --name ../x", "a --ca /dev/null"],
)
def test_setup_refuses_bad_arguments(arguments):
    refusal(f"setup {arguments}", Exit.USAGE)


@pytest.mark.parametrize("host", ["10.0.0.256", "10.0.1", "broker.7", "dns:10.0.0.1"])
def test_setup_refuses_a_name_whose_last_label_is_a_number(host):
    assert "is not an IP address" in refusal(f"setup {host}", Exit.USAGE)


def test_name_that_does_not_resolve_gets_a_warning_with_the_way_back():
    [warning] = rivven("setup 1.example.org brokr.example.org node3").err.splitlines()
    assert "brokr.example.org does not resolve" in warning
    Path("rivven-setup").rename("mistyped")
    assert "rivven profile delete production" in warning
    assert "rivven profile delete production" in refusal("setup broker.example.org", Exit.EXISTS)
    rivven("profile delete production --yes")
    assert rivven("setup broker.example.org").err == ""


def test_setup_does_not_wait_for_a_silent_dns_server(monkeypatch):
    answer = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: answer.wait(60))
    monkeypatch.setattr("rivven_cli.setup.host_names.LOOKUP_TIMEOUT_S", 0.01)
    try:
        assert "does not resolve" in rivven("setup a.example.org").err
    finally:
        answer.set()


def test_failure_to_store_the_profile_removes_the_folder_and_the_password(monkeypatch):
    def fail(*_, **__):
        raise ProfileError("No space left on device")

    profiles_path(os.environ).parent.mkdir(parents=True)
    assert "missing/out" in refusal("setup a.example.org --out missing/out", Exit.FAILED)
    monkeypatch.setattr("rivven_cli.setup.first_day.store_profile", fail)
    assert "No space" in refusal("setup a.example.org", Exit.CONFIG)


@pytest.fixture
def own_certificates():
    rivven("tls init-ca --cn Company")
    rivven("tls init-ca --cn Other --dir other")
    rivven("tls issue --cn a --san a.example.org --san c.example.org")
    rivven("tls issue --cn b --san b.example.org --valid-for 2d")
    Path("both.pem").write_text(Path("pki/ca.crt").read_text() + Path("pki/ca.key").read_text())
    Path("two.key").write_text(Path("pki/a.key").read_text() + Path("pki/ca.key").read_text())


def test_new_certificate_is_not_compared_with_those_of_a_node_on_the_same_machine(monkeypatch):
    data = Path("data").absolute()
    data.mkdir()
    (data / "served-chains.json").write_text("unreadable")
    config = certificates.render_config(1, ["a.example.org"])
    assert "/var/lib/rivven/data" in config
    monkeypatch.setattr(
        certificates, "render_config", lambda *_: config.replace("/var/lib/rivven/data", str(data))
    )
    assert "warning" not in rivven("setup a.example.org").err


@pytest.mark.usefixtures("own_certificates")
def test_own_certificates_are_copied_to_their_nodes_and_no_ca_is_created():
    printed = rivven(f"setup a.example.org b.example.org {OWN} --certificate pki/b.crt --key pki/b.key")
    assert "warning: pki/b.crt" in printed.err, "it expires soon"
    assert "tolerate no failure" in printed.err
    assert Path("rivven-setup/node-2/etc/tls/server.key").read_text() == Path("pki/b.key").read_text()
    assert not Path("rivven-setup/pki").exists()
    rivven(f"setup a.example.org c.example.org {OWN} --out shared --name shared")
    assert Path("shared/node-2/etc/tls/server.crt").read_text() == Path("pki/a.crt").read_text()


@pytest.mark.usefixtures("own_certificates")
@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (f"b.example.org {OWN}", "b.example.org"),
        (OWN.replace("a.key", "b.key"), "pki/b.key"),
        (OWN.replace("pki/ca.crt", "other/ca.crt"), "a client refuses it"),
        (OWN.replace("pki/a.", "pki/ca."), "certificate of a CA"),
        (OWN.replace("pki/ca.crt", "both.pem"), "private key"),
        (OWN.replace("pki/a.key", "two.key"), "several keys"),
    ],
)
def test_own_certificates_that_would_not_work_are_refused(arguments, named):
    error = refusal(f"setup a.example.org {arguments}", Exit.CONFIG)
    assert named in error and ".rivven-setup-" not in error


def test_server_init_prints_a_profile_create_line_that_works():
    Path("rivven.yaml").write_text((ROOT / "config/production.yaml").read_text())
    printed = rivven("server init --config rivven.yaml --data-dir data --admin ops -o json")
    line = printed.err.splitlines()[-1].strip().removeprefix("rivven ")
    Path("password").write_text(json.loads(printed.out)["password"])
    Path("CA_FILE").touch()
    run_command([*line.split(), "--password-file", "password", "--admin-url", ""])
    profile = read_profile(profiles_path(os.environ), None, {})
    assert (profile.servers, profile.settings["sasl.username"]) == ("broker.example.com:9093", "ops")
