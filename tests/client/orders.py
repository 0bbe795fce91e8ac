"""A topic and its group, for tests of what a consumer commits."""

import sys
from itertools import count

from rivven_client import sync
from rivven_client.admin.groups import committed_offsets
from rivven_client.admin.topics import create_topic

_numbers = count()


class Orders:
    """A group and its topic, with ten records in partition 0 and none in partition 1."""

    def __init__(self, broker):
        self.broker, self.name = broker, f"orders-{next(_numbers)}"
        self.login = broker.settings_for("rivven")
        create_topic(broker.connection(), self.name, 2, {}, validate_only=False)
        self.write(range(10))

    def write(self, values, partition=0):
        with sync.PipelinedClient(**self.login) as client:
            for value in values:
                client.submit(self.name, str(value), partition=partition)

    def consumer(self, kind=sync.Consumer, **options):
        return kind(self.name, group=self.name, **self.login, **options)

    def committed(self, partition=0):
        parts = committed_offsets(self.broker.connection(), self.name)
        return {part.partition: part.offset for part in parts}.get(partition)

    def trim(self, offset):
        from confluent_kafka import TopicPartition

        admin = self.broker.connection().admin()
        for answer in admin.delete_records([TopicPartition(self.name, 0, offset)]).values():
            answer.result(30)

    def recreate(self, values):
        self.broker.connection().admin().delete_topics([self.name])[self.name].result(30)
        create_topic(self.broker.connection(), self.name, 2, {}, validate_only=False)
        self.write(values)

    def command(self, *options):
        rivven = [
            sys.executable,
            "-m",
            "rivven_cli.main",
            "--bootstrap-server",
            self.broker.bootstrap_servers,
        ]
        return [*rivven, "consume", self.name, "--group", self.name, *options]
