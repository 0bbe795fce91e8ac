"""Plain programs that stand beside commands: `python floors.py FUNCTION ARGUMENT...`.

Their start is measured too, so each imports only what it needs, and nothing of Rivven.
The working directory has the settings of librdkafka, in `settings.json`.
"""

from __future__ import annotations

import io
import json
import os
import struct
import sys
from collections.abc import Iterator
from typing import Any

WAIT_SECONDS_MAX = 120
SCHEMA_PREFIX = b"\0\0\0\0\1"

# A floor's log is a row of frames: a head with the length, CRC-32C and nonce, and then the encrypted batch.
HEAD, NONCE_BYTES, TAG_BYTES = struct.Struct(">II12s"), 12, 16
BUFFER_BYTES = 1 << 20


def _load(path: str) -> Any:
    with open(path) as file:
        return json.load(file)


def _values(topic: str, count: str) -> Iterator[bytes]:
    from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

    own = {"group.id": "floor", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    consumer = Consumer(_load("settings.json") | own)
    partitions = consumer.list_topics(topic, WAIT_SECONDS_MAX).topics[topic].partitions
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])
    for _ in range(int(count)):
        yield consumer.poll(WAIT_SECONDS_MAX).value()
    consumer.close()


def _admin() -> Any:
    from confluent_kafka.admin import AdminClient

    return AdminClient(_load("settings.json"))


def parse_json(topic: str, count: str) -> None:
    for value in _values(topic, count):
        json.loads(value)


def decode_avro(topic: str, count: str, schema_file: str) -> None:
    import fastavro

    schema = fastavro.parse_schema(_load(schema_file))
    for value in _values(topic, count):
        print(json.dumps(fastavro.schemaless_reader(io.BytesIO(value[len(SCHEMA_PREFIX) :]), schema)))


def encode_avro(topic: str, schema_file: str) -> None:
    import fastavro
    from confluent_kafka import Producer

    schema, producer = fastavro.parse_schema(_load(schema_file)), Producer(_load("settings.json"))
    for line in sys.stdin.buffer:
        fastavro.schemaless_writer(encoded := io.BytesIO(), schema, json.loads(line))
        producer.produce(topic, SCHEMA_PREFIX + encoded.getvalue())
    producer.flush(WAIT_SECONDS_MAX)


def convert_csv() -> None:
    import csv

    for row in csv.DictReader(sys.stdin):
        print(json.dumps(row))


def query(sql: str) -> None:
    import duckdb

    duckdb.sql("SET enable_progress_bar = false")
    print(json.dumps(duckdb.sql(sql).fetchall()))


def follow_hashes(trail: str) -> None:
    import hashlib

    import msgspec

    previous = "0" * 64
    with open(trail, "rb") as lines:
        for line in lines:
            if msgspec.json.decode(line)["previous"] != previous:
                sys.exit("the chain is broken")
            previous = hashlib.sha256(line[:-1]).hexdigest()


def _cipher() -> Any:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    return AESGCM(bytes(32))


def frame(batch: bytes) -> bytes:
    """Makes the input of the floors below."""
    from crc32c import crc32c

    sealed = _cipher().encrypt(nonce := os.urandom(NONCE_BYTES), batch, None)
    return HEAD.pack(len(sealed), crc32c(sealed), nonce) + sealed


def _verified_frames(log: str) -> Iterator[tuple[bytes, memoryview]]:
    """Each head, and its encrypted batch in a buffer that the next one overwrites."""
    from crc32c import crc32c

    buffer = memoryview(bytearray(BUFFER_BYTES))
    with open(log, "rb") as file:
        while head := file.read(HEAD.size):
            length, checksum, _ = HEAD.unpack(head)
            file.readinto(sealed := buffer[:length])
            if crc32c(sealed) != checksum:
                sys.exit("the log is damaged")
            yield head, sealed


def _write_and_sync(path: str, frames: Iterator[tuple[bytes, memoryview]]) -> None:
    with open(path, "wb", buffering=0) as file:
        for parts in frames:
            os.writev(file.fileno(), parts)
        os.fsync(file.fileno())


def check_log(log: str) -> None:
    """Prints the number of batches."""
    print(sum(1 for _ in _verified_frames(log)))


def copy_log(log: str, copy: str) -> None:
    _write_and_sync(copy, _verified_frames(log))


def reencrypt_log(log: str, copy: str) -> None:
    from crc32c import crc32c

    def reencrypted() -> Iterator[tuple[bytes, memoryview]]:
        cipher, buffer = _cipher(), memoryview(bytearray(BUFFER_BYTES))
        for head, sealed in _verified_frames(log):
            cipher.decrypt_into(head[-NONCE_BYTES:], sealed, None, batch := buffer[: len(sealed) - TAG_BYTES])
            cipher.encrypt_into(nonce := os.urandom(NONCE_BYTES), batch, None, sealed)
            yield HEAD.pack(len(sealed), crc32c(sealed), nonce), sealed

    _write_and_sync(copy, reencrypted())


def hash_password() -> None:
    import hashlib

    print(hashlib.pbkdf2_hmac("sha256", sys.stdin.buffer.read(), bytes(32), 600_000).hex())


def list_topics() -> None:
    import click

    click.echo("\n".join(_admin().list_topics(timeout=WAIT_SECONDS_MAX).topics))


def create_objects(file: str) -> None:
    """The topics and ACLs of a file for `rivven apply`, in as few requests as the broker takes."""
    from confluent_kafka.admin import AclBinding, NewTopic

    admin, objects = _admin(), _load(file)
    topics = [NewTopic(each["name"], each["partitions"], config=each["config"]) for each in objects["topics"]]
    acls = [
        AclBinding("topic", topic, "literal", f"User:{user}", "*", each["actions"][0], "allow")
        for each in objects["acls"]
        for topic, user in [
            (each["resource"].removeprefix("topic:"), each["principal"].removeprefix("user:"))
        ]
    ]
    for create, wanted in (admin.create_topics, topics), (admin.create_acls, acls):
        for start in range(0, len(wanted), 500):
            for future in create(wanted[start : start + 500], request_timeout=WAIT_SECONDS_MAX).values():
                future.result()


def describe_objects() -> None:
    """Prints the number of topics and ACLs."""
    from confluent_kafka.admin import AclBindingFilter, ConfigResource

    admin = _admin()
    names = [name for name in admin.list_topics(timeout=WAIT_SECONDS_MAX).topics if not name.startswith("_")]
    futures = admin.describe_configs([ConfigResource("topic", name) for name in names]).values()
    settings = [future.result() for future in futures]
    acls = admin.describe_acls(AclBindingFilter("any", None, "any", None, None, "any", "any")).result()
    print(len(settings) + len(acls))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
