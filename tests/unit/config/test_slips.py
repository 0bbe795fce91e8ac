"""Slips in settings: ambiguous times, empty paths, misspelt variables, hidden values."""

import pytest

from rivven.app.dynamic_settings import FILE_NAME, hidden_values, hidden_values_on_disk
from rivven.config.container import container_profile
from rivven.config.errors import ConfigError
from rivven.config.ignored_variables import ignored_variable_warnings
from rivven.config.load import load, validate
from rivven.config.topic_settings import TOPIC_SETTINGS
from rivven.config.units import configured_number, to_plain_number
from rivven_cli.exits import Exit
from tests.cli.in_process import run_command

BASE = {"insecure": True, "listeners": [{"name": "main", "bind": "127.0.0.1:9092", "protocol": "plaintext"}]}


def refusal_of(variable, value):
    with pytest.raises(ConfigError) as refused:
        load(None, {variable: value}, BASE)
    [problem] = refused.value.problems
    assert problem.source == f"environment variable {variable}"
    return problem


@pytest.mark.parametrize(
    "key",
    [
        "broker.log.retention.ms",
        "broker.log.retention.minutes",
        "broker.log.retention.hours",
        "broker.offsets.retention.minutes",
        "broker.log.cleaner.delete.retention.ms",
        "broker.log.cleaner.min.compaction.lag.ms",
        "broker.delete.topic.grace.ms",
        "audit.retention.max_age_days",
    ],
)
def test_what_could_mean_months_is_refused_where_it_deletes_data(key):
    section, name = key.split(".", 1)
    variable = f"RIVVEN_{section}__{name.replace('.', '_' if section == 'broker' else '__')}".upper()
    problem = refusal_of(variable, "6M")
    assert problem.key == key and "months" in problem.reason


@pytest.mark.parametrize(
    ("text", "plain"),
    [("6m", "360000"), ("6 MIN", "360000"), ("PT6M", "360000"), ("1H30M", "5400000"), ("7D", "604800000")]
    + [(text, "604800000") for text in ("604_800_000", "6.048e+08")],
)
def test_file_and_commands_read_a_retention_alike(text, plain):
    assert configured_number("log.retention.ms", text) == to_plain_number("retention.ms", text) == plain


def test_capital_m_keeps_its_meaning_in_a_file_where_nothing_is_deleted():
    settings = {"log.retention.check.interval.ms": "5M", "log.retention.bytes": "5M"}
    remote = {"bucket": "records", "backup_interval": "5M"}
    sections = {"broker": settings, "limits": {"idle_timeout_secs": "5M"}, "storage": {"remote": remote}}
    config = validate(BASE | sections, "the test")
    assert [config.broker[name] for name in settings] == [300_000, 5 << 20]
    assert config.limits.idle_timeout_secs == config.storage.remote.backup_interval == 300


def test_topic_setting_says_why_it_refuses_a_capital_m():
    with pytest.raises(ValueError, match="months"):
        TOPIC_SETTINGS["retention.ms"].parse(to_plain_number("retention.ms", "6M"))


@pytest.mark.parametrize("value", ["", " "])
@pytest.mark.parametrize("variable", ["RIVVEN_DATA_DIR", "RIVVEN_STORAGE__ENCRYPTION__KEY_DIRECTORY"])
def test_empty_variable_for_a_path_is_refused(variable, value):
    assert "empty" in refusal_of(variable, value).reason


def test_empty_data_directory_is_refused_in_a_container_and_as_an_option():
    with pytest.raises(ConfigError, match=r"RIVVEN_DATA_DIR.*empty"):
        container_profile({"RIVVEN_DEV_HOST": "rivven", "RIVVEN_DATA_DIR": ""})
    assert "empty" in run_command(["server", "--data-dir", "", "--port", "1"], Exit.USAGE).err


def test_broker_variable_with_too_many_underscores_is_refused_with_the_right_name():
    reason = refusal_of("RIVVEN_BROKER__LOG__RETENTION__HOURS", "1").reason
    assert "RIVVEN_BROKER__LOG_RETENTION_HOURS" in reason


def test_key_that_python_reserves_has_its_variable():
    with pytest.raises(ConfigError, match=r"no such key: rate_limiting\.global\.colour; known here"):
        load(None, {"RIVVEN_RATE_LIMITING__GLOBAL__COLOUR": "1"}, BASE)


