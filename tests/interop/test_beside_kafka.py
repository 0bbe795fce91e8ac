"""This broker beside Apache Kafka 4.4: the settings in its jars, its dead letters, and its refusals."""

import subprocess
from collections import defaultdict
from pathlib import Path

import pytest

from benches.harness.sides import kafka_classpath
from rivven.cluster.metadata.config_changes import REFUSED
from rivven.cluster.metadata.group_configs import GROUP_SETTINGS
from rivven.cluster.metadata.topic_settings import KNOWN
from rivven.config.broker_settings import ASSIGNMENT_INTERVALS, BROKER_SETTINGS
from tests.interop.programs import CLIENTS, missing_java
from tests.shipped.apache_kafka import ApacheKafka
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Connection

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(missing_java()), reason=missing_java()),
]

MANUAL = Path(__file__).parents[2] / "docs/reference/configuration.md"
OWN_DEFAULTS = {"flush.messages", *ASSIGNMENT_INTERVALS}
SETTINGS = {
    "auto.create.topics.enable": False,
    "group.share.heartbeat.interval.ms": 200,
    "group.share.min.heartbeat.interval.ms": 200,
    "group.share.assignment.interval.ms": 0,
    "group.share.min.record.lock.duration.ms": 1000,
}
ONE_NODE = {
    f"share.coordinator.state.topic.{name}": 1 for name in ("replication.factor", "min.isr", "num.partitions")
}
WAYS = [way + copy for way in ("reject", "release", "expire", "close", "late") for copy in ("", "-copy")]


@pytest.fixture(scope="module")
def command():
    classpath = kafka_classpath()
    return lambda main: ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", classpath, str(main)]


def printed(command, program, directory=None):
    """The fields of the program's lines, by their first field."""
    done = subprocess.run(
        command(CLIENTS / "java" / program),
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=400,
        check=False,
    )
    assert not done.returncode, done.stdout + done.stderr
    found = defaultdict(list)
    for subject, *fields in (line.split("\t") for line in done.stdout.splitlines()):
        found[subject].append(fields)
    return found


@pytest.fixture(scope="module")
def in_jars(command):
    return printed(command, "KafkaSettings.java")


@pytest.mark.parametrize(("noun", "ours"), [("topic", KNOWN), ("group", GROUP_SETTINGS)])
def test_each_setting_in_the_kafka_jars_is_accepted_or_refused_by_name(in_jars, noun, ours):
    assert {name for name, _, _, internal, _ in in_jars[noun] if internal == "true"} == REFUSED[noun].keys()
    for name, kind, default, internal, _ in in_jars[noun]:
        assert f"| `{name}` |" in MANUAL.read_text()
        if internal == "false":
            setting = ours[name]
            assert setting.type.name == kind, name
            kafkas = None if default == "null" else setting.parse(default)
            assert (setting.default != kafkas) == (name in OWN_DEFAULTS), name


def test_broker_settings_are_dynamic_where_apache_kafka_makes_them_dynamic(in_jars):
    kafkas = {name: dynamic == "true" for name, *_, dynamic in in_jars["broker"] if name in BROKER_SETTINGS}
    assert kafkas["producer.id.expiration.ms"]
    assert {name: BROKER_SETTINGS[name].mutable for name in kafkas} == kafkas


def dead_letters(command, connection, directory):
    connection.java_file(directory / "client.properties")
    return printed(command, "DeadLetters.java", directory)


@pytest.fixture(scope="module")
def of_kafka(command, tmp_path_factory):
    directory = tmp_path_factory.mktemp("kafka")
    with ApacheKafka(directory, command, settings=SETTINGS | ONE_NODE) as kafka:
        return dead_letters(command, Connection(kafka.bootstrap), directory)


@pytest.fixture(scope="module")
def of_rivven(command, tmp_path_factory):
    directory = tmp_path_factory.mktemp("rivven")
    with ShippedBroker(directory, settings=SETTINGS).unharmed() as broker:
        return dead_letters(command, broker.connection(), directory)


@pytest.mark.parametrize("case", [*WAYS, "created", "large", "tombstone"])
def test_java_share_consumer_gets_the_same_dead_letters_as_from_apache_kafka(of_kafka, of_rivven, case):
    assert [f"__dlq.errors.topic={case}"] in of_kafka[case]
    # Both leave out a copy that is too large, but only this broker says so.
    extra = [["rivven.dlq.omitted=refused"]] if case == "large" else []
    assert of_rivven[case] == of_kafka[case] + extra


@pytest.mark.parametrize("subject", ["renewal", "settings", "refusals", "version"])
def test_java_client_gets_the_same_refusals_as_from_apache_kafka(of_kafka, of_rivven, subject):
    assert of_rivven[subject] == of_kafka[subject] != []
