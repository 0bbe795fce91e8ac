"""The real Debezium, in a standalone worker of Kafka Connect, with its defaults and JSON without schemas."""

from __future__ import annotations

import subprocess
from contextlib import closing, contextmanager

from rivven_client.connection import Connection
from rivven_client.consumer.record_reader import RecordReader, Start
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import Profile
from tests.connect.postgres import PASSWORD
from tests.ecosystem.installing import SMALL_JVM, jars

JSON = "org.apache.kafka.connect.json.JsonConverter"


def version():
    return next(jars("debezium").glob("debezium-connector-postgres-*.jar")).stem.rpartition("-")[2]


@contextmanager
def debezium(directory, servers, config, prefix, jvm=SMALL_JVM):
    """Yields the worker's process. `config` is that of a source; the slot and the publication are others."""
    worker = {
        "bootstrap.servers": servers,
        "listeners": "http://127.0.0.1:0",
        "offset.storage.file.filename": "offsets",
        "plugin.discovery": "service_load",
        "key.converter": JSON,
        "value.converter": JSON,
        "key.converter.schemas.enable": "false",
        "value.converter.schemas.enable": "false",
    }
    connector = {
        "name": "debezium",
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "database.hostname": "127.0.0.1",
        "database.port": config["port"],
        "database.dbname": config["database"],
        "database.user": config["user"],
        "database.password": PASSWORD,
        "topic.prefix": prefix,
        "slot.name": f"debezium_{config['database']}",
    }
    directory.mkdir(parents=True)
    for name, settings in (("worker", worker), ("connector", connector)):
        (directory / name).write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    path = f"{jars('connect')}/*:{jars('debezium')}/*"
    main = "org.apache.kafka.connect.cli.ConnectStandalone"
    command = ["java", *jvm, "-Duser.timezone=UTC", "-cp", path, main, "worker", "connector"]
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def records_of(broker, topic):
    """All committed records with their headers, and none if the topic is not there yet."""
    connection = Connection(Profile("test", broker.connection().librdkafka()))
    try:
        with closing(RecordReader(connection, [topic], start=Start("earliest"), to_the_end=True)) as reader:
            return list(reader)
    except ClientFailed as failed:
        assert failed.kind is FailureKind.NOT_FOUND, failed
        return []
