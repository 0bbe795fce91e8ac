"""The runbooks about certificates: each line typed against the shipped command, and checked.

Each ends with a restart, after which librdkafka reads the records from before.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import ssl
import struct
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import yaml
from confluent_kafka import Consumer, TopicPartition
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from rivven.tls import pki
from rivven_cli.tls.key_files import read_certificate
from rivven_client.profile import read_profile
from tests.dev.forking import forking_rivven
from tests.dev.runbook import Operator, blocks
from tests.dev.transcript import parse_steps, strip_output
from tests.shipped.authority import DAY_S, Authority, Issued
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

pytestmark = pytest.mark.nightly

PAGE = Path(__file__).parents[2] / "docs" / "secure/tls.md"
FIRST, SERVER, AUTHORITY, REVOKE, ENDED, RETIRE = (
    "Runbook: issue client certificates",
    "Runbook: rotate a server certificate",
    "Runbook: rotate the CA",
    "Runbook: revoke a client's certificate",
    "Runbook: a certificate has expired",
    "Runbook: retire an issuing CA",
)
PICKED_UP_SECONDS = 10.0
"""What the project promises; it takes about half a second."""


def scripts(heading: str) -> list[str]:
    return [text for language, text in blocks(PAGE, heading) if language in ("sh", "console")]


class TlsOperator(Operator):
    """Has the node and the profile that `rivven setup` writes, and a port for client certificates."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.services_port = free_port()
        self.profiles = directory / ".config/rivven/profiles.yaml"
        self.environment |= {"HOME": str(directory), "XDG_CONFIG_HOME": str(directory / ".config")}
        self.types("rivven setup broker.example.com --use; mv rivven-setup/pki .")
        shutil.copytree(directory / "rivven-setup/node-1/etc", self.etc, dirs_exist_ok=True)
        for file in (self.etc / "rivven.yaml", self.profiles):
            file.write_text(self.adapted(file.read_text()))

    def adapted(self, text: str) -> str:
        text = text.replace("0.0.0.0:9095", "127.0.0.1:9095").replace(":9095", f":{self.services_port}")
        return super().adapted(text)

    def _run_script(self, script: str, code: int = 0) -> str:
        with forking_rivven() as first:
            path = os.pathsep.join([*map(str, first), "$PATH"])
            return super()._run_script(f'PATH="{path}"\n{script}', code)


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[TlsOperator]:
    """The broker runs with the listener for client certificates, and alice and bob have theirs."""
    made = TlsOperator(tmp_path)
    made.types(scripts(FIRST)[0])
    [added] = [yaml.safe_load(made.adapted(text)) for kind, text in blocks(PAGE, FIRST) if kind == "yaml"]
    file = made.etc / "rivven.yaml"
    configuration = yaml.safe_load(file.read_text())
    configuration["listeners"] += added.pop("listeners")
    configuration["auth"] |= added.pop("auth")
    assert not added
    file.write_text(yaml.safe_dump(configuration))
    start(made)
    yield made
    made.stops()


def let_alice_in(operator: TlsOperator) -> None:
    operator.types("rivven topic create orders --partitions 1")
    operator.types(scripts(FIRST)[2])


def start(operator: TlsOperator) -> None:
    operator.serves("rivven server --config /etc/rivven/rivven.yaml")


def restarts_with(operator: TlsOperator, *records: str) -> None:
    """The broker starts again without a complaint about its files, and has exactly these records."""
    operator.stops()
    logged = len(operator.tail(0))
    start(operator)
    settings = read_profile(operator.profiles, None, {}).settings
    consumer = Consumer({**settings, "group.id": "after-restart"})
    try:
        consumer.assign([TopicPartition("orders", 0, 0)])
        assert [record.value().decode() for record in consumer.consume(len(records), 30)] == list(records)
        assert consumer.get_watermark_offsets(TopicPartition("orders", 0), 30) == (0, len(records))
    finally:
        consumer.close()
    assert "crl_path" not in operator.tail(0)[logged:]


