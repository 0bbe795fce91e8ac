"""`rivven config check` refuses what a start would, and says everything at once."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from rivven.app.start_check import start_problems
from rivven.config.models import Config
from tests.shipped.authority import Authority

WRONG: dict[str, tuple[dict[str, Any], dict[str, str], str]] = {
    "users": ({"auth": {"users_file": "{d}/f"}}, {"f": "users: [ann]"}, "auth.users_file: "),
    "an empty file": ({"auth": {"users_file": "{d}/f"}}, {"f": ""}, "is empty"),
    "roles": ({"authorization": {"rbac": {"file": "{d}/f"}}}, {"f": "roles: 7"}, "authorization.rbac.file: "),
    "policies": (
        {"authorization": {"authorizers": ["cedar"], "cedar": {"policy_dir": "{d}/p"}}},
        {"p/a.cedar": "permit("},
        "authorization.cedar.policy_dir: ",
    ),
    "an authorizer": ({"authorization": {"authorizers": ["opa"]}}, {}, "authorization.authorizers: "),
    "a candidate": (
        {"authorization": {"shadow": {"acl": {"file": "{d}/f"}}}},
        {"f": "[7]"},
        "authorization.shadow.acl.file: ",
    ),
    "issuers": ({"auth": {"oidc": {"issuers_file": "{d}/none"}}}, {}, "auth.oidc: "),
    "denials": (
        {"auth": {"mtls": {"denied_file": "{d}/f"}}},
        {"f": "CN=ann\n"},
        "auth.mtls.denied_file: ",
    ),
    "a key provider": ({"storage": {"encryption": {"enabled": True, "key_source": "x"}}}, {}, "key_source: "),
}


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    directory = tmp_path_factory.mktemp("pki")
    authority = Authority()
    certificate, key = authority.issue().write(directory, "server")
    (directory / "ca.crt").write_bytes(authority.pem)
    return {"cert_path": str(certificate), "key_path": str(key), "ca_path": str(directory / "ca.crt")}


def config(directory: Path, pair: dict[str, str], keys: dict[str, Any]) -> Config:
    def named(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: named(item) for key, item in value.items()}
        return value.replace("{d}", str(directory)) if isinstance(value, str) else value

    return Config.model_validate(
        {
            "data_dir": str(directory / "data"),
            "listeners": [
                {
                    "name": "a",
                    "bind": "127.0.0.1:0",
                    "protocol": "sasl_ssl",
                    "sasl": ["SCRAM-SHA-256", "OAUTHBEARER"],
                }
            ],
            "server": {"tls": {**pair, "client_auth": "optional"}},
            **named(keys),
        }
    )


@pytest.mark.parametrize("kind", WRONG)
def test_config_check_refuses_what_a_start_would_refuse(
    tmp_path: Path, pair: dict[str, str], kind: str
) -> None:
    keys, files, reason = WRONG[kind]
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    [problem] = start_problems(config(tmp_path, pair, keys))
    assert reason in problem.reason
    assert not (tmp_path / "data").exists()


def test_config_check_accepts_what_a_start_would_accept(tmp_path: Path, pair: dict[str, str]) -> None:
    (tmp_path / "roles").write_text("bindings: {defined-in-the-metadata: {users: [ann]}}\n")
    assert start_problems(config(tmp_path, pair, {"authorization": {"rbac": {"file": "{d}/roles"}}})) == []


def test_config_check_reports_all_problems_at_once(tmp_path: Path, pair: dict[str, str]) -> None:
    wrong = config(
        tmp_path, pair | {"cert_path": str(tmp_path / "none")}, {"auth": {"users_file": "{d}/none"}}
    )
    assert [str(problem.reason).partition(":")[0] for problem in start_problems(wrong)] == [
        "server.tls.cert_path",
        "auth.users_file",
    ]
