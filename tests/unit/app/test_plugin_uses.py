"""Every kind of plug-in gets checked settings, shows no secret, and is reported if it has no effect."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

import pytest

from rivven import text
from rivven.app.plugin_uses import describe_configuration, lookup_warnings, plugin_warnings
from rivven.app.start_check import start_problems
from rivven.config.errors import ConfigError
from rivven.config.load import validate
from rivven.core.plugin_lookup import installed_plugins
from rivven.identity.authentication_setup import load_mechanisms
from rivven.telemetry.redaction import redact_configuration, redact_text
from tests.shipped.plugin_packages import write_package

pytestmark = pytest.mark.medium


SECRET = "canary-of-a-plug-in"
SOURCE = """
from rivven.plugins import PluginSettings, Secret

class Login(PluginSettings):
    word: Secret

class Everything:
    class Settings(PluginSettings):
        port: int = 1
        login: Login
        api_token: str = ""

    def __init__(self, settings, *others):
        self.settings, self.others = settings, others
        if settings.port == 13:
            raise RuntimeError(f"unlucky with {settings.login.word.read()}")

    check_password = authorize = authorize_any = current_id = wrap = unwrap = open = write = close = print

class Released:
    class Settings:
        pass

    def __init__(self, *given):
        self.given = given
"""
GROUPS = ("password_providers", "authenticators", "authorizers", "key_providers", "audit_sinks")
KEYS = {
    "password_providers": "auth.password_provider.settings",
    "authenticators": "auth.mechanism_settings.OURS",
    "authorizers": "authorization.authorizer_settings.ours",
    "key_providers": "storage.encryption.options",
    "audit_sinks": "audit.output[1].options",
}
every_kind = pytest.mark.parametrize("kind", GROUPS)


@pytest.fixture(autouse=True)
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    points = "ours = of_a_firm:Everything\nold = of_a_firm:Released\nbroken = of_nobody:make\n"
    write_package(tmp_path / "site", "of_a_firm", SOURCE, "".join(f"[rivven.{g}]\n{points}" for g in GROUPS))
    (tmp_path / "site/of_nobody.py").write_text("raise RuntimeError('no licence')")
    (tmp_path / "word").write_text(SECRET + "\n")
    monkeypatch.syspath_prepend(tmp_path / "site")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(text, "_known_secrets", {})
    yield tmp_path / "site"
    sys.modules.pop("of_a_firm", None)


def configured(**sections):
    listener = {"name": "main", "protocol": "sasl_plaintext", "bind": "127.0.0.1:0"}
    return validate({"insecure": True, "listeners": [listener], **sections}, "the file")


def using(kind: str, settings: dict, name: str = "ours"):
    proxied = {"tls_ends_at_proxy": True, "trusted_proxies": ["127.0.0.1/32"], "sasl": ["PLAIN"]}
    sections = {
        "password_providers": {
            "auth": {"password_provider": {"name": name, "settings": settings}},
            "listeners": [{"name": "main", "protocol": "sasl_plaintext", "bind": "127.0.0.1:0", **proxied}],
        },
        "authenticators": {"auth": {"mechanism": name, "mechanism_settings": {name: settings}}},
        "authorizers": {"authorization": {"authorizers": [name], "authorizer_settings": {name: settings}}},
        "key_providers": {
            "storage": {"encryption": {"enabled": True, "key_source": name, "options": settings}}
        },
        "audit_sinks": {"audit": {"output": [{"type": "file"}, {"type": name, "options": settings}]}},
    }
    return configured(**sections[kind])


def problems(config) -> str:
    return "\n".join(failure.reason for failure in start_problems(config))


def warnings_about(name: str, config) -> list[str]:
    return [line for line in plugin_warnings(config, installed_plugins()) if f" {name} (" in line]


@every_kind
def test_check_accepts_right_settings_and_names_each_wrong_key(kind: str) -> None:
    key = KEYS[kind]
    assert problems(using(kind, {"port": "389", "login": {"word": "file:word"}})) == ""
    found = problems(using(kind, {"prot": "1", "port": "many", "login": {"word": SECRET}}))
    assert all(f"{key}.{each}: " in found for each in ("prot", "port", "login.word")), found
    assert "did you mean port?" in found
    assert SECRET not in found
    assert problems(using(kind, {"login": {"word": "file:gone"}})).startswith(f"{key}.login.word: file:gone")


@every_kind
def test_check_refuses_a_selected_plugin_whose_import_raises(kind: str) -> None:
    assert "importing of_nobody raises RuntimeError: no licence" in problems(using(kind, {}, "broken"))


@pytest.mark.parametrize("kind", [each for each in GROUPS if each != "authenticators"])
def test_failure_of_a_constructor_is_reported_without_the_secret(kind: str) -> None:
    found = problems(using(kind, {"port": "13", "login": {"word": "file:word"}}))
    assert found.startswith(KEYS[kind]) and found.endswith("unlucky with [hidden]")
    assert redact_text(f"a library logs {SECRET.encode()}") == "a library logs b'[hidden]'"


@every_kind
def test_description_and_bundle_show_no_secret_however_it_was_written(kind: str) -> None:
    right = using(kind, {"port": "389", "login": {"word": "file:word"}, "api_token": SECRET})
    assert '{"port": 389, "login": {"word": "file:word"}' in json.dumps(describe_configuration(right))
    unchecked = [using(kind, {"login": {"word": SECRET}}, name) for name in ("ours", "old", "broken", "none")]
    for config in (right, *unchecked):
        bundled = redact_configuration(config.model_dump(mode="json", by_alias=True))
        assert SECRET not in f"{describe_configuration(config)} {bundled} {config!r}"


def test_mechanism_registered_in_lower_case_is_selected_and_gets_its_settings_first() -> None:
    config = using("authenticators", {"login": {"word": "file:word"}})
    exchange = load_mechanisms(config)["OURS"]("context", "credentials", os.urandom)
    assert exchange.settings.login.word.read() == SECRET
    assert exchange.others == ("context", "credentials", os.urandom)


def test_plugin_without_our_settings_is_called_as_released() -> None:
    assert load_mechanisms(using("authenticators", {}, "old"))["OLD"](1, 2, 3).given == (1, 2, 3)
    assert problems(using("authorizers", {}, "old")) == ""
    for kind in ("key_providers", "audit_sinks"):
        assert problems(using(kind, {"a": "text"}, "old")) == ""
        assert problems(using(kind, {"a": ["list"]}, "old")).startswith(f"{KEYS[kind]}.a: must be a text")


def test_settings_that_nobody_would_get_are_refused() -> None:
    for kind, name in (("authorizers", "old"), ("authorizers", "acl"), ("authenticators", "SCRAM-SHA-256")):
        assert f"{name} takes no settings" in problems(using(kind, {"a": "1"}, name))
    with pytest.raises(ConfigError, match=r"auth\.mechanism_settings\.OURS: .*no effect.*a listener's sasl"):
        configured(auth={"mechanism_settings": {"ours": {}}})
    with pytest.raises(ConfigError, match=r"authorizer_settings\.ours: .*no effect"):
        configured(authorization={"authorizer_settings": {"ours": {}}})


@every_kind
def test_only_plugins_that_are_not_selected_are_reported(kind: str) -> None:
    lines = warnings_about("ours", using(kind, {}))
    assert sorted(line.partition(" in rivven.")[2].split()[0] for line in lines) == sorted({*GROUPS} - {kind})
    assert "of_a_firm" not in sys.modules


@pytest.mark.parametrize(
    ("group", "name", "reason"),
    [
        ("authenticators", "PLAIN", "write a password provider"),
        ("authenticators", "scram-sha-256", "SCRAM-SHA-256 is built in"),
        ("authorizers", "acl", "acl is built in"),
        ("key_providers", "file", "file is built in"),
        ("audit_sinks", "topic", "topic is built in"),
        ("password_provider", "staff", "did you mean rivven.password_providers?"),
    ],
)
def test_plugin_that_can_never_be_selected_is_reported(
    site: Path, group: str, name: str, reason: str
) -> None:
    write_package(site, "another", "", f"[rivven.{group}]\n{name} = another:make\n")
    (line,) = warnings_about(name, configured())
    assert "another.make" in line and reason in line


def test_log_hides_no_part_of_a_report(site: Path) -> None:
    write_package(site, "api_key", "", "[rivven.authenticators]\nAPI-KEY = api_key:ApiKey\n")
    (line,) = warnings_about("API-KEY", configured())
    assert "API-KEY (api_key.ApiKey)" in redact_text(line)


def test_selected_plugin_of_a_section_that_is_off_is_reported() -> None:
    silent = configured(audit={"enabled": False, "output": [{"type": "ours"}]})
    assert any("audit.enabled" in line for line in warnings_about("ours", silent))
    later = configured(storage={"encryption": {"enabled": False, "key_source": "ours"}})
    assert any("options.login: is required" in line for line in warnings_about("ours", later))


def test_check_warns_of_a_password_provider_that_cannot_look_users_up() -> None:
    (line,) = lookup_warnings(using("password_providers", {"login": {"word": "file:word"}}))
    assert "no method look_up" in line
