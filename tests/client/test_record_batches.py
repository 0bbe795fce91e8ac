"""`rivven consume` reads in batches. They hold no record back, and change nothing that a group commits."""

import subprocess
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest
from confluent_kafka import KafkaError

from rivven.testing import Broker
from rivven_client import Refused
from rivven_client.consumer.record_reader import RecordReader, Start
from rivven_client.failures import ClientFailed
from tests.cli.in_process import run_command
from tests.client.orders import Orders

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def orders(broker):
    return Orders(broker)


def reader_of(orders, **options):
    return closing(
        RecordReader(orders.broker.connection(), [orders.name], start=Start("earliest"), **options)
    )


def test_batches_have_each_record_once_up_to_the_ends_at_the_start(orders):
    orders.write(range(10, 1000), partition=1)
    with reader_of(orders, to_the_end=True) as reader:
        orders.write(["late"], partition=1)
        batches = list(reader.batches(100))
    assert 1 < max(map(len, batches)) <= 100
    assert sorted(int(record.value) for batch in batches for record in batch) == list(range(1000))


def test_group_commits_no_record_beyond_the_count(orders):
    words = ["--bootstrap-server", orders.broker.bootstrap_servers, "consume", orders.name]
    printed = run_command([*words, "--group", orders.name, "--from-beginning", "--grep", "[135]", "-n", "2"])
    assert (printed.out, orders.committed()) == ("1\n3\n", 4)


def test_lone_record_reaches_a_pipe_while_the_command_runs(orders):
    words = orders.command()[:-2]  # Without the group.
    with subprocess.Popen([*words, "--from-beginning"], stdout=subprocess.PIPE) as command:
        try:
            assert b"9\n" in command.stdout
            orders.write(["lone"])
            assert command.stdout.readline() == b"lone\n"
        finally:
            command.terminate()


def test_records_before_a_failure_in_their_batch_are_delivered(orders, monkeypatch):
    error = KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED)
    refusal = SimpleNamespace(error=lambda: error, topic=lambda: orders.name, partition=int, offset=int)
    offsets = []
    with reader_of(orders) as reader:
        poll = reader._poll

        def refusing_offset_3(size):
            return [refusal if each.offset() == 3 else each for each in poll(size)]

        monkeypatch.setattr(reader, "_poll", refusing_offset_3)
        with pytest.raises(ClientFailed):
            for batch in reader.batches(100):
                offsets += [record.offset for record in batch]
    assert offsets == [0, 1, 2]


def test_batches_start_over_in_a_recreated_topic(orders):
    values = []
    with reader_of(orders) as reader:
        while 9 not in values:
            values += [int(record.value) for record in next(reader.batches(100))]
        client = reader._consumer
        client.pause(client.assignment())  # So no fetch finds the new topic still short.
        orders.recreate(range(100, 115))
        reader._watch.note_resume()
        client.resume(client.assignment())
        while 114 not in values:
            with suppress(Refused):  # It may have seen the topic missing.
                values += [int(record.value) for record in next(reader.batches(100))]
    assert values == [*range(10), *range(100, 115)]
