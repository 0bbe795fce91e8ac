"""What nodes report of their configurations, and which differences are found in that."""

import asyncio
from types import SimpleNamespace

import pytest

from rivven.app.config_report import ConfigReporter
from rivven.cluster.node_reports import NodeReport
from rivven.config.load import validate
from rivven.core.tasks import Tasks
from rivven.http.admin.cluster.config_problems import differing_listeners, differing_settings
from rivven_shared.identity_keys import decides_users_or_groups

LISTENER = {"name": "clients", "protocol": "sasl_ssl", "bind": "127.0.0.1:9093"}
TLS = {"cert_path": "/a.crt", "key_path": "/a.key"}
CLUSTER = {"listener": {"bind": "127.0.0.1:9393"}}
BASE = {
    "data_dir": "/data",
    "admin": {"bind": "127.0.0.1:9094"},
    "listeners": [LISTENER],
    "server": {"tls": TLS},
    "cluster": CLUSTER,
}
ISSUER = {"issuer": "https://id.example", "audiences": ["rivven"]}


async def report_of(settings, provider_settings=None):
    services = SimpleNamespace(
        config=validate(BASE | settings, "the test"),
        provider_settings=provider_settings or {},
        config_source=None,
        accepting=True,
        cluster=SimpleNamespace(links=SimpleNamespace(secret_ids=())),
        metadata=SimpleNamespace(image=SimpleNamespace(broker_configs={})),
        tasks=Tasks(),
        oidc=SimpleNamespace(key_fetch_problems=list),
    )
    return await ConfigReporter(services).report()


async def differences(usual, third, overridden=()):
    reports = await asyncio.gather(report_of(usual), report_of(usual), report_of(third))
    return [each.problem for each in differing_settings(dict(enumerate(reports, 1)), overridden)]


@pytest.mark.parametrize(
    ("third", "problem"),
    [
        ({"cluster": CLUSTER | {"voters": 5}}, "cluster.voters is 3 on nodes 1, 2 and 5 on node 3"),
        (
            {"cluster": CLUSTER | {"balance": "auto"}},
            "cluster.balance is off on nodes 1, 2 and auto on node 3",
        ),
        ({"audit": {"enabled": False}}, "audit.enabled is true on nodes 1, 2 and false on node 3"),
        ({"broker": {"num.partitions": "7"}}, "num.partitions is 1 on nodes 1, 2 and 7 on node 3"),
        (
            {"listeners": [LISTENER | {"sasl": ["PLAIN"]}]},
            "listeners.clients.sasl differs between nodes 1, 2 and node 3",
        ),
        (
            {"authorization": {"super_users": ["User:mallory"]}},
            "authorization.super_users differs between nodes 1, 2 and node 3",
        ),
        (
            {"auth": {"oidc": {"issuers": [ISSUER]}}},
            "auth.oidc.issuers differs between nodes 1, 2 and node 3",
        ),
        (
            {"storage": {"remote": {"bucket": "records"}}},
            "storage.remote is unset on nodes 1, 2 and set on node 3",
        ),
    ],
)
async def test_one_difference_is_named_once(third, problem):
    assert await differences({}, third) == [problem]


async def test_own_keys_and_another_order_are_no_difference():
    usual = {"authorization": {"super_users": ["User:a", "User:b"]}, "auth": {"oidc": {"issuers": [ISSUER]}}}
    third = {
        "authorization": {"super_users": ["User:b", "User:a"]},
        "auth": {"oidc": {"issuers": [ISSUER | {"ca_path": "/elsewhere.crt"}]}},
        "node": {"id": 3, "rack": "c"},
        "listeners": [LISTENER | {"bind": "127.0.0.1:9193"}],
        "server": {"tls": TLS | {"key_password": "env:PASSWORD"}},
        "admin": {"bind": "127.0.0.1:9194"},
        "limits": {"max_connections": 10},
    }
    assert await differences(usual, third) == []


async def test_dynamic_value_of_the_cluster_outweighs_the_files():
    name = "producer.id.expiration.ms"
    assert await differences({}, {"broker": {name: "3600000"}})
    assert await differences({}, {"broker": {name: "3600000"}}, overridden=[name]) == []


@pytest.mark.parametrize("key", ["auth.users_file", "tenants.policy_dir"])
async def test_files_are_compared_by_content_which_is_never_shown(tmp_path, key):
    section, name = key.split(".")

    def naming(folder, content):
        (tmp_path / folder).mkdir()
        (file := tmp_path / folder / "rules.cedar").write_text(content)
        return {section: {name: str(file.parent if name == "policy_dir" else file)}}

    usual = naming("a", "hunter2")
    assert await differences(usual, naming("b", "hunter2")) == []
    assert await differences(usual, naming("c", "hunter3")) == [
        f"the content of {key} differs between nodes 1, 2 and node 3"
    ]
    assert await differences(usual, {}) == [f"{key} is set on nodes 1, 2 and unset on node 3"]
    assert "hunter" not in str(await report_of(usual))


async def test_shared_settings_of_a_provider_are_compared_but_no_text_is_shown():
    usual = {"realm": "hunter2", "depth": 2, "domains": ["a", "b"], "base": "here"}
    odd = {"realm": "hunter3", "depth": 3, "domains": ["b", "a"], "base": None}
    reports = {1: await report_of({}, usual), 2: await report_of({}, odd), 3: await report_of({})}
    found = list(differing_settings(reports, ()))
    assert [each.problem.removeprefix("auth.password_provider.settings.") for each in found] == [
        "base is set on node 1 and unset on node 2",
        "depth is 2 on node 1 and 3 on node 2",
        "realm differs between node 1 and node 2",
    ]
    assert all(decides_users_or_groups(each.key) for each in found)
    assert "hunter" not in str(reports)


async def test_only_some_keys_decide_users_or_groups():
    provider = {"name": "ldap", "prefix": "dir:"}
    report = await report_of({"auth": {"password_provider": provider}})
    deciding = set(filter(decides_users_or_groups, report.settings))
    assert deciding >= {"auth.users_file", "auth.password_provider.prefix", "auth.oidc.issuers"}
    others = {"auth.password_provider.recheck_secs", "auth.mechanism", "cluster.voters"}
    assert others <= report.settings.keys() - deciding


def test_key_that_a_node_of_another_version_lacks_is_no_difference():
    reports = {1: NodeReport([], [], [], {"old": "1"}), 2: NodeReport([], [], [], {"old": "1", "new": "2"})}
    assert list(differing_settings(reports, ())) == []


def test_renamed_listener_is_blamed_on_the_odd_node():
    found = list(differing_listeners({1: ["main"], 2: ["main"], 3: ["clients"]}))
    assert [each.nodes for each in found] == [[3], [3]]
    assert "the listener main of nodes 1, 2 is missing on node 3" in found[1].problem
