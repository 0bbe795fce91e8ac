"""`rivven doctor` against the shipped broker: as who may do all or some, and with wrong settings."""

from __future__ import annotations

import json
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer

from rivven_cli.doctor.commands import _check_cluster
from rivven_cli.doctor.network import parse_servers
from rivven_cli.doctor.other_cluster import _sign_of_another_cluster
from rivven_cli.doctor.report import CheckReport
from rivven_client.admin import rest
from rivven_client.client_thread import in_thread
from rivven_client.connection import Connection as ClientConnection
from rivven_client.profile import Profile
from tests.interop.reference import Reference
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.client_certificates import ClientAuthority
from tests.shipped.command import execute
from tests.shipped.connection import Connection
from tests.shipped.earlier import write_program
from tests.shipped.ports import free_port
from tests.shipped.tenants import api_of, make_tenant, rivven_as

pytestmark = pytest.mark.slow

# No sync reaches the host's disk, which may be slow itself. Each takes 0.25 s while the file `slow` exists.
OWN_SYNCS = """
import os, time
from rivven.log.files import OsFiles

def sync(*arguments):
    if os.path.exists("slow"):
        time.sleep(0.25)
    return True

os.fsync = os.fdatasync = OsFiles.sync_all = sync
OsFiles.free_bytes = lambda files, path: 600 << 20  # This is too little for a write-ahead log.

from rivven_cli.entry import main
main()
"""


def doctor(connection: Connection, tmp_path: Path, *options: str) -> tuple[int, dict[str, dict[str, Any]]]:
    """The exit code, and the last finding of each kind."""
    file = connection.librdkafka_file(tmp_path / "client.properties")
    done = execute([RIVVEN, "--command-config", file, "doctor", "-o", "json", *options])
    assert done.stderr == ""
    return done.returncode, {load["check"]: load for load in json.loads(done.stdout)}


def results(found: dict[str, dict[str, Any]]) -> dict[str, str]:
    return {check: item["result"] for check, item in found.items()}


def test_doctor_command_runs_all_checks_and_leaves_nothing_behind(
    broker: ShippedBroker, reference: Reference, tmp_path: Path
) -> None:
    code, found = doctor(broker.connection(), tmp_path)
    assert code == 0
    assert results(found) == dict.fromkeys(
        ["name", "port", "tls", "login", "metadata", "record", "clock"], "ok"
    )
    assert not [name for name in reference.admin.list_topics(timeout=10).topics if "doctor" in name]


@pytest.mark.parametrize(
    ("settings", "advice"),
    [
        ({"log.wal.enable": False}, "log.wal.enable"),
        pytest.param({}, "lacks space", marks=pytest.mark.nightly),
    ],
)
def test_doctor_command_names_a_slow_disk_as_the_bottleneck(
    tmp_path: Path, settings: dict[str, Any], advice: str
) -> None:
    def disks(account: Any = None) -> list[dict[str, str]]:
        done = rivven_as(broker, account, "doctor", "-o", "json")
        assert done.returncode == 0, done.stdout + done.stderr
        # The cluster's status has a row of its own for a disk that is slow just now.
        rows = [each for each in json.loads(done.stdout) if each["code"] != "DISK_SLOW"]
        return [each for each in rows if each["check"] == "disk"]

    def limits_after_a_write() -> bool:
        for partition in range(20):
            producer.produce("orders", b"x", partition=partition)
        assert not producer.flush(60)
        return rest.cluster_status(api)["syncs"]["disk_is_limit"]

    broker = ShippedBroker(tmp_path / "own", settings=settings)
    broker.program = write_program(tmp_path / "program", tmp_path, entry=("-c", OWN_SYNCS))
    with broker:
        assert rivven_as(broker, None, "topic", "create", "orders", "--partitions", "20").returncode == 0
        producer, api = Producer(broker.connection().librdkafka(linger_ms=20)), api_of(broker)
        assert not any(limits_after_a_write() for _ in range(10))
        [fast] = disks()
        assert fast["result"] == "ok" and "ms on average, 99 % within" in fast["found"]
        assert disks(make_tenant(broker, "acme").account()) == []
        (broker.directory / "slow").touch()
        broker.until(limits_after_a_write, 120)
        asked = in_thread(disks)
        while not asked.done():  # The verdict has only just been reached, and an idle moment would undo it.
            limits_after_a_write()
        [slow] = asked.result()
        assert slow["result"] == "warning" and "the disk is the bottleneck" in slow["found"]
        assert advice in slow["cure"]


def test_doctor_command_reports_missing_rights_and_works_with_a_single_named_topic(
    user: Connection, topic: str, secret_topic: str, reference: Reference, tmp_path: Path
) -> None:
    code, found = doctor(user, tmp_path)
    assert (code, found["record"]["result"]) == (0, "skipped")
    assert "--topic" in found["record"]["cure"]
    code, found = doctor(user, tmp_path, "--topic", topic)
    assert (code, found["record"]["result"], found["clock"]["result"]) == (0, "ok", "skipped")
    assert len(reference.read(topic)) == 1
    code, found = doctor(user, tmp_path, "--topic", secret_topic)
    assert (code, found["record"]["result"]) == (12, "failed")
    assert doctor(user, tmp_path, "--topic", f"{topic}-missing")[0] == 13


