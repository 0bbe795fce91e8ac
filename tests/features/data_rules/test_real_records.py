"""An outbox with numbers as keys, as a masked consumer and the operator see it."""

import json

import pytest
from confluent_kafka import Consumer, TopicPartition

from rivven.records.batch import Record, build_batch
from tests.conformance.client import Client, fresh, now_ms
from tests.features.data_rules.canary import CANARY, assert_told_nowhere, make_reader
from tests.shipped import trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of
from tests.unit.rules.envelopes import envelope, of, struct

pytestmark = pytest.mark.slow


def test_outbox_topic_is_masked_and_a_renamed_field_shows_in_the_metrics(tmp_path):
    document = json.dumps({"card": CANARY.decode()})
    bodies = [document, document[:-1], document, '{"card_no":1}']
    keys = [envelope(struct(id=of("int64")), {"id": number}) for number in range(len(bodies))]
    records = [
        Record(at, now_ms(), keys[at], json.dumps({"body": body}).encode(), [])
        for at, body in enumerate(bodies)
    ]
    with ShippedBroker(tmp_path) as broker, admin_of(broker) as admin, Client(broker.connection()) as owner:
        topic = owner.create_topic(fresh("outbox"))
        admin.apply_data_rules(
            [
                {"name": name, "topics": [topic], "type": "MaskField", "config": {"fields": [field]}}
                for name, field in (("cards", "card"), ("typo", "crad"))
            ]
        )
        assert owner.produce(topic, bytes(build_batch(records))).error_code == 0
        consumer = Consumer(
            broker.connection(account=make_reader(owner, admin)).librdkafka(group_id=fresh("g"))
        )
        try:
            consumer.assign([TopicPartition(topic, 0, 0)])
            messages = consumer.consume(3, 60)
        finally:
            consumer.close()
        assert [json.loads(each.value())["body"] for each in messages] == [
            *['{"card": "****"}'] * 2,
            bodies[3],
        ]
        assert len({json.loads(each.key())["payload"]["id"] for each in messages} - {0, 2, 3}) == 3

        def counted(name, rule):
            return broker.metric(f'rivven_rule_{name}_total{{rule="{rule}",topic="{topic}"')

        assert counted("seen_records", "cards") == counted("seen_records", "typo") >= 4
        assert counted("matches", "cards") == counted("seen_records", "cards") * 3 / 4
        assert counted("matches", "typo") == 0
        [event] = trail.wait_for(broker, lambda each: each["action"] == "withhold")
        assert "malformed" in event["reason"]
        assert_told_nowhere(broker)
