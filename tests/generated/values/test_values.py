"""Whoever writes a value, the SDK, `consume --decode` and a query all give that value.

The writers are Confluent's serializer, the SDK, and `produce --encode` with what `consume` has shown.
"""

import json
from random import Random

import duckdb
import pytest
from confluent_kafka.serialization import MessageField, SerializationContext

from rivven_client.sync import Consumer, Producer
from tests.cli.in_process import Terminal
from tests.cli.query_site import FIELDS, running_site
from tests.generated.values import avro_cases, json_cases, protobuf_cases
from tests.generated.values.cases import VALUES, plain
from tests.seeds import seeds
from tests.shipped.registry import confluent_client

pytestmark = pytest.mark.slow

SEEDS = seeds(2)
CASES = {"avro": (avro_cases, 3), "protobuf": (protobuf_cases, 1), "json": (json_cases, 1)}
"""The generator of each format, and how many schemas it makes of a seed."""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("values")) as site:
        site.admin.registry.change_setting("config", None, {"validateNewSchemas": False})  # as in an import
        yield site


def decoded_lines(site, topic):
    return Terminal(site.broker)(f"consume {topic} --from-beginning --exit-at-end --decode").out.splitlines()


def write(site, topic, versions, directory):
    """Returns the version and the value of each record."""
    written, context = [], SerializationContext(topic, MessageField.VALUE)
    for version in versions:
        with confluent_client(site.broker) as registry:
            serialize = version.serializer(registry)
            site.send(topic, *(serialize(value.given, context) for value in version.values))
        (directory / "shown").write_text("\n".join(decoded_lines(site, topic)[-VALUES:]), "utf-8")
        Terminal(site.broker)(f"produce {topic} --encode --file {directory / 'shown'}")
        if version.writer is not None:
            with Producer(values=version.writer, **site.login()) as producer:
                for value in version.values:
                    producer.send(topic, value.given)
        written += [(version, value) for value in version.values] * (2 if version.writer is None else 3)
    return written


def consumed(site, topic, values, count):
    with Consumer(topic, values=values, **site.login()) as consumer:
        return [next(consumer).value for _ in range(count)]


def queried(site, topic):
    described = site.rows(f"DESCRIBE SELECT {FIELDS} FROM {topic}")
    kinds = {name: duckdb.sqltype(kind) for name, kind, *_ in described}
    query = site.query(f"SELECT {FIELDS} FROM {topic}")
    rows = [{name: plain(row[name], kinds[name]) for name in row} for row in query.read_all().to_pylist()]
    assert query.left_out == []
    return [row["value"] for row in rows] if query.schema.names == ["value"] else rows


@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("seed", SEEDS)
def test_every_reader_gets_the_value_that_was_written(site, tmp_path, name, seed):
    cases, count = CASES[name]
    random = Random(seed)
    for number in range(count):
        site.topic(topic := f"{name}_{seed}_{number}")
        old, new = versions = cases.versions(random, tmp_path)
        written = write(site, topic, versions, tmp_path)
        values = [value for _, value in written]
        assert [value.shown for value in values] == list(map(json.loads, decoded_lines(site, topic)))
        assert [value.queried for value in values] == queried(site, topic)
        older = [value.read for version, value in written if version is old]
        assert older == consumed(site, topic, old.reader, len(older))
        newest = [value.read if new.writer is None else value.resolved for value in values]
        assert newest == consumed(site, topic, new.writer or new.reader, len(values))