def test_doctor_command_diagnoses_a_wrong_password_and_a_wrong_ca(
    wrong_password: Connection, wrong_ca: Connection, tmp_path: Path
) -> None:
    code, found = doctor(wrong_password, tmp_path)
    assert (code, found["login"]["result"]) == (11, "failed")
    assert "invalid credentials" in found["login"]["found"]
    assert "not the password" not in str(found)
    code, found = doctor(wrong_ca, tmp_path)
    assert (code, found["tls"]["result"], "login" in found) == (11, "failed", False)
    code, found = doctor(Connection(wrong_ca.bootstrap, None, None), tmp_path)
    assert "this port speaks TLS" in found["login"]["cure"]
    assert code == 10


def test_doctor_command_names_the_required_client_certificate_and_sasl_mechanisms(tmp_path: Path) -> None:
    known, unknown = ClientAuthority(tmp_path / "a"), ClientAuthority(tmp_path / "b", "unknown")
    pki = tmp_path / "own" / "pki"
    tls = {
        "cert_path": str(pki / "server.crt"),
        "key_path": str(pki / "server.key"),
        "ca_path": str(known.ca),
    }
    listeners = [
        {"name": "sasl_ssl", "bind": "127.0.0.1:0", "protocol": "sasl_ssl"},
        {"name": "ssl", "bind": "127.0.0.1:0", "protocol": "ssl", "tls": {**tls, "client_auth": "required"}},
    ]
    with ShippedBroker(tmp_path / "own", extra={"listeners": listeners}) as broker:
        mutual = broker.connection("ssl")
        for connection, cure in (
            (mutual, "requires a client certificate"),
            (mutual.with_certificate(unknown.issue("Duke")), "does not trust the CA"),
            (replace(broker.connection(), mechanism="PLAIN"), "set sasl.mechanism"),
        ):
            code, found = doctor(connection, tmp_path)
            assert (code, found["tls"]["result"], found["login"]["result"]) == (11, "ok", "failed")
            assert cure in found["login"]["cure"]
        assert doctor(mutual.with_certificate(known.issue("Duke")), tmp_path)[0] == 0


def test_doctor_command_finds_an_advertised_address_that_is_unreachable(tmp_path: Path, capsys) -> None:
    """The slip that costs people most with Kafka: a first answer, and silence afterwards."""
    port = free_port("127.0.0.1")
    listener = {"name": "plaintext", "bind": "127.0.0.1:0", "protocol": "plaintext"}
    extra = {"listeners": [{**listener, "advertised": f"127.0.0.1:{port}"}]}
    with ShippedBroker(tmp_path / "own", protocols=("plaintext",), extra=extra) as broker:
        code, found = doctor(broker.connection("plaintext"), tmp_path)
        # The same if librdkafka has left the first address before the doctor asks.
        settings = broker.connection("plaintext").librdkafka(metadata_recovery_strategy="none")
        with closing(ClientConnection(Profile("late", settings))) as late:
            broker.until(lambda: (late.admin().poll(0), late.unreached)[1])
            assert not _check_cluster(late, CheckReport("table"))
        assert f"127.0.0.1:{port}" in (said := capsys.readouterr().out) and "advertised listeners" in said
    assert code == 10
    assert found["broker"]["tried"] == f"127.0.0.1:{port}"
    assert "advertised listeners" in found["broker"]["cure"]
    assert "listeners[].advertised" in found["broker"]["cure"]
    assert "127.0.0.1 is the client's own machine or container" in found["broker"]["cure"]
    assert "record" not in found


@pytest.mark.parametrize(
    ("protocol", "sign"),
    [("plaintext", "belong to different clusters"), ("sasl_plaintext", "may belong to another cluster")],
)
def test_doctor_command_finds_an_advertised_address_that_reaches_another_cluster(
    tmp_path: Path, protocol: str, sign: str
) -> None:
    other = ShippedBroker(tmp_path / "other", protocols=(protocol,))
    other.init()  # This gives it a cluster id and a password of its own.
    with other:
        address = other.connection(protocol).bootstrap
        listener = {"name": protocol, "bind": "127.0.0.1:0", "protocol": protocol, "advertised": address}
        with ShippedBroker(tmp_path / "own", protocols=(protocol,), extra={"listeners": [listener]}) as own:
            code, found = doctor(own.connection(protocol), tmp_path)
            # The same if the doctor's metadata is still that of the bootstrap server.
            with closing(ClientConnection(Profile("own", own.connection(protocol).librdkafka()))) as there:
                asked = _sign_of_another_cluster(there, own.ready["cluster_id"], parse_servers(address)[0])
    assert (code, found["broker"]["tried"]) == (10, address)
    assert sign in found["broker"]["found"] and sign in asked
    assert "listeners[].advertised" in found["broker"]["cure"]
    assert "record" not in found
