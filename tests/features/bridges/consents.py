"""Logs in at a bridge's source with a consent, and reads there."""

from __future__ import annotations

from confluent_kafka import Consumer, KafkaError, TopicPartition

from tests.shipped.connection import Account


def login(consent):
    return Account(f"rivven-token:{consent['token_id']}", consent["kafka_password"])


def properties(broker, account):
    return {name: str(value) for name, value in broker.connection(account=account).librdkafka().items()}


def consume(connection, topic, count):
    """The first values, or the code of the first error."""
    consumer, values = Consumer(connection.librdkafka(group_id="reader", enable_auto_commit=False)), []
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        while len(values) < count:
            message = consumer.poll(60)
            assert message is not None, values
            if not message.error():
                values.append(message.value())
            elif message.error().code() != KafkaError.GROUP_AUTHORIZATION_FAILED:  # It needs no group.
                return message.error().code()
        return values
    finally:
        consumer.close()
