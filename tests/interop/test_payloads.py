"""Payloads that the broker cannot read, through real clients, a real broker and real key services."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from confluent_kafka import Consumer, Producer

from rivven.testing import Broker
from rivven.testing.canary import leaks
from rivven_client.payloads import PayloadDamaged, Payloads
from rivven_keys.keyring_file import keyring_at
from rivven_keys.kms import KmsProvider
from rivven_keys.provider import BuiltInProvider, KeyRefused, ProviderUnavailable
from rivven_keys.secret_reference import SecretReference
from rivven_keys.settings import KmsSettings, VaultAuth, VaultSettings
from rivven_keys.vault import VaultProvider
from tests.dev.runbook import blocks
from tests.shipped.kms import ACCESS_KEY, REGION, MotoServer
from tests.shipped.on_disk import contents
from tests.shipped.openbao import OpenBao, openbao_program
from tests.shipped.relay import Relay

pytestmark = pytest.mark.slow

MANUAL = Path(__file__).parents[2] / "docs" / "secure/payloads.md"
MARKER = "marker of a payload 7731"
RECORD = f'{{"id": 7, "name": "{MARKER}"}}'
TOPICS = ["orders", "customers", "news"]
FIELDS = {"customers": ["/name"]}
SECONDS_MAX = 30.0


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Broker, Path]]:
    """A broker, and the directory with everything that it writes, its log included."""
    directory = tmp_path_factory.mktemp("broker")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tempfile, "tempdir", str(directory))
        made = Broker(topics=TOPICS).start()
    yield made, directory
    made.stop()


Connect = Callable[[str], BuiltInProvider]
"""The provider of one program, by its part: producer or consumer."""


@pytest.fixture(params=["file", pytest.param("kms", marks=pytest.mark.nightly), "vault"], scope="module")
def service(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connect]:
    directory = tmp_path_factory.mktemp("service")
    if request.param == "file":
        keyring_at(directory / "keyring").create()
        yield lambda _part: keyring_at(directory / "keyring")
    elif request.param == "kms":
        yield from kms(directory)
    else:
        yield from vault(directory)


def kms_settings(directory: Path, url: str, key: str) -> KmsSettings:
    secrets = []
    for name, text in zip(("id", "secret"), ACCESS_KEY, strict=True):
        (directory / name).write_text(text)
        secrets.append(SecretReference(f"file:{directory / name}"))
    return KmsSettings(key, REGION, url, None, None, *secrets, timeout_secs=SECONDS_MAX)


def kms(directory: Path) -> Iterator[Connect]:
    with MotoServer(directory) as moto:
        client = moto.client()
        made = client.create_key()["KeyMetadata"]["KeyId"]
        client.create_alias(AliasName="alias/payloads", TargetKeyId=made)
        settings = kms_settings(directory, moto.url, "alias/payloads")
        yield lambda _part: KmsProvider(settings)


def vault(directory: Path) -> Iterator[Connect]:
    """Each part with the rights that the manual gives it, and no others."""
    program, reason = openbao_program()
    if program is None:
        if os.environ.get("RIVVEN_REQUIRE_INTEROP") == "1":
            pytest.fail(reason)
        pytest.skip(reason)
    with OpenBao(program, directory) as bao:
        bao.make_key("payloads")
        rights = {"producer": ("encrypt", "decrypt"), "consumer": ("decrypt",)}
        for part, operations in rights.items():
            policy = 'path "transit/keys/payloads" { capabilities = ["read"] }\n' + "".join(
                f'path "transit/{operation}/payloads" {{ capabilities = ["update"] }}\n'
                for operation in operations
            )
            bao.client().sys.create_or_update_policy(part, policy)
            (directory / part).write_text(bao.token(part))

        def connect(part: str) -> VaultProvider:
            auth = VaultAuth(token=SecretReference(f"file:{directory / part}"))
            return VaultProvider(VaultSettings(bao.url, auth, key="payloads"))

        with closing(connect("consumer")) as reader, pytest.raises(KeyRefused, match="permission denied"):
            reader.wrap("", b"x", {})
        yield connect


def everything_in(directory: Path) -> dict[str, bytes]:
    return {str(path): content for path, content in contents(directory)}


def test_broker_never_sees_the_plaintext_of_client_encrypted_payloads(
    broker: tuple[Broker, Path], service: Connect
) -> None:
    running, directory = broker
    running.reset()
    producer = Producer(running.settings_for("confluent"))
    with Payloads(service("producer"), fields=FIELDS) as payloads:
        for topic in ("orders", "customers") * 2:  # each with an old data key and a new one
            for _ in range(5):
                value, headers = payloads.seal(topic, RECORD, {"trace": b"1"})
                producer.produce(topic, value, key=b"7", headers=headers)
            payloads.rotate()
    assert producer.flush(SECONDS_MAX) == 0
    assert leaks([MARKER], everything_in(directory)) == []

    consumer = Consumer(
        running.settings_for("confluent") | {"group.id": "g", "auto.offset.reset": "earliest"}
    )
    consumer.subscribe(["orders", "customers"])
    with Payloads(service("consumer"), fields=FIELDS) as payloads:
        messages = consumer.consume(20, SECONDS_MAX)
        opened = [payloads.open(message.topic(), message.value(), message.headers()) for message in messages]
        order = next(message for message in messages if message.topic() == "orders")
        with pytest.raises(PayloadDamaged):
            payloads.open("news", order.value(), order.headers())
    consumer.close()
    assert opened == [RECORD.encode()] * 20
    assert leaks([MARKER], everything_in(directory)) == []

    producer.produce("news", RECORD)  # a control: this is how it would be found
    assert producer.flush(SECONDS_MAX) == 0
    assert leaks([MARKER], everything_in(directory))


def test_documented_async_payload_encryption_waits_for_the_key_service_on_a_thread(
    broker: tuple[Broker, Path], tmp_path: Path
) -> None:
    running, _ = broker
    running.reset()
    keyring_at(tmp_path / "keys" / "keyring").create()
    program = next(text for _, text in blocks(MANUAL, "Use") if "await" in text)
    exec(program, names := {})
    payloads = Payloads(keyring_at(tmp_path / "keys" / "keyring"))

    async def run() -> tuple[bytes, bytes]:
        settings = running.settings_for("aiokafka")
        reader = AIOKafkaConsumer("orders", auto_offset_reset="earliest", **settings)
        async with AIOKafkaProducer(**settings) as producer, reader as consumer:
            await names["send"](payloads, producer, "orders", b"one order")
            record = await consumer.getone()
            return record.value, await names["value_of"](payloads, record)

    sent, opened = asyncio.run(run())
    assert opened == b"one order" and b"one order" not in sent


def test_payload_encryption_with_cached_keys_survives_a_key_service_outage(tmp_path: Path) -> None:
    with MotoServer(tmp_path) as moto, Relay(moto.url) as relay:
        key = moto.client().create_key()["KeyMetadata"]["Arn"]
        settings = kms_settings(tmp_path, relay.url, key)
        with Payloads(KmsProvider(settings)) as payloads:
            payloads.prepare("orders")
            with relay.outage():
                sealed = payloads.seal("orders", b"x")
                assert payloads.open("orders", *sealed) == b"x"
                with pytest.raises(ProviderUnavailable):
                    payloads.prepare("another topic")