def test_broker_setting_without_a_value_is_refused_with_its_name():
    with pytest.raises(ConfigError) as refused:
        validate(BASE | {"broker": {"log.retention.ms": None}}, "the test")
    assert refused.value.problems[0].key == "broker.log.retention.ms"


@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("RIVVEN_BROKER_LOG_RETENTION_HOURS", "RIVVEN_BROKER__LOG_RETENTION_HOURS"),
        ("RIVVEN_BROKER_LOG_RETENTON_HOURS", "RIVVEN_BROKER__LOG_RETENTION_HOURS"),
        ("RIVVEN_LOG_RETENTION_MS", "RIVVEN_BROKER__LOG_RETENTION_MS"),
        ("RIVVEN_DATADIR", "RIVVEN_DATA_DIR"),
        ("rivven_data_dir", "RIVVEN_DATA_DIR"),
        ("RIVVEN_NODE_ID", "RIVVEN_NODE__ID"),
        ("RIVVEN_LISTENERS_1_BIND", "RIVVEN_LISTENERS__1__BIND"),
        ("RIVVEN_STORAGE_ENCRYPTION_ENABLED", "RIVVEN_STORAGE__ENCRYPTION__ENABLED"),
    ],
)
def test_variable_that_nearly_names_a_key_is_reported_without_its_value(variable, meant):
    [warning] = ignored_variable_warnings(validate(BASE, "the test"), {variable: "hunter2"})
    assert variable in warning and f"{meant}?" in warning and "hunter2" not in warning


def test_variables_of_kubernetes_the_client_and_secrets_are_not_reported():
    names = "SERVERS USER PASSWORD TOKEN TOKEN_FILE CA CERT KEY TLS ADMIN_URL PROFILE CLUSTER_SECRET DATA_DIR"
    env = {f"RIVVEN_{name}": "x" for name in (*names.split(), "SERVER_TLS_KEY_PASSWORD")}
    for service in "RIVVEN", "RIVVEN_ADMIN", "RIVVEN_METRICS", "RIVVEN_BROKER", "RIVVEN_SCHEMA_REGISTRY":
        env |= {f"{service}_{name}": "1" for name in ("SERVICE_HOST", "SERVICE_PORT", "PORT_9092_TCP_ADDR")}
        env[f"{service}_PORT"] = "tcp://10.0.0.1:9092"
    env |= {"RIVVEN_NODE_RACK": "a", "RIVVEN_NODE__RACK": "a"}
    tls = {"cert_path": "a.crt", "key_path": "a.key", "key_password": "env:RIVVEN_SERVER_TLS_KEY_PASSWORD"}
    assert ignored_variable_warnings(validate(BASE | {"server": {"tls": tls}}, "the test"), env) == []


@pytest.mark.parametrize(
    ("written", "dynamic", "named"),
    [
        (
            {"log.retention.ms": "30d"},
            {"1": {"log.retention.ms": "1000"}},
            "log.retention.ms=1000 of broker 1",
        ),
        ({"log.retention.hours": "30d"}, {"": {"log.retention.ms": "1000"}}, "broker.log.retention.hours"),
        ({"log.retention.hours": 1}, {"": {"log.retention.ms": "3600000"}}, None),
        ({"log.retention.ms": 5}, {"": {"log.retention.ms": "1000"}, "1": {"log.retention.ms": "5"}}, None),
        ({"log.retention.ms": 5}, {"2": {"log.retention.ms": "1000"}}, None),
        ({}, {"": {"log.retention.ms": "1000", "leader.replication.throttled.rate": "1000"}}, None),
    ],
)
def test_value_is_hidden_only_by_another_dynamic_value_for_its_node(written, dynamic, named):
    found = hidden_values(validate(BASE | {"broker": written}, "the test"), dynamic)
    assert [named in line for line in found] == ([True] if named else [])


@pytest.mark.parametrize("content", ["{", "[]", '{"version": 2}', '{"version": 1, "scopes": {"": {"x": 1}}}'])
def test_unusable_file_of_dynamic_settings_is_reported(tmp_path, content):
    (tmp_path / FILE_NAME).write_text(content)
    [line] = hidden_values_on_disk(validate(BASE | {"data_dir": str(tmp_path)}, "the test"))
    assert "not known" in line
