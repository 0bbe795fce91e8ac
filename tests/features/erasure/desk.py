"""Somebody who answers requests for erasure, with a broker, librdkafka and the command."""

import json
import shlex
from contextlib import closing, contextmanager

import confluent_kafka

from rivven_cli.exits import Exit
from rivven_cli.main import run
from rivven_client import People
from rivven_client.erasure.unmasked_reads import ends_of, starts_of, stored_records
from tests.conformance.client import fresh
from tests.shipped.plain_logins import PlainLoginBroker
from tests.shipped.tenants import admin_of

SETTINGS = {"transaction.state.log.num.partitions": 1, "offsets.topic.num.partitions": 1}


class Desk:
    def __init__(self, broker, admin):
        self.broker, self.admin = broker, admin
        self.producer = self.new_producer()

    def new_producer(self, **settings):
        return confluent_kafka.Producer(self.broker.connection().librdkafka() | {"linger.ms": 1} | settings)

    def topic(self, *values, name="", partitions=1, settings=()):
        name = name or fresh("t")
        self.admin.create_topic(name, partitions=partitions, settings=dict(settings))
        self.producer.list_topics(name, 60)
        self.send(name, *values)
        return name

    def send(self, topic, *values, producer=None, **more):
        """A pair is a key and a value, and a dictionary is JSON."""
        producer, errors = self.producer if producer is None else producer, []
        for each in values:
            key, value = each if isinstance(each, tuple) else (None, each)
            content = json.dumps(value) if isinstance(value, dict) else value
            producer.produce(topic, content, key, on_delivery=lambda error, _: errors.append(error), **more)
        assert producer.flush(60) == 0 and not any(errors), errors

    def transaction(self, topic, *values):
        """Returns the producer, whose transaction is still open."""
        producer = self.new_producer(**{"transactional.id": fresh("x")})
        producer.init_transactions(60)
        producer.begin_transaction()
        self.send(topic, *values, producer=producer)
        return producer

    def find(self, topic, *, options=(), **people):
        return self.admin.find_records([topic], People(**people), **{"dead_letters": False, **dict(options)})

    def stored(self, topic):
        """Partition, offset, key and value of all records."""
        connection = self.admin.connection
        ends = ends_of(connection, topic)
        ranges = {n: range(start, ends[n]) for n, start in starts_of(connection, topic, list(ends)).items()}
        with closing(stored_records(connection, topic, ranges, lambda *_: None, aborted=True)) as records:
            return sorted((each.partition(), each.offset(), each.key(), each.value()) for each in records)

    def arguments(self, line, account=None):
        login = self.broker.connection(account=account).librdkafka_file(
            self.broker.directory / "desk.properties"
        )
        where = ["--command-config", str(login), "--admin-url", self.broker.admin_url(), "--timeout", "60"]
        return [*where, *shlex.split(line)]

    def typist(self, capsys):
        def typed(line, code=Exit.OK, account=None):
            ended, (out, err) = run(self.arguments(line, account)), capsys.readouterr()
            assert ended == code, out + err
            return json.loads(out) if "-o json" in line else out + err

        return typed


@contextmanager
def desk_in(directory, settings=()):
    extra = {"auth": {"scram": {"iterations": 4096}}}
    made = PlainLoginBroker(directory, settings=SETTINGS | dict(settings), extra=extra)
    with made.unharmed() as broker, admin_of(broker) as admin:
        desk = Desk(broker, admin)
        yield desk
        del desk.producer


def offsets(plan):
    """The offsets of the first partition, by topic."""
    return {each.topic: list(each.partitions[0].offsets) for each in plan.topics}
