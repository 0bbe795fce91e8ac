"""Settings and first steps that do not do what they seem to: each warning or error names what to write."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from rivven_cli.exits import Exit
from rivven_client import TLS, NotAllowed, import_hints
from rivven_client.admin.http import AdminApi
from rivven_client.profile import Profile
from rivven_client.sync import Admin, Producer
from tests.cli.in_process import Terminal, run_command
from tests.shipped.broker import ShippedBroker
from tests.shipped.ports import free_port


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShippedBroker]:
    """A broker with the default mechanisms, and two listeners.

    The first drops the server's `min_version`. The second advertises a name that its certificate lacks.
    """
    made = ShippedBroker(tmp_path_factory.mktemp("misleading"))
    files = {"cert_path": str(made.pki.certificate), "key_path": str(made.pki.key)}
    listener = {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl", "tls": files}
    misnamed = {"name": "misnamed", "bind": "127.0.0.1:0", "protocol": "tls", "advertised": "other.test:9092"}
    made.change(server={"tls": files | {"min_version": "1.3"}}, listeners=[listener, misnamed])
    with made.unharmed():
        yield made


def refusal_of_file(tmp_path: Path, text: str) -> str:
    (tmp_path / "rivven.yaml").write_text(text)
    return run_command(["config", "check", str(tmp_path / "rivven.yaml")], Exit.CONFIG).err


@pytest.mark.slow
def test_listener_that_drops_a_demand_of_server_tls_warns_at_start_and_in_config_check(
    broker: ShippedBroker,
) -> None:
    warning = "listeners[0].tls (sasl_ssl): replaces all of server.tls, so server.tls.min_version"
    assert warning in run_command(["config", "check", "--keys-only", str(broker.config_path)]).err
    assert broker.logs(warning)


@pytest.mark.slow
def test_log_names_the_advertised_address_and_a_certificate_that_lacks_it(broker: ShippedBroker) -> None:
    address = broker.connection().bootstrap
    assert broker.logs(f"listener sasl_ssl listens on {address}, and advertises {address}")
    assert broker.logs(
        "listener misnamed advertises other.test:9092, but its certificate is not for other.test"
    )
    assert broker.logged().count("its certificate is not for") == 1


@pytest.mark.slow
def test_token_on_a_default_listener_logs_in_by_scram_and_plain_names_the_setting(
    broker: ShippedBroker,
) -> None:
    rivven = Terminal(broker)
    rivven("topic create by-token")
    printed = rivven("auth token create --name service")
    assert "`auth.mechanism`" in printed.err
    facts = dict(re.findall(r"^(\w+):? +(\S+)$", printed.out, re.MULTILINE))
    servers, tls = broker.connection().bootstrap, TLS(ca=broker.pki.ca)
    refused = pytest.raises(NotAllowed, match=r"add PLAIN to the listener's `sasl`, or to `auth\.mechanism`")
    with refused, Producer(servers=servers, tls=tls, token=facts["token"]) as producer:
        producer.send("by-token", b"one")
    with Producer(servers=servers, tls=tls, auth=(facts["kafka_user"], facts["kafka_password"])) as producer:
        assert producer.send("by-token", b"one").offset == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "warns"),
    [("", True), ("-o json", True), ("--scope '*:*'", True), ("--scope topic:a:produce", False)],
)
def test_token_create_warns_if_the_token_has_all_rights_of_its_owner(
    broker: ShippedBroker, options: str, warns: bool
) -> None:
    printed = Terminal(broker)(f"auth token create --name wide {options}")
    assert ("has all the rights of User:admin" in printed.out + printed.err) == warns


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scope", "warns"), [([], True), (["role:admin"], True), (["topic:a:produce"], False)]
)
def test_admin_api_and_python_client_warn_if_a_token_has_all_rights_of_its_owner(
    broker: ShippedBroker, caplog: pytest.LogCaptureFixture, scope: list[str], warns: bool
) -> None:
    login = (broker.admin.user, broker.admin.password)
    where = {"servers": broker.connection().bootstrap, "admin_url": broker.admin_url()}
    with Admin(**where, tls=TLS(ca=broker.pki.ca), auth=login) as admin:
        made = admin.create_token("wide", scope=scope)
    assert ("has all the rights of User:admin" in made["warning"]) == warns
    assert ("has all the rights of User:admin" in caplog.text) == warns
    assert made["token"] not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/console", "/api/v1", "/admin/", "/a/b"])
def test_admin_url_with_a_path_that_no_proxy_serves_still_reaches_the_admin_api(
    broker: ShippedBroker, caplog: pytest.LogCaptureFixture, path: str
) -> None:
    settings = broker.connection().librdkafka()
    api = AdminApi(Profile("stray", settings, admin_url=broker.admin_url() + path), 60)
    made = api.post("/v1/tokens", {"name": path})
    assert api.get(f"/v1/tokens/{made['info']['id']}")["name"] == path
    assert caplog.text.count("remove that from admin.url") == (path != "/console")


@pytest.mark.slow
def test_misspelt_variable_and_value_hidden_by_a_dynamic_one_are_reported_everywhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    variable, hidden = "RIVVEN_BROKER_LOG_RETENTION_HOURS", "broker.log.retention.hours of the configuration"
    broker = ShippedBroker(tmp_path, settings={"log.retention.hours": "30d"})
    broker.patch(f"import os\nos.environ[{variable!r}] = '-1'")
    monkeypatch.setenv(variable, "-1")

    def warnings_of(command: str) -> str:
        return run_command(["config", *command.split(), str(broker.config_path)]).err

    def set_retention(value: str | None) -> None:
        operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
        entry = ConfigEntry("log.retention.ms", value, incremental_operation=operation)
        resource = ConfigResource("broker", "1", incremental_configs=[entry])
        admin = AdminClient(broker.connection().librdkafka())
        admin.incremental_alter_configs([resource])[resource].result(60)

    with broker.unharmed():
        assert broker.logs(f"the variable {variable}")
        set_retention("3600000")
        assert broker.logs(hidden)
        broker.until(lambda: hidden in warnings_of("describe"))
        logged_before = broker.logged().count(hidden)
        broker.restart()
        broker.until(lambda: broker.logged().count(hidden) > logged_before)
        broker.until(lambda: hidden in warnings_of("describe"))  # A thread writes the file that it reads.
        for printed in warnings_of("describe"), warnings_of("check"), Terminal(broker)("doctor").out:
            assert hidden in printed and f"the variable {variable}" in printed
        assert Terminal(broker).json("cluster status")["config_problems"] == []
        set_retention(None)
        broker.until(lambda: hidden not in warnings_of("describe"))


def test_token_create_without_an_admin_api_names_the_section(tmp_path: Path) -> None:
    (tmp_path / "client.properties").write_text(f"bootstrap.servers=127.0.0.1:{free_port()}\n")
    login = ["--command-config", str(tmp_path / "client.properties")]
    create = ["auth", "token", "create", "--name", "service"]
    without_url = run_command([*login, *create], Exit.REFUSED).err
    assert "--admin-url" in without_url and "`admin: {bind:" in without_url
    nobody = ["--admin-url", f"https://127.0.0.1:{free_port()}"]
    assert "`admin: {bind:" in run_command([*login, *nobody, *create], Exit.UNREACHABLE).err


def test_file_without_listeners_is_refused_with_an_example_that_is_valid(tmp_path: Path) -> None:
    text = "server: {tls: {enabled: true, cert_path: server.crt, key_path: server.key}}\n"
    [example] = re.findall(r"`(listeners: .*?)`", refusal_of_file(tmp_path, text))
    (tmp_path / "rivven.yaml").write_text(text + example)
    run_command(["config", "check", "--keys-only", str(tmp_path / "rivven.yaml")])


@pytest.mark.parametrize(
    ("section", "way"),
    [
        ("sources", "rivven connect --config"),
        ("transforms", "rivven connect --config"),
        ("users", "auth.users_file"),
        ("roles", "authorization.rbac.file"),
    ],
)
def test_section_of_another_file_is_refused_with_its_place(tmp_path: Path, section: str, way: str) -> None:
    assert way in refusal_of_file(tmp_path, f"{section}: {{orders: {{}}}}\n")


def test_password_in_a_pipe_is_refused_with_options_that_the_command_has(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"Correct-horse-7\n")))
    advice = run_command(["auth", "hash-password"], Exit.USAGE).err
    assert "`--password-file -`" in advice and "--generate" not in advice
    assert "--generate" in run_command(["user", "create", "ann"], Exit.USAGE).err
    hashed = run_command(["auth", "hash-password", "--iterations", "4096", "--password-file", "-"])
    assert hashed.out.startswith("$scram-sha-256$")


@pytest.mark.parametrize("module", ["rivven_client", "rivven_client.sync"])
@pytest.mark.parametrize(
    ("name", "way"),
    [
        ("ProducerConfig", "keyword arguments"),
        ("ResilientClientConfig", "keyword arguments"),
        ("TlsConfig", r"tls=TLS\("),
        ("Client", "use Producer, Consumer, Admin"),
    ],
)
def test_import_of_another_clients_class_says_what_to_write(module: str, name: str, way: str, caplog) -> None:
    import_hints._warn_once.cache_clear()
    for missing in (name, "Producr"):
        with pytest.raises(ImportError, match=f"cannot import name '{missing}'"):
            exec(f"from {module} import {missing}", {})  # This statement hides an AttributeError's text.
    [advice] = [text for text in caplog.messages if text.startswith(f"{module} has no ")]
    assert re.search(way, advice)


@pytest.mark.parametrize("module", ["rivven_client", "rivven_client.sync"])
def test_look_up_of_another_clients_class_is_an_attribute_error_with_the_advice(module: str) -> None:
    imported = import_module(module)
    assert not hasattr(imported, "Client")
    assert getattr(imported, "ProducerConfig", None) is None
    with pytest.raises(AttributeError, match="use Producer, Consumer, Admin"):
        imported.Client()
