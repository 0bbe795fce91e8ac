"""The shipped broker with its KEKs in moto's KMS, OpenBao, SoftHSM and a fake of Google's KMS."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import KafkaException

from rivven_keys.pkcs11 import Pkcs11Provider
from tests.conformance.encrypted import MARKERS, EncryptedUse, encryption, key_directory, marked_files
from tests.conformance.keys_commands import KeysCommand
from tests.interop.key_services import PROVIDER_SECONDS, kms_section
from tests.shipped.broker import BrokerDidNotStart, ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.gcp_kms import RING, FakeCloudKms
from tests.shipped.kms import ACCESS_KEY, MotoServer, ScriptedKms
from tests.shipped.openbao import KEY, OpenBao, openbao_program
from tests.shipped.relay import Relay
from tests.shipped.softhsm import PIN, SoftToken
from tests.shipped.transit import DENIED, ROOT_TOKEN, TransitServer

pytestmark = pytest.mark.slow

KEYS_EXIT_CODE = 8
WAIT_SECONDS_MAX = 30.0
UNWRAPS = 'rivven_key_provider_calls_total{operation="unwrap",outcome="ok"}'


@dataclass
class Service:
    """A key service behind a relay, and the broker's section for it."""

    relay: Relay | SoftToken
    section: dict[str, Any]
    secrets: tuple[str, ...]
    rotate: Callable[[], object]
    """As its owner would, beside the broker."""
    missing: dict[str, Any]
    """A section that names a key which is not there."""
    missing_says: str
    key: str = KEY
    """How a topic names the broker's key."""


def vault_section(url: str, token: str, directory: Path, **fields: object) -> dict[str, Any]:
    (directory / "token").write_text(token)
    known = {"address": url, "auth": {"token": f"file:{directory / 'token'}"}}
    return encryption(key_source="vault", provider_timeout_secs=PROVIDER_SECONDS, vault=known | fields)


def in_softhsm(directory: Path) -> Iterator[Service]:
    with pytest.MonkeyPatch.context() as patch:
        token = SoftToken(directory, patch)
        present, missing = (
            encryption(
                key_source="pkcs11", provider_timeout_secs=PROVIDER_SECONDS, pkcs11=token.section(key=key)
            )
            for key in (KEY, "not-there")
        )
        owner = Pkcs11Provider(token.settings)
        yield Service(token, present, (PIN,), lambda: owner.rotate(""), missing, "has no AES key not-there")


def at_google(directory: Path) -> Iterator[Service]:
    with FakeCloudKms() as fake, Relay(fake.url) as relay:
        present, missing = (
            encryption(
                key_source="kms",
                provider_timeout_secs=PROVIDER_SECONDS,
                kms=fake.section(directory, relay.url, key_id=f"{RING}/cryptoKeys/{key}"),
            )
            for key in (KEY, "not-there")
        )
        yield Service(relay, present, ("access-",), fake.rotate, missing, "not-there: NOT_FOUND")


FURTHER = {"pkcs11": in_softhsm, "gcp": at_google}