class Client:
    """A client's TLS connection that stays open, as far as one request (ApiVersions)."""

    def __init__(self, operator: TlsOperator, name: str = "alice", trusts: str = "pki/ca.crt") -> None:
        directory = operator.directory
        context = ssl.create_default_context(cafile=str(directory / trusts))
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_cert_chain(directory / f"pki/{name}.crt", directory / f"pki/{name}.key")
        raw = socket.create_connection(("localhost", operator.services_port), timeout=PICKED_UP_SECONDS)
        self.socket = context.wrap_socket(raw, server_hostname="localhost")
        self.shown = self.socket.getpeercert(True)

    def works(self) -> bool:
        """Whether it is answered."""
        try:
            self.socket.sendall(struct.pack(">ihhih", 10, 18, 0, 7, -1))
            answer = self.socket.recv(4096)
        except OSError:
            return False
        return answer[4:8] == struct.pack(">i", 7)

    def ends(self) -> bool:
        """Whether the broker closes it without sending anything more."""
        try:
            return self.socket.recv(1) == b""
        except ConnectionResetError:
            return True

    def close(self) -> None:
        self.socket.close()


def shown_by(operator: TlsOperator) -> bytes:
    client = Client(operator)
    client.close()
    return client.shown


def admits(operator: TlsOperator, name: str, trusts: str = "pki/ca.crt") -> bool:
    client = Client(operator, name, trusts)
    try:
        return client.works()
    finally:
        client.close()


def serial_in(path: Path) -> str:
    certificate = pki.x509.load_pem_x509_certificate(path.read_bytes())
    return f"{certificate.serial_number:x}"


def test_client_certificate_runbook_yields_working_certificates(operator: TlsOperator) -> None:
    assert "problem" not in operator.types(scripts(FIRST)[1])
    let_alice_in(operator)
    daily = scripts(FIRST)[3]
    assert "soon" not in operator.types(daily)
    sooner = parse_steps(daily)[0].command.replace("30d", "400d")
    assert "soon" in operator.types(sooner, code=1), "a control"
    refused = operator.types("rivven --profile alice topic delete orders --yes", code=12)
    assert "orders" in refused
    restarts_with(operator, "hello")


def test_every_code_block_of_the_tls_runbooks_is_run_by_a_test() -> None:
    """One that is added must be typed by a test below."""
    counts = {heading: len(scripts(heading)) for heading in (FIRST, SERVER, AUTHORITY, REVOKE, ENDED, RETIRE)}
    assert counts == {FIRST: 4, SERVER: 2, AUTHORITY: 6, REVOKE: 3, ENDED: 4, RETIRE: 2}
    fences = re.findall(r"^```\w+$", PAGE.read_text(), re.MULTILINE)
    assert len(fences) == sum(counts.values()) + 2
    shown = re.findall(r"(?s)```yaml\n(.*?)```", PAGE.read_text())[0]
    sample = yaml.safe_load((PAGE.parents[2] / "config/production.yaml").read_text())
    assert yaml.safe_load(shown) == {"server": sample["server"]}


def test_server_certificate_rotation_runbook_works_as_written(operator: TlsOperator) -> None:
    let_alice_in(operator)
    renew, look = scripts(SERVER)
    operator.types(renew)
    names = "--san localhost --san kafka.example.com"
    operator.types(f"rivven tls issue --cn localhost {names} --out /etc/rivven/tls --name server --force")
    until(lambda: b"kafka.example.com" in shown_by(operator), PICKED_UP_SECONDS, operator.tail)
    before = Client(operator)
    operator.types(strip_output(renew))
    until(lambda: shown_by(operator) != before.shown, PICKED_UP_SECONDS, operator.tail)
    assert b"kafka.example.com" in shown_by(operator)
    assert before.works(), "the connection from before stays"
    before.close()
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed: the second step was not typed")
    served, in_file = re.findall(r"serial(?:=|: +)([0-9A-Fa-f]+)", operator.types(look))
    assert served.lower().lstrip("0") == in_file == serial_in(operator.etc / "tls" / "server.crt")
    restarts_with(operator, "hello")


