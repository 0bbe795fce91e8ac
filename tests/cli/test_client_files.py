"""`--client-file`: the file of a new user or token works with real clients, and with our own commands."""

from __future__ import annotations

import errno
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from rivven_cli.exits import Exit
from rivven_client.profile import read_properties
from tests.cli.in_process import QUICK_LOGINS, Printed, Terminal, run_command
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import make_tenant

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShippedBroker]:
    directory = tmp_path_factory.mktemp("client-files")
    with ShippedBroker(directory, settings={"num.partitions": 1}, extra=QUICK_LOGINS).unharmed() as running:
        Terminal(running)("topic create orders")
        yield running


@pytest.fixture
def rivven(broker: ShippedBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Terminal:
    monkeypatch.chdir(tmp_path)
    return Terminal(broker)


def run_with(file: str, line: str, code: int = Exit.OK) -> Printed:
    return run_command(["--command-config", file, "--timeout", "60", *line.split()], code)


def produce_with_confluent(file: str, topic: str) -> str:
    """Returns the name of the delivery's error, or ""."""
    settings = dict(line.split("=", 1) for line in Path(file).read_text().splitlines())
    errors = []
    producer = Producer(settings, log_level=0)
    producer.produce(topic, b"one", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0
    return errors[0].name() if errors[0] else ""


def test_file_of_a_user_is_private_and_serves_librdkafka_and_whoami(rivven: Terminal) -> None:
    printed = rivven("user create shop --generate --client-file shop.properties")
    rivven("acl create --principal user:shop --resource topic:orders --action produce --allow")
    assert Path("shop.properties").stat().st_mode & 0o777 == 0o600
    assert read_properties(Path("shop.properties")).settings["sasl.password"] not in printed.out + printed.err
    assert produce_with_confluent("shop.properties", "orders") == ""
    assert "user:shop" in run_with("shop.properties", "whoami").out
    if shutil.which("kcat"):
        listed = subprocess.check_output(["kcat", "-F", "shop.properties", "-L", "-m", "60"], text=True)
        assert 'topic "orders"' in listed


def test_file_of_a_token_keeps_its_scope_at_the_listener_and_at_the_admin_api(rivven: Terminal) -> None:
    made = rivven.json("auth token create --name app --scope topic:orders:produce --client-file app.txt")
    assert made["client_file"] == "app.txt"
    assert produce_with_confluent("app.txt", "orders") == ""
    assert produce_with_confluent("app.txt", "payments") == "TOPIC_AUTHORIZATION_FAILED"
    assert json.loads(run_with("app.txt", "whoami -o json").out)["scope"] == ["topic:orders:produce"]
    assert run_with("app.txt", "authz explain --action delete --resource topic:orders").out.startswith(
        "DENIED"
    )
    rivven("auth token revoke app --yes")
    refused = run_with("app.txt", f"--admin-url {rivven.broker.admin_url()} whoami", Exit.AUTHENTICATION)
    assert "API token" in refused.err


def test_files_of_a_tenant_lead_into_its_namespace(rivven: Terminal) -> None:
    acme = make_tenant(rivven.broker, "acme")
    alice = Terminal(rivven.broker, acme.account())
    alice("user create bob --generate --client-file bob.txt")
    alice("auth token create --name app --client-file token.txt --client-format java")
    for file, user in ("bob.txt", "bob"), ("token.txt", "alice"):
        caller = json.loads(run_with(file, "whoami -o json").out)
        assert (caller["principal"], caller["tenant"], caller["namespace"]) == (
            f"User:{user}",
            "acme",
            "prod",
        )
    in_whole_tenant = Terminal(rivven.broker, acme.account(None))
    in_whole_tenant("auth token create --name wide --client-file wide.txt", Exit.USAGE)
    assert alice.column("auth token list", "name") == ["app"]
    assert not Path("wide.txt").exists()


@pytest.mark.parametrize("command", ["user create nobody --generate", "auth token create --name nobody"])
def test_path_that_cannot_be_a_new_file_is_refused_before_anything_is_created(
    rivven: Terminal, command: str
) -> None:
    Path("taken").write_text("mine")
    Path("link").symlink_to("absent")
    rivven(f"{command} --client-file taken", Exit.EXISTS)
    rivven(f"{command} --client-file link", Exit.EXISTS)
    rivven(f"{command} --client-file absent/file", Exit.FAILED)
    rivven(f"{command} --client-format java", Exit.USAGE)
    assert Path("taken").read_text() == "mine"
    assert sorted(os.listdir()) == ["link", "taken"]
    assert "nobody" not in rivven(f"{command.partition(' create')[0]} list").out


def test_refused_command_leaves_no_file(rivven: Terminal) -> None:
    rivven("user create admin --generate --client-file new", Exit.EXISTS)
    rivven("auth token create --name wrong --scope nonsense --client-file new", Exit.REFUSED)
    assert os.listdir() == []


def test_password_that_only_java_can_escape_is_refused_for_librdkafka(rivven: Terminal) -> None:
    password = 'Aa1 "quoted"; #=\\'
    Path("password").write_text(password)
    create = "user create odd --password-file password --iterations 4096 --client-file odd.txt"
    rivven(create, Exit.USAGE)
    rivven(f"{create} --client-format java")
    assert read_properties(Path("odd.txt")).settings["sasl.password"] == password


@pytest.mark.parametrize("client", ["librdkafka", "java"])
def test_cas_of_a_trust_store_reach_the_new_file(rivven: Terminal, client: str) -> None:
    operator = rivven.broker.connection().librdkafka_file(Path("operator.txt"))
    lines = [line for line in operator.read_text().splitlines() if not line.startswith("ssl.ca.")]
    inline = rivven.broker.pki.ca.read_text().replace("\n", "\\n")
    operator.write_text(
        "\n".join([*lines, "ssl.truststore.type=PEM", f"ssl.truststore.certificates={inline}"])
    )
    run_with("operator.txt", f"user create {client} --generate --client-file new --client-format {client}")
    assert f"user:{client}" in run_with("new", "whoami").out


def write_operator_with_private_ca(rivven: Terminal) -> Path:
    """Writes operator.txt, and returns its CA file, which also holds a key."""
    private = Path("private.pem")
    private.touch(0o600)
    private.write_text(rivven.broker.pki.ca.read_text() + new_key_pem())
    operator = rivven.broker.connection().librdkafka_file(Path("operator.txt"))
    operator.write_text(operator.read_text().replace(str(rivven.broker.pki.ca), str(private.absolute())))
    return private


def new_key_pem() -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def test_files_outlive_the_private_ca_file_of_the_operator(rivven: Terminal) -> None:
    private = write_operator_with_private_ca(rivven)
    run_with("operator.txt", "user create copied --generate --client-file copied")
    create_token = "auth token create --name inline --client-file inline --client-format java"
    run_with("operator.txt", f"--admin-url {rivven.broker.admin_url()} {create_token}")
    private.unlink()
    assert Path("copied.ca.crt").stat().st_mode & 0o777 == 0o644
    assert Path("copied.ca.crt").read_text() == rivven.broker.pki.ca.read_text()
    assert "user:copied" in run_with("copied", "whoami").out
    assert "location" not in Path("inline").read_text()
    assert "PRIVATE KEY" not in Path("inline").read_text()
    assert produce_with_confluent("copied", "orders") == "TOPIC_AUTHORIZATION_FAILED"
    run_with("inline", "whoami")


def test_copy_of_the_ca_is_reused_only_if_it_is_equal(rivven: Terminal) -> None:
    write_operator_with_private_ca(rivven)
    create = "user create again --generate --client-file again"
    Path("again.ca.crt").write_text("mine")
    run_with("operator.txt", create, Exit.EXISTS)
    assert Path("again.ca.crt").read_text() == "mine"
    shutil.copy(rivven.broker.pki.ca, "again.ca.crt")
    run_with("operator.txt", create)
    assert "user:again" in run_with("again", "whoami").out


def test_secret_is_shown_if_the_disk_refuses_the_file(
    rivven: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", refuse)
    assert "password:" in rivven("user create unlucky --generate --client-file new", Exit.FAILED).out
    assert "rvn_" in rivven("auth token create --name unlucky --client-file new", Exit.FAILED).out
    assert os.listdir() == []
