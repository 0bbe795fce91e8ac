# test_staff_plugins.py
import json

import pytest
from confluent_kafka import KafkaError, Producer
from reserved_topics import ReservedTopics
from staff_passwords import StaffFile, hash_password

from rivven.testing import Broker
from rivven.testing.checks import (
    build_plugin,
    check_authorizer,
    check_password_provider,
    check_provider_outage,
)

RESERVED = {"prefix": "pay", "group": "finance"}


@pytest.fixture
def settings(tmp_path):
    ann = {"salt": "5c1f", "hash": hash_password("ann-secret", "5c1f", "test-pepper"), "groups": ["sales"]}
    (tmp_path / "staff.json").write_text(json.dumps({"ann": ann}))
    (tmp_path / "pepper").write_text("test-pepper\n")
    return {"path": str(tmp_path / "staff.json"), "pepper": f"file:{tmp_path / 'pepper'}"}


def test_checks(settings):
    check_password_provider(build_plugin(StaffFile, settings), "ann", "ann-secret", groups=["sales"])
    check_provider_outage(build_plugin(StaffFile, settings | {"path": "gone.json"}), "ann", "ann-secret")
    check_authorizer(build_plugin(ReservedTopics, RESERVED), names=["payroll"])


def test_in_a_broker(settings):
    broker = Broker(
        plugins={
            "rivven.password_providers": {"staff": StaffFile},
            "rivven.authorizers": {"reserved": ReservedTopics},
        },
        config={
            "auth": {"password_provider": {"name": "staff", "settings": settings}},
            "authorization": {
                "authorizers": ["acl", "rbac", "reserved"],
                "authorizer_settings": {"reserved": RESERVED},
            },
        },
        topics=["orders", "payroll"],
        allow={"ann": {"topic:*": ["produce"]}},
    )
    with broker:
        login = broker.settings_for("confluent", "ann", password="ann-secret")
        producer = Producer(login | {"message.timeout.ms": 60_000})
        errors = []
        for topic in ("orders", "payroll"):
            producer.produce(topic, b"hello", on_delivery=lambda error, _: errors.append(error))
            producer.flush()
        assert errors[0] is None, broker.log
        assert errors[1].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
