"""What the tests that read or post records share."""

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition


def write(site, topic, *records, **settings):
    """Writes few batches with librdkafka. A record is a value or the arguments of `produce`."""
    producer, errors = Producer(site.settings(linger_ms=30_000, **settings)), []
    producer.list_topics(topic, 60)
    for record in records:
        given = record if isinstance(record, dict) else {"value": record}
        producer.produce(topic, **{"partition": 0} | given, on_delivery=lambda error, _: errors.append(error))
    assert not producer.flush(60)
    assert not any(errors), errors


def get(web, topic, start=None, **query):
    """`start` stands for the parameter `from`."""
    return web.get(f"/topics/{topic}/records", params=query | ({"from": start} if start else {}))


def page(web, topic, start=None, **query):
    answer = get(web, topic, start, **query)
    assert answer.status_code == 200, answer.text
    return answer.json()


def values(found):
    return [record["value"] for record in found["records"]]


def pages(web, topic, cursor=None, **query):
    """The records of each answer up to the first empty one."""
    found = []
    while (last := page(web, topic, **query, **({"cursor": cursor} if cursor else {})))["records"]:
        found.append(last["records"])
        cursor = last["cursor"]
    return found


def code(answer):
    found = answer.json()
    optional = {"cursor"} if answer.status_code == 410 else set()
    assert set(found) - optional == {"error_code", "message"}
    assert found["error_code"] // 100 == answer.status_code
    return found["error_code"]


def offered_cursor(web, topic, **query):
    """The cursor of the 410 that this read must get."""
    answer = get(web, topic, **query)
    assert code(answer) == 41001
    return answer.json()["cursor"]


def refused(answer, code):
    """Returns the message of an error that has stored nothing."""
    assert (answer.status_code, answer.json().get("error_code")) == (code // 100, code), answer.text
    return answer.json()["message"]


def stored(door, topic, partitions=1):
    """Returns a topic's messages by partition and offset."""
    settings = {"group.id": "unused", "enable.partition.eof": True, "enable.auto.commit": False}
    consumer = Consumer(door.broker.connection().librdkafka() | settings | {"fetch.wait.max.ms": 10})
    found, unfinished = {}, set(range(partitions))
    try:
        consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in unfinished])
        while unfinished:
            message = consumer.poll(60)
            assert message is not None
            if message.error() is None:
                found[message.partition(), message.offset()] = message
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF
                unfinished.discard(message.partition())
    finally:
        consumer.close()
    return found