def test_ca_rotation_runbook_works_as_written_and_the_later_runbooks_after_it(operator: TlsOperator) -> None:
    let_alice_in(operator)
    make, trust_both, issue, look, drop, remedy = scripts(AUTHORITY)
    operator.types(make)
    operator.types(trust_both)
    operator.types("rivven --profile alice produce orders 'between the stages'")
    operator.types(issue)
    assert works(operator)
    operator.types("rivven --profile alice produce orders 'the old one still counts'")
    assert "CN=Rivven CA" in operator.types(look)

    old = ssl.create_default_context(cafile=str(operator.directory / "both.crt"))
    old.load_cert_chain(operator.directory / "pki" / "alice.crt", operator.directory / "pki" / "alice.key")
    raw = socket.create_connection(("localhost", operator.services_port), timeout=PICKED_UP_SECONDS)
    forgotten = old.wrap_socket(raw, server_hostname="localhost")
    forgotten.sendall(struct.pack(">ihhih", 10, 18, 0, 7, -1))
    assert forgotten.recv(4096)
    assert "problem" not in operator.types(drop)
    with forgotten:
        try:
            assert forgotten.recv(1) == b""
        except ConnectionResetError:
            pass
    refused = "rivven --timeout 2 --profile alice produce orders late"
    assert works(operator)
    assert not re.search(r"^late$", operator.types(f"{refused} || true"), re.MULTILINE)
    old_key = (operator.directory / "pki" / "ca.key").read_bytes()
    operator.types(remedy)
    assert old_key not in [path.read_bytes() for path in operator.directory.glob("pki*/*.key")]
    records = ["hello", "between the stages", "the old one still counts", "back again"]
    restarts_with(operator, *records)

    assert "warning" not in operator.types("rivven tls verify-config /etc/rivven/rivven.yaml")
    for script in (scripts(FIRST)[3], scripts(SERVER)[0], *scripts(REVOKE), *scripts(ENDED)):
        operator.types(strip_output(script))  # The output names another CA by now.
    for script in map(strip_output, scripts(AUTHORITY)):
        operator.types(script.replace("Example CA 2", "Example CA 3"))
    restarts_with(operator, *records, "with a new key", "back again")


def works(operator: TlsOperator) -> bool:
    """Whether the administrator's password and bob's renewed certificate are accepted."""
    until(lambda: b"Example CA 2" in shown_by_first_listener(operator), PICKED_UP_SECONDS, operator.tail)
    until(lambda: admits(operator, "bob", trusts="both.crt"), PICKED_UP_SECONDS, operator.tail)
    return "orders" in operator.types("rivven topic list")


def shown_by_first_listener(operator: TlsOperator) -> bytes:
    return ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(("127.0.0.1", operator.port)))


def test_certificate_revocation_runbook_works_as_written(operator: TlsOperator) -> None:
    let_alice_in(operator)
    alice, bob = Client(operator), Client(operator, "bob")
    assert alice.works() and bob.works()
    revoke, look, renew = scripts(REVOKE)
    serial = serial_in(operator.directory / "pki" / "alice.crt")
    copy_pair(operator, "alice", "stolen")
    operator.types(revoke)
    assert alice.ends()
    assert bob.works(), "nobody else is disturbed"
    again = Client(operator)  # TLS 1.3 tells the client later than its handshake ends
    assert not again.works()
    assert serial in operator.types(look)
    operator.types(renew)
    for client in (alice, bob, again):
        client.close()
    restarts_with(operator, "hello", "with a new key")
    assert not admits(operator, "stolen")


def copy_pair(operator: TlsOperator, name: str, to: str) -> None:
    operator.types(f"cp pki/{name}.crt pki/{to}.crt; cp pki/{name}.key pki/{to}.key")


def test_stolen_certificate_runbook_works_as_written(operator: TlsOperator) -> None:
    let_alice_in(operator)
    copy_pair(operator, "alice", "stolen")
    operator.types("cp pki/stolen.crt .")
    alice = Client(operator)
    assert alice.works()
    (_, revoke), _ = blocks(PAGE.with_name("authentication-runbooks.md"), "Runbook: a certificate was stolen")
    assert "laptop lost" in operator.types(strip_output(revoke))
    assert alice.ends()
    alice.close()
    operator.types(scripts(REVOKE)[2])
    restarts_with(operator, "hello", "with a new key")
    assert not admits(operator, "stolen")


