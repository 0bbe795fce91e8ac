"""What the tests of reads share."""

from confluent_kafka import Producer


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
