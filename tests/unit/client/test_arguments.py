"""A wrong argument is refused at the call, by its name, before any broker is asked."""

import socket

import pytest
from pydantic import BaseModel

import rivven_client
from rivven_client import JSON, TEXT, Model, Payloads, Refused, sync
from rivven_client.admin import dry_runs, topics
from rivven_client.admin.groups import target_offsets
from rivven_client.consumer.record_reader import RecordReader
from rivven_client.payloads import PayloadRefused


class Order(BaseModel):
    number: int


class Invoice(BaseModel):
    number: int


@pytest.fixture(scope="module")
def login():
    with socket.socket() as held:  # bound, but nobody listens
        held.bind(("127.0.0.1", 0))
        yield {"servers": f"127.0.0.1:{held.getsockname()[1]}", "tls": False}


@pytest.fixture(params=[rivven_client, sync], ids=["asyncio", "sync"])
def clients(request):
    return request.param


def test_invalid_producer_options_are_refused_by_name(clients, login):
    for wrong in (
        {"servers": 9092},
        {"servers": [("host", 9092)]},
        {"auth": "ab"},
        {"auth": ("ann", None)},
        {"tls": "false"},
        {"values": Order},
        {"values": "json"},
        {"linger_ms": -1},
        {"delivery_timeout_s": "5"},
        {"delivery_timeout_s": float("nan")},
        {"settings": "acks=1"},
        {"payloads": "key"},
    ):
        for client in (clients.Producer, clients.PipelinedClient, clients.ResilientClient):
            with pytest.raises(Refused, match=next(iter(wrong))):
                client(**login | wrong)
    for client, name in ((clients.Producer, "transactional_id"), (clients.PipelinedClient, "on_failure")):
        with pytest.raises(Refused, match=name):
            client(**login, **{name: 7})


def test_invalid_consumer_options_are_refused_by_name(clients, login):
    for names in ([["a", "b"]], [b"a"], [None], [""]):
        with pytest.raises(Refused, match="topic"):
            clients.Consumer(*names, **login)
    for wrong in (
        {"partitions": 0},
        {"partitions": "01"},
        {"partitions": []},
        {"group": ""},
        {"group": 7},
        {"start": 0},
        {"values": Order},
        {"on_assigned": "hook"},
        {"commit_every_s": None},
    ):
        with pytest.raises(Refused, match=next(iter(wrong))):
            clients.Consumer("t", **login, **wrong)


def test_consumer_argument_partitions_none_means_all_partitions(clients, login):
    clients.Consumer("t", partitions=None, **login)
    clients.Consumer("t", group="g", partitions=None, **login)


def test_consumer_methods_refuse_invalid_arguments_by_name(login):
    consumer = sync.Consumer("t", **login)
    for name, call in (
        ("places", lambda: consumer.pause("t")),
        ("places", lambda: consumer.pause(("t", 0))),
        ("places", lambda: consumer.resume(["t"])),
        ("offset", lambda: consumer.seek("t", 0, "first")),
        ("when", lambda: consumer.seek_time(1_700_000_000)),
        ("max_records", lambda: next(consumer.batches(0))),
    ):
        with pytest.raises(Refused, match=name):
            call()


def test_producer_refuses_invalid_record_parts_by_name(login):
    with sync.Producer(**login) as producer:
        for wrong in (
            {"topic": ["t"]},
            {"topic": None},
            {"value": {"a": 1}},
            {"key": 7},
            {"headers": "ab"},
            {"headers": {"a": 1}},
            {"partition": "0"},
            {"timestamp_ms": 1.5},
        ):
            with pytest.raises(Refused, match=next(iter(wrong)).removesuffix("_ms")):
                producer.send(**{"topic": "t", "value": b"x"} | wrong)


@pytest.mark.parametrize(
    ("values", "value"), [(TEXT, b"x"), (JSON, {1, 2}), (Model(Order), Invoice(number=1))]
)
def test_producer_refuses_a_value_that_does_not_match_its_format(login, values, value):
    with sync.Producer(values=values, **login) as producer, pytest.raises(Refused, match="value must be"):
        producer.send("t", value)


def test_sdk_admin_refuses_a_string_where_a_list_is_expected(login):
    with sync.Admin(**login) as admin:
        for name, call in (
            ("removed", lambda: admin.alter_topic("t", removed="retention.ms")),
            ("removed", lambda: topics.alter_topic(admin.connection, "t", {}, "retention.ms")),
            ("removed", lambda: dry_runs.alter_topic(admin.connection, "t", {}, "retention.ms")),
            ("scope", lambda: admin.create_token("ci", scope="topic:t")),
            ("allowed_cidrs", lambda: admin.create_token("ci", allowed_cidrs="10.0.0.0/8")),
            ("lives", lambda: admin.create_token("ci", lives=60)),
            ("permissions", lambda: admin.create_role("r", {"topic:t": "produce"})),
            ("members", lambda: admin.grant("r", ["user:ann"])),
            ("name", lambda: admin.delete_topic(["a", "b"])),
            ("partitions", lambda: admin.create_topic("t", partitions="3")),
            ("principle", lambda: admin.remove_rules(principle="User:ann")),
            ("operation", lambda: admin.remove_rules(operation="reed")),
            ("newest", lambda: admin.reset_group("g", "t", "newest")),
            ("topics", lambda: target_offsets(admin.connection, "orders", to="latest")),
            ("topics", lambda: RecordReader(admin.connection, "orders", start=None)),
        ):
            with pytest.raises(Refused, match=name):
                call()


@pytest.mark.parametrize("wrong", [{"plain": "orders"}, {"trusted": "arn"}, {"fields": "/name"}])
def test_payload_encryption_refuses_a_string_where_a_list_is_expected(wrong):
    with pytest.raises(PayloadRefused, match=next(iter(wrong))):
        Payloads(None, **wrong)


def test_invalid_argument_error_does_not_show_the_arguments_value(login):
    with pytest.raises(Refused) as raised:
        sync.Producer(auth="ann:secret", **login)
    assert "secret" not in str(raised.value)
