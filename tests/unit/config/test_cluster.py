"""The section `cluster`, from the file and from the environment."""

from __future__ import annotations

import pytest

from rivven.config.load import ConfigError, load

ALONE = {
    "RIVVEN_LISTENERS__0__NAME": "main",
    "RIVVEN_LISTENERS__0__BIND": "127.0.0.1:0",
    "RIVVEN_LISTENERS__0__PROTOCOL": "sasl_plaintext",
}
MEMBER = {**ALONE, "RIVVEN_CLUSTER__LISTENER__BIND": "127.0.0.1:9393"}


def test_cluster_secret_alone_does_not_enable_clustering() -> None:
    assert load(None, {**ALONE, "RIVVEN_CLUSTER_SECRET": "x", "RIVVEN_CLUSTER": "blue"}).cluster is None


def test_cluster_section_can_be_set_entirely_from_the_environment() -> None:
    more = {"RIVVEN_CLUSTER__JOIN": "a:1, b:2", "RIVVEN_CLUSTER__VOTERS": "5", "RIVVEN_CLUSTER_SECRET": "x"}
    cluster = load(None, MEMBER | more).cluster
    assert cluster is not None
    assert (cluster.join, cluster.voters) == (["a:1", "b:2"], 5)
    assert cluster.model_dump(mode="json")["secret"] == "env:RIVVEN_CLUSTER_SECRET"


def test_cluster_rack_setting_accepts_a_number() -> None:
    assert load(None, ALONE, {"node": {"rack": 7}}).node.rack == "7"


@pytest.mark.parametrize(
    ("env", "copies"), [(ALONE, 1), (MEMBER, 2), ({**MEMBER, "RIVVEN_BROKER__MIN_INSYNC_REPLICAS": "1"}, 1)]
)
def test_cluster_defaults_to_two_in_sync_replicas(env: dict[str, str], copies: int) -> None:
    config = load(None, env)
    assert config.broker["min.insync.replicas"] == copies
    assert config.topic_defaults["min.insync.replicas"] == str(copies)


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("LISTENER__BIND", "0.0.0.0:9393", "advertised must name"),
        ("LISTENER__ADVERTISED", "[::]:9393", "advertised must name"),
        ("SECRET", "hunter2", "must be a reference"),
        ("VOTERS", "4", "3 or 5"),
        ("JOIN", "nowhere", "host:port"),
    ],
)
def test_invalid_cluster_settings_are_refused_without_quoting_the_secret(
    key: str, value: str, reason: str
) -> None:
    with pytest.raises(ConfigError, match=reason) as caught:
        load(None, {**MEMBER, f"RIVVEN_CLUSTER__{key}": value})
    assert "hunter2" not in str(caught.value)
