"""An application on librdkafka and Confluent's Avro serializer."""

import itertools
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import SerializationContext

from tests.features.tiered_storage.backups import transactional
from tests.generated.backup.model import UNKNOWN_SCHEMA, Record, now_ms
from tests.shipped.registry import confluent_client, record
from tests.shipped.waiting import until

PARTITIONS = {"orders": 2, "invoices": 1, "stock": 1, "archive": 1}
GROUP = "billing"
SECONDS = 120


class Application:
    """Its methods return the records that they have committed, by partition and offset."""

    def __init__(self, node):
        self._node = node
        self._numbers = itertools.count(1)
        self._fields = {topic: [f"{topic}_0"] for topic in PARTITIONS}
        self.age_ms = 0
        """How far its timestamps lie in the past."""

    def add_field(self, topic):
        """The new field comes first, so that a record means something else under any other schema."""
        self._fields[topic].insert(0, f"{topic}_{len(self._fields[topic])}")

    def new_keys(self, count):
        return [b"%d" % next(self._numbers) for _ in range(count)]

    def write(self, topic, keys, tombstones=()):
        producer = Producer(self._node.connection().librdkafka(enable_idempotence=True))
        return self._send(producer, topic, keys, tombstones)

    def write_in_transaction(self, keys_by_topic, *, commit):
        producer = transactional(self._node, "shop")
        sent = {topic: self._send(producer, topic, keys) for topic, keys in keys_by_topic.items()}
        (producer.commit_transaction if commit else producer.abort_transaction)(SECONDS)
        return sent if commit else {}

    def hang_in_transaction(self, topic):
        self._send(transactional(self._node, "hanging"), topic, self.new_keys(1))

    def end_hanging_transaction(self):
        """A new instance of the producer aborts what the old one has left."""
        transactional(self._node, "hanging")

    def bill(self, *, commit=True):
        """Writes an invoice with the key of each new order, exactly once."""
        producer = transactional(self._node, GROUP)
        with closing(_consumer(self._node, GROUP)) as consumer:
            consumer.subscribe(["orders"])
            orders = _read_to_the_end(consumer, PARTITIONS["orders"])
            if not orders:
                return {}
            invoices = self._send(producer, "invoices", [order.key() for order in orders])
            ends = {order.partition(): order.offset() + 1 for order in orders}
            offsets = [TopicPartition("orders", partition, end) for partition, end in ends.items()]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), SECONDS)
            (producer.commit_transaction if commit else producer.abort_transaction)(SECONDS)
            consumer.committed(offsets, SECONDS)  # It waits for the transaction's marker.
        return invoices if commit else {}

    def wait_for_invoices(self):
        """Markers follow the commit one by one. A new instance of the producer starts after the last."""
        transactional(self._node, GROUP)

    def _send(self, producer, topic, keys, tombstones=()):
        fields, context = self._fields[topic], SerializationContext(topic, "value")
        schema = record(*({"name": name, "type": "long", "default": 0} for name in fields), name=topic)
        sent, deliveries = [], {}
        with confluent_client(self._node) as registry:
            serialize = AvroSerializer(registry, schema)
            for index, key in enumerate(keys):
                value = None if key in tombstones else {name: next(self._numbers) for name in fields}
                sent.append(Record(key, value))
                producer.produce(
                    topic,
                    serialize(value, context),
                    key,
                    partition=index % PARTITIONS[topic],
                    timestamp=int(now_ms() - self.age_ms),
                    on_delivery=lambda _, message, index=index: deliveries.update({index: message}),
                )
        assert producer.flush(SECONDS) == 0
        assert [message.error() for message in deliveries.values()] == [None] * len(keys)
        return {(message.partition(), message.offset()): sent[index] for index, message in deliveries.items()}


def read_topics(node, topics):
    """Reads and decodes all committed records. Returns them by topic, and then by partition and offset."""
    found = {topic: {} for topic in topics}
    starts = [
        TopicPartition(topic, index, OFFSET_BEGINNING)
        for topic in topics
        for index in range(PARTITIONS[topic])
    ]
    with closing(_consumer(node, "reader")) as consumer, confluent_client(node) as registry:
        consumer.assign(starts)
        deserialize = AvroDeserializer(registry)
        for message in _read_to_the_end(consumer, len(starts)):
            place = message.partition(), message.offset()
            found[message.topic()][place] = Record(message.key(), _decode(deserialize, message))
    return found


def _decode(deserialize, message):
    try:
        return deserialize(message.value(), SerializationContext(message.topic(), "value"))
    except SchemaRegistryError as error:
        assert error.http_status_code == 404, error
        return UNKNOWN_SCHEMA


def _consumer(node, group):
    settings = node.connection().librdkafka(
        group_id=group,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        enable_partition_eof=True,
        isolation_level="read_committed",
        fetch_wait_max_ms=100,
    )
    return Consumer(settings)


def _read_to_the_end(consumer, partitions):
    messages, ended = [], set()

    def has_ended():
        for message in consumer.consume(1000, 0.05):
            if message.error() is None:
                messages.append(message)
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                ended.add((message.topic(), message.partition()))
        return len(ended) == partitions

    until(has_ended, SECONDS, lambda: f"only {sorted(ended)} were read to the end")
    return messages
