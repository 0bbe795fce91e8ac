"""A protective setting that has no effect gets a warning, or is refused if no released file can have it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from rivven.config.load import ConfigError, validate
from rivven.config.start_warnings import start_warnings
from tests.cli.in_process import run_command

LISTENER = {"name": "outer", "bind": "127.0.0.1:9092", "protocol": "sasl_ssl"}
BASE = {"server": {"tls": {"cert_path": "server.crt", "key_path": "server.key"}}, "listeners": [LISTENER]}


def warnings(**sections: object) -> list[str]:
    return list(start_warnings(validate(BASE | sections, "test")))


@pytest.mark.parametrize(
    ("outer", "inner", "keys"),
    [
        ("security", "ip_allowlist", {"cidrs": ["10.0.0.0/8"]}),
        ("data_governance", "pii_detection", {"actions": [{"type": "mask", "severity": "high"}]}),
        ("storage", "encryption", {"key_rotation_days": 90}),
    ],
)
def test_section_with_keys_is_warned_of_only_without_its_switch(
    outer: str, inner: str, keys: dict[str, Any]
) -> None:
    (warning,) = warnings(**{outer: {inner: keys}})
    assert warning.startswith(f"{outer}.{inner}: sets {next(iter(keys))}, but is off without `enabled: true`")
    assert warnings(**{outer: {inner: keys | {"enabled": False}}}) == []
    assert warnings(**{outer: {inner: {}}}) == []


def test_config_check_warns_of_an_allowlist_without_its_switch(tmp_path: Path) -> None:
    file = tmp_path / "rivven.yaml"
    for switch in ({}, {"enabled": True}):
        file.write_text(
            json.dumps(BASE | {"security": {"ip_allowlist": {"cidrs": ["10.0.0.0/8"], **switch}}})
        )
        said = run_command(["config", "check", "--keys-only", str(file)]).err
        assert ("keeps no address out" in said) == (not switch)


def test_ipv4_mapped_allowed_network_is_warned_of_with_its_ipv4_spelling() -> None:
    networks = {"allowed_cidrs": ["::ffff:10.0.0.0/104", "::1", "10.0.0.0/8"]}
    advice = "::ffff:10.0.0.0/104 matches no client; write it as 10.0.0.0/8"
    assert warnings(listeners=[LISTENER | networks], admin=networks) == [
        f"listeners[0].allowed_cidrs: {advice}",
        f"admin.allowed_cidrs: {advice}",
    ]


def test_ipv4_mapped_trusted_proxy_is_refused_with_its_ipv4_spelling() -> None:
    proxies = {"trusted_proxies": ["::ffff:127.0.0.9"]}
    for sections in ({"listeners": [LISTENER | proxies]}, {"admin": proxies}):
        with pytest.raises(ConfigError, match=r"write it as 127\.0\.0\.9/32"):
            warnings(**sections)


def test_key_directory_alone_gets_no_warning() -> None:
    assert warnings(storage={"encryption": {"key_directory": "/var/lib/rivven-keys"}}) == []
