"""A new mask on write destroys no header of which its rule says nothing."""

import json

import pytest
from confluent_kafka import Producer

from rivven_client import ClientFailed
from rivven_shared.job_delays import NOT_BEFORE_HEADER
from tests.cli.in_process import QUICK_LOGINS
from tests.conformance.client import Client, fresh, read_all
from tests.features.data_rules.masks import mask
from tests.shipped.broker import ShippedBroker
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of, rivven_as

pytestmark = pytest.mark.slow

EVENT = {"ce_type": b"signup", "ce_id": b"7"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("headers"), extra=QUICK_LOGINS).unharmed() as up:
        yield up


@pytest.fixture
def admin(broker):
    with admin_of(broker) as opened:
        yield opened
        opened.apply_data_rules([])


@pytest.fixture
def topic(broker, admin):
    admin.create_topic(name := fresh(), partitions=1)
    assert stored_headers(broker, name, EVENT) == EVENT
    return name


def stored_headers(broker, topic, headers):
    """Writes a record with librdkafka, and returns the headers that the broker has kept."""
    producer = Producer(broker.connection().librdkafka())
    producer.produce(topic, b'{"card": "4111"}', headers=headers)
    assert producer.flush(120) == 0
    with Client(broker.connection()) as client:
        return dict(read_all(client.fetch(topic, 0).records)[-1].headers)


def on_write(topic, **config):
    return mask(topic, when="write", **config)


def test_refusal_names_the_headers_and_a_rule_that_lists_them_keeps_them(broker, admin, topic):
    for rule in on_write(topic), on_write(f"{topic[:-1]}*"):
        with pytest.raises(ClientFailed, match=f"the headers ce_id, ce_type, which the newest .* {topic}"):
            admin.add_data_rules([rule])
    assert "ce_type" in admin.add_data_rules([on_write(topic)], dry_run=True)["warnings"][-1]
    assert stored_headers(broker, topic, EVENT) == EVENT
    admin.add_data_rules([on_write(topic, headers=["ce_type"])])
    assert stored_headers(broker, topic, EVENT) == {"ce_type": b"signup"}
    with pytest.raises(ClientFailed, match="the header ce_type,"):
        admin.add_data_rules([on_write(topic)])


def test_rule_that_newly_masks_a_topic_on_write_counts_as_new(admin, topic):
    admin.create_topic(empty := fresh())
    for earlier in mask(topic), on_write(empty):
        admin.add_data_rules([earlier])
        with pytest.raises(ClientFailed, match="ce_type"):
            admin.add_data_rules([on_write(topic)])


def test_stored_rule_can_be_changed_and_rolled_back_to(broker, admin, topic):
    revision = admin.add_data_rules([on_write(topic, headers=[])])["revision"]
    admin.add_data_rules([on_write(topic, fields=["card", "iban"])])
    admin.remove_data_rules(["cards"])
    admin.roll_back_data_rules(revision)
    assert stored_headers(broker, topic, EVENT) == {}


@pytest.mark.parametrize("command", ["rules apply --yes", "apply --name masks"])
def test_commands_pass_an_empty_list_on_and_apply_a_stored_rule_again(broker, admin, topic, command):
    def run(rule):
        return rivven_as(broker, None, *command.split(), "-f", "-", input=json.dumps({"rules": [rule]}))

    refused = run(on_write(topic))
    assert refused.returncode and "ce_type" in refused.stderr
    for rule in on_write(topic, headers=[]), on_write(topic, headers=[]), on_write(topic):
        done = run(rule)
        assert done.returncode == 0, done.stderr
    assert stored_headers(broker, topic, EVENT) == {}


def test_header_that_every_mask_keeps_is_no_obstacle(broker, admin):
    admin.create_topic(topic := fresh(), partitions=1)
    delayed = {NOT_BEFORE_HEADER: b"1700000000000"}
    stored_headers(broker, topic, delayed)
    admin.add_data_rules([on_write(topic)])
    assert stored_headers(broker, topic, delayed) == delayed


@pytest.mark.parametrize("rights", [[], ["describe"], ["describe", "consume"]])
def test_author_who_cannot_see_the_headers_must_say_which_stay_and_learns_none(broker, admin, topic, rights):
    admin.add_data_rules([mask(topic, "on-read")])
    account = user_with(
        broker, {"cluster": ["alter", "describe"]} | ({f"topic:{topic}": rights} if rights else {})
    )
    with admin_of(broker, account) as author:
        with pytest.raises(ClientFailed, match="was not checked") as refused:
            author.add_data_rules([on_write(topic)])
        assert "ce_type" not in str(refused.value)
        author.add_data_rules([on_write(topic, headers=[])])
