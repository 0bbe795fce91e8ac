"""A broker's topics and registry, with Confluent's clients to write and `Query` to read."""

from contextlib import ExitStack

import confluent_kafka

import rivven_client
from rivven_keys.keyring_file import keyring_at
from tests.conformance.client import fresh
from tests.generated.queries.truth import rows_of
from tests.shipped.registry import confluent_client
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

_SECONDS_MAX = 120


class Site(ExitStack):
    def __init__(self, broker, directory):
        super().__init__()
        self._broker, self._directory = broker, directory
        self._login = {**broker.connection().sdk(), "admin_url": broker.admin_url()}

    def open(self):
        settings = self._broker.connection().librdkafka
        self._admin = self.enter_context(admin_of(self._broker))
        self.registry = self.enter_context(confluent_client(self._broker))
        self._producer = self.enter_context(confluent_kafka.Producer(settings()))
        transactional = {"transactional.id": fresh("slow"), "transaction.timeout.ms": 900_000}
        self._in_transaction = self.enter_context(confluent_kafka.Producer(settings(**transactional)))
        self._in_transaction.init_transactions(_SECONDS_MAX)
        self._consumer = confluent_kafka.Consumer(settings(**{"group.id": fresh("unused")}))
        self.callback(self._consumer.close)
        self._keyring = keyring_at(self._directory / "keys" / "keyring")
        self._keyring.create()

    def create(self, topic):
        self._admin.create_topic(topic, partitions=1)
        self.registry.set_compatibility(f"{topic}-value", "BACKWARD_TRANSITIVE")

    def register(self, topic, schema):
        """The registry confirms that the schema can read what all earlier ones have written."""
        self.registry.register_schema(f"{topic}-value", schema)

    def write(self, topic, records, in_transaction=False):
        """Takes keys, values and headers, and returns their offsets."""
        producer, reports = self._in_transaction if in_transaction else self._producer, []
        if in_transaction:
            producer.begin_transaction()
        for key, value, headers in records:
            producer.produce(topic, value, key, headers=headers, on_delivery=lambda *at: reports.append(at))
        assert producer.flush(_SECONDS_MAX) == 0
        assert [error for error, _ in reports] == [None] * len(records)
        return [message.offset() for _, message in reports]

    def end_transaction(self, topic, commit, last_offset):
        """Returns when a reader of committed records gets beyond that offset."""
        producer, partition = self._in_transaction, confluent_kafka.TopicPartition(topic, 0)
        (producer.commit_transaction if commit else producer.abort_transaction)(_SECONDS_MAX)
        until(lambda: self._consumer.get_watermark_offsets(partition, _SECONDS_MAX)[1] > last_offset)

    def seal(self, topic, value, field):
        """Returns the value and its headers."""
        with rivven_client.Payloads(self._keyring, fields={topic: [f"/{field}"]}) as payloads:
            return payloads.seal(topic, value, [])

    def query(self, sql):
        """Returns the rows and the warnings."""
        with rivven_client.Query(sql, **self._login) as query:
            return rows_of(query.read_all()), query.warnings