def make_an_ended_certificate(operator: TlsOperator) -> None:
    """What `rivven tls issue` made ninety-one days ago, in the place of the broker's pair."""
    directory = operator.directory / "pki"
    signer = pki.load_authority(
        (directory / "ca.crt").read_bytes(), (directory / "ca.key").read_bytes(), None
    )
    key = pki.make_key()
    name = pki.alternative_name("localhost")
    request = pki.CertificateRequest(pki.subject_name("localhost"), (name,), "server", timedelta(days=90))
    made = pki.issue(request, key, signer, datetime.now(UTC) - timedelta(days=91))
    place = operator.etc / "tls"
    (place / "server.key").write_bytes(pki.key_pem(key))
    (place / "server.crt").write_bytes(pki.certificate_pem(made))


def test_expired_certificate_runbook_restores_service(operator: TlsOperator) -> None:
    let_alice_in(operator)
    operator.stops()
    make_an_ended_certificate(operator)
    start(operator)
    with pytest.raises(ssl.SSLCertVerificationError, match="has expired"):
        Client(operator)
    find, issue, renew, judge = scripts(ENDED)
    assert re.search(r"localhost.* expired", operator.types(find, code=1))
    operator.types(judge, code=3)
    operator.types(issue)
    operator.types(renew)
    assert "problem" not in operator.types(judge)
    restarts_with(operator, "hello")


def test_expired_authority_is_rotated_as_the_runbook_says(operator: TlsOperator) -> None:
    let_alice_in(operator)
    operator.stops()
    key = load_pem_private_key((operator.directory / "pki/ca.key").read_bytes(), None)
    name = read_certificate(operator.directory / "pki/ca.crt").subject.rfc4514_string().removeprefix("CN=")
    ended = Authority(name, key=key, seconds=-60)
    for path in (operator.directory / "pki/ca.crt", operator.etc / "tls/clients-ca.crt"):
        path.write_bytes(ended.pem)
    start(operator)
    find, renew, _, judge = scripts(ENDED)
    assert re.search(r"Rivven CA.* expired", operator.types(find, code=1))
    assert "rotate the CA" in operator.types(renew, code=2)
    for script in scripts(AUTHORITY):
        operator.types(script)
    assert "problem" not in operator.types(judge)
    restarts_with(operator, "hello", "back again")


def test_issuing_ca_keeps_its_list_until_it_is_retired_as_the_runbook_says(operator: TlsOperator) -> None:
    let_alice_in(operator)
    operator.stops()
    root = Authority("Company root", seconds=1000 * DAY_S)
    issuing = Authority("Company issuing CA", root, seconds=500 * DAY_S)
    for folder, authority in (("pki", root), ("issuing", issuing)):
        Issued(authority.certificate, authority.key).write(operator.directory / folder, "ca")
    operator.types("""
        cp pki/ca.crt /etc/rivven/tls/clients-ca.crt
        rivven tls renew /etc/rivven/tls/server.crt --change-ca
        cp pki/ca.crt ~/.config/rivven/production.ssl.ca.pem
        rivven tls renew pki/alice.crt --dir issuing --change-ca
        rivven tls issue --dir issuing --out pki --cn former --profile client
        rivven tls crl
        rivven tls crl --dir issuing --revoke pki/former.crt
        cat pki/ca.crl issuing/ca.crl > /etc/rivven/tls/clients.crl
    """)
    start(operator)
    assert admits(operator, "alice") and not admits(operator, "former")

    def is_held_after(change) -> None:
        logged = len(operator.tail(0))
        change()
        until(lambda: "no list of CN=Company issuing CA" in operator.tail(0)[logged:], 30, operator.tail)
        assert admits(operator, "alice") and not admits(operator, "former")

    is_held_after(lambda: operator.types("cp pki/ca.crl /etc/rivven/tls/clients.crl"))
    operator.stops()
    assert "no list of CN=Company" in operator.types(
        "rivven tls verify-config /etc/rivven/rivven.yaml", code=3
    )
    is_held_after(lambda: start(operator))

    copy_pair(operator, "alice", "left")
    for script in scripts(RETIRE):
        operator.types(script)
    until(lambda: "are sound again" in operator.tail(), 30, operator.tail)
    restarts_with(operator, "hello")
    assert admits(operator, "alice")
    assert not admits(operator, "left") and not admits(operator, "former")
