"""Writes records to the shipped broker with confluent-kafka, and queries them."""

import json
from contextlib import contextmanager

import confluent_kafka

from rivven_client import Query
from tests.conformance.client import Client
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of

FIELDS = "* EXCLUDE (_key, _partition, _offset, _time, _headers)"


class Site:
    def __init__(self, broker, admin):
        self.broker, self.admin = broker, admin
        self.producer = confluent_kafka.Producer(broker.connection().librdkafka())

    def topic(self, name, *values, partitions=1):
        with Client(self.broker.connection()) as client:
            client.create_topic(name, partitions)
        self.producer.list_topics(name, 60)
        self.send(name, *values)

    def send(self, topic, *values, **more):
        for value in values:
            self.producer.produce(topic, json.dumps(value) if isinstance(value, dict) else value, **more)
        assert self.producer.flush(60) == 0

    def login(self, account=None):
        return self.broker.connection(account=account).sdk() | {"admin_url": self.broker.admin_url()}

    def query(self, *arguments, account=None, **options):
        return Query(*arguments, **self.login(account) | {"timeout_s": 60} | options)

    def rows(self, *arguments, **options):
        return rows_of(self.query(*arguments, **options))

    def arguments(self, *words):
        settings = self.broker.connection().librdkafka_file(self.broker.directory / "query.properties")
        return ["--command-config", str(settings), "--timeout", "60", "query", *map(str, words)]


def rows_of(query):
    return [tuple(row.values()) for row in query.read_all().to_pylist()]


def answer(site, *arguments, **options):
    query = site.query(*arguments, **options)
    return rows_of(query), "\n".join(query.warnings)


@contextmanager
def running_site(directory):
    with PlainLoginBroker(directory).unharmed() as broker, admin_of(broker) as admin:
        site = Site(broker, admin)
        yield site
        del site.producer