@pytest.fixture(
    params=["vault", *(pytest.param(name, marks=pytest.mark.nightly) for name in ("kms", *FURTHER))],
    scope="module",
)
def service(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    directory = tmp_path_factory.mktemp("service")
    if request.param in FURTHER:
        yield from FURTHER[request.param](directory)
        return
    if request.param == "kms":
        with MotoServer(directory) as moto, Relay(moto.url) as relay:
            client = moto.client()

            def rotate() -> None:
                made = client.create_key()["KeyMetadata"]["KeyId"]
                client.update_alias(AliasName=ScriptedKms.ALIAS, TargetKeyId=made)

            client.create_alias(
                AliasName=ScriptedKms.ALIAS, TargetKeyId=client.create_key()["KeyMetadata"]["KeyId"]
            )
            yield Service(
                relay,
                kms_section(relay.url, directory),
                (ACCESS_KEY[1],),
                rotate,
                kms_section(relay.url, directory, key_id="alias/not-there"),
                "alias/not-there: NotFoundException: there is no such key",
                ScriptedKms.ALIAS,
            )
        return
    program, reason = openbao_program()
    if program is None:
        if os.environ.get("RIVVEN_REQUIRE_INTEROP") == "1":
            pytest.fail(reason)
        pytest.skip(reason)
    with OpenBao(program, directory) as bao, Relay(bao.url) as relay:
        token = bao.token("rivven-operator")
        yield Service(
            relay,
            vault_section(relay.url, token, directory),
            (token,),
            lambda: bao.client().secrets.transit.rotate_key(KEY),
            vault_section(relay.url, token, directory, mount="elsewhere"),
            "get elsewhere/keys/rivven: permission denied",
        )


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[ShippedBroker]:
    """Not started, without `storage`; it must log no traceback."""
    made = ShippedBroker(tmp_path / "one")
    yield made
    made.end()


def patient(section: dict[str, Any]) -> dict[str, Any]:
    """With this section, a start that waits for its provider outlasts the test."""
    return {"encryption": section["encryption"] | {"provider_timeout_secs": 3600}}


def refused(broker: ShippedBroker) -> str:
    """The one line of a start that must not succeed."""
    broker.admin = Account(broker.admin.user, broker.admin.password or "unused")
    with pytest.raises(BrokerDidNotStart, match=f"exit code {KEYS_EXIT_CODE}"):
        broker.start()
    return [line for line in broker.tail().splitlines() if line.startswith("rivven: ")][-1]


def test_encryption_by_a_key_service_is_transparent_and_leaves_no_plaintext_on_disk(
    broker: ShippedBroker, service: Service
) -> None:
    broker.change(storage=service.section)
    use = EncryptedUse(broker.start())
    use.create("t", 2, segment_bytes="4000")
    use.produce("t", 50)
    broker.restart()
    assert len(use.consume("t", 50)) == 50
    broker.kill()
    service.rotate()  # what the old KEK has wrapped stays readable
    broker.start()
    use.create("newer")
    use.produce("newer", 5)
    assert len(use.read("newer")) == 5 and len(use.consume("t", 50, "others")) == 50
    assert broker.metric(UNWRAPS) <= 1 + 3 + 3, "the metadata key, each topic's, and a trial of those KEKs"
    assert broker.stop() == 0
    assert marked_files([broker.data, key_directory(broker)], MARKERS.values()) == {}
    assert not any(secret in broker.log.read_text() for secret in service.secrets)


@pytest.mark.parametrize(("name", "state"), [("pkcs11", "complete"), ("gcp", "pending")])
@pytest.mark.nightly
def test_records_under_a_key_service_survive_restart_rotation_and_shredding_of_another_topic(
    broker, tmp_path, name, state
):
    with contextmanager(FURTHER[name])(tmp_path) as service:
        broker.change(storage=service.section)
        use, keys = EncryptedUse(broker.start()), KeysCommand(broker)
        for topic in ("gone", "kept"):
            use.create(topic)
            use.produce(topic, 5)
        first = keys.current_kek()
        keys("rotate")
        second = keys.current_kek()
        assert keys.json("shred", "--topic", "gone", "--yes")["state"] == state
        [enabled] = [kek["key_id"] for kek in keys.keks() if kek["state"] == "enabled"]
        assert len({first, second, enabled}) == 3
        broker.restart()
        assert len(use.consume("kept", 5)) == 5
        assert broker.stop() == 0
        assert marked_files([broker.data, key_directory(broker)], MARKERS.values()) == {}
        assert not any(secret in broker.log.read_text() for secret in service.secrets)


@pytest.mark.nightly
def test_wrong_hsm_pin_is_not_retried_by_the_next_start(broker, tmp_path, monkeypatch):
    token = SoftToken(tmp_path, monkeypatch)
    broker.change(storage=encryption(key_source="pkcs11", pkcs11=token.section()))
    token.pin.write_text("mistyped")
    admin = broker.admin
    assert "refused the PIN in file:" in refused(broker)
    note = key_directory(broker) / "pin-refused"
    assert f"or remove {note}" in refused(broker)
    token.pin.write_text(PIN)
    broker.admin = admin
    broker.start()
    assert not note.exists() and "mistyped" not in broker.log.read_text()


@pytest.mark.nightly
def test_broker_start_waits_out_a_key_service_outage(broker: ShippedBroker, service: Service) -> None:
    broker.change(storage=service.section)
    use = EncryptedUse(broker.start())
    use.create("t")
    use.produce("t", 5)
    assert broker.stop() == 0
    with service.relay.outage():
        broker.spawn()
        broker.until(lambda: "no keys yet, trying again" in broker.tail(), WAIT_SECONDS_MAX)
    broker.wait_until_ready()
    assert len(use.read("t")) == 5


@pytest.mark.nightly
def test_lasting_key_service_outage_fails_the_start_with_one_line(
    broker: ShippedBroker, service: Service
) -> None:
    broker.change(storage=service.section)
    use = EncryptedUse(broker.start())
    use.create("t")
    use.produce("t", 5)
    assert broker.stop() == 0
    hasty = service.section["encryption"] | {"provider_timeout_secs": 1}
    broker.change(storage={"encryption": hasty})
    with service.relay.outage():
        line = refused(broker)
    source = service.section["encryption"]["key_source"]
    assert line.startswith(f"rivven: the key provider {source} gave no keys within 1 s: ")
    broker.start()
    assert len(use.read("t")) == 5


@pytest.mark.nightly
def test_key_service_outage_does_not_affect_topics_that_are_already_open(
    broker: ShippedBroker, service: Service
) -> None:
    broker.change(storage=service.section)
    use = EncryptedUse(broker.start())
    use.create("t", segment_bytes="2000")
    use.produce("t", 10)
    with service.relay.outage():
        use.produce("t", 40, batch_num_messages=5)
        assert len(use.read("t")) == 50
        use.create("new")
        assert use.error_of_producing("new") == "KAFKA_STORAGE_ERROR"
        assert broker.running
    use.produce("new", 5)
    assert len(use.read("new")) == 5


def test_missing_key_in_the_key_service_fails_the_start_at_once(
    broker: ShippedBroker, service: Service
) -> None:
    broker.change(storage=patient(service.missing))
    broker.admin = Account("admin", "unused")  # no first credential can be made without keys
    assert service.missing_says in refused(broker)
    assert not (broker.data / "encryption.key").exists()


@pytest.mark.nightly
def test_shredding_certificate_claims_only_what_the_key_service_confirms(
    broker: ShippedBroker, service: Service
) -> None:
    service.rotate()  # a history from before this broker
    broker.change(storage=service.section)
    use = EncryptedUse(broker.start())
    for topic in ("gone", "kept"):
        use.create(topic)
        use.produce(topic, 5)
    keys = KeysCommand(broker)
    first = keys.current_kek()
    keys("rotate")
    second = keys.current_kek()
    assert second != first
    made = keys.json("shred", "--topic", "gone", "--yes", "--certificate", "c.json")
    assert keys.current_kek() not in (first, second)
    states = {key["key_id"]: key["state"] for key in keys.json("list")["keys"]}
    if service.section["encryption"]["key_source"] != "kms":
        assert (made["state"], made["pending_until"]) == ("complete", None)
        listed = service.section["encryption"]["key_source"] == "vault"  # A token keeps no trace of a key.
        assert states.get(first) == states.get(second) == ("destroyed" if listed else None)
    else:
        assert made["state"] == "pending" and made["pending_until"]
        assert states[first] == states[second] == "pending-destruction"
    broker.restart()
    assert len(use.read("kept")) == 5


@pytest.mark.nightly
def test_topic_can_use_its_own_key_in_the_key_service(broker: ShippedBroker, service: Service) -> None:
    broker.change(storage=service.section)
    use = EncryptedUse(broker.start())
    use.create("own", encryption_key=service.key)
    use.produce("own", 3)
    assert len(use.read("own")) == 3
    for strange in ("../../sys/health", "nobodys"):
        with pytest.raises(KafkaException, match="the key provider has no such key"):
            use.create("strange", encryption_key=strange)


# -- denied: what moto does not play -------------------------------------------------------------------------


def denied_kms(server: ScriptedKms) -> None:
    server.refuse("Decrypt", "AccessDeniedException", message=ACCESS_KEY[1])
    server.refuse("Encrypt", "AccessDeniedException", message=ACCESS_KEY[1])


def denied_vault(server: TransitServer) -> None:
    server.fault("/transit/", DENIED[0], DENIED[1])


@pytest.mark.parametrize(
    ("server", "deny"), [(ScriptedKms(), denied_kms), (TransitServer(), denied_vault)], ids=["kms", "vault"]
)
@pytest.mark.nightly
def test_key_service_denial_blocks_unopened_topics_and_fails_the_next_start(
    broker: ShippedBroker, tmp_path: Path, server: Any, deny: Callable[[Any], None]
) -> None:
    with server:
        if isinstance(server, ScriptedKms):
            broker.change(storage=patient(kms_section(server.url, tmp_path)))
        else:
            broker.change(storage=patient(vault_section(server.url, ROOT_TOKEN, tmp_path)))
        use = EncryptedUse(broker.start())
        use.create("t")
        use.produce("t", 5)
        deny(server)
        use.produce("t", 5)
        use.create("new")
        assert use.error_of_producing("new") == "KAFKA_STORAGE_ERROR"
        assert broker.stop() == 0
        line = refused(broker)
        assert "AccessDeniedException" in line or "permission denied" in line
        server.faults.clear()
        broker.start()
        assert len(use.read("t")) == 10
        assert not any(secret in broker.log.read_text() for secret in (ACCESS_KEY[1], ROOT_TOKEN))


@pytest.mark.nightly
def test_kms_restrictions_are_detected_before_a_topic_is_shredded(
    broker: ShippedBroker, tmp_path: Path
) -> None:
    with ScriptedKms() as server:
        [arn] = server.keys
        broker.change(storage=kms_section(server.url, tmp_path, key_id=arn))
        use = EncryptedUse(broker.start())
        use.create("t")
        use.produce("t", 5)
        keys = KeysCommand(broker)
        assert "is a key, not an alias" in keys("shred", "--topic", "t", "--yes", code=16)
        assert len(use.read("t")) == 5
        assert keys.json("list")["running"] is None
        use.create("own", encryption_key=server.make().arn)
        use.produce("own", 5)
        made = keys.json("shred", "--topic", "own", "--yes")
        assert made["state"] == "pending", "a key of its own needs no successor"
        assert [key.state for key in server.keys.values()] == ["Enabled", "PendingDeletion"]
        assert len(use.read("t")) == 5
