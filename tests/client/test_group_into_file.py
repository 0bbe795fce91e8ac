"""Into a file, `rivven consume --group` works in batches. However one ends, the group skips no record."""

import signal
import subprocess
import sys
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest
from confluent_kafka import KafkaError

from rivven.testing import Broker
from rivven_cli.consume.commands import BATCH_RECORDS
from rivven_client import sync
from rivven_client.consumer import record_reader
from rivven_client.consumer.record_reader import RecordReader, Start, readable_ends
from rivven_client.failures import ClientFailed
from tests.cli.in_process import run_command
from tests.client.orders import Orders
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

RECORDS = 3000

WITH_SIZE_LIMIT = """
import os, resource, sys
resource.setrlimit(resource.RLIMIT_FSIZE, (int(sys.argv[1]),) * 2)
os.execv(sys.argv[2], sys.argv[2:])
"""


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def orders(broker):
    """Each value in partition 0 is its offset."""
    made = Orders(broker)
    made.write(range(10, RECORDS))
    return made


def numbers(text):
    """Returns the values of the whole lines."""
    return [int(line) for line in text.split("\n")[:-1]]


def consumed(orders, *options):
    words = ["--bootstrap-server", orders.broker.bootstrap_servers, "consume", orders.name]
    return numbers(run_command([*words, "--group", orders.name, "--from-beginning", *options]).out)


@contextmanager
def running(words, path):
    with path.open("wb") as file, subprocess.Popen(words, stdout=file) as command:
        try:
            yield command
        finally:
            command.kill()


def member_of(orders, **options):
    connection = orders.broker.connection()
    return closing(
        RecordReader(connection, [orders.name], start=Start("earliest"), group=orders.name, **options)
    )


def batch_of_several(batches):
    return next(batch for batch in batches if len(batch) > 1)


def test_next_run_goes_on_behind_a_count_that_ends_inside_a_batch(orders):
    assert consumed(orders, "-n", "777") == list(range(777))
    assert consumed(orders, "--exit-at-end") == list(range(777, RECORDS))
    assert orders.committed() == RECORDS


def test_marker_behind_the_last_batch_is_no_lag(orders):
    with sync.Producer(transactional_id=orders.name, **orders.login) as producer, producer.transaction():
        producer.send(orders.name, str(RECORDS), partition=0)
    until(lambda: readable_ends(orders.broker.connection(), [orders.name])[orders.name, 0] == RECORDS + 2)
    assert consumed(orders, "--exit-at-end") == list(range(RECORDS + 1))
    assert orders.committed() == RECORDS + 2


def test_full_disk_commits_only_whole_lines_of_the_file(orders, tmp_path):
    orders.write(f"{number:099}" for number in range(RECORDS, 2 * RECORDS))
    words = [sys.executable, "-B", "-c", WITH_SIZE_LIMIT, "100000", *orders.command("--from-beginning")]
    with running(words, tmp_path / "out") as command:
        assert command.wait(120) == 1
    written, committed = numbers((tmp_path / "out").read_text()), orders.committed()
    assert written == list(range(len(written)))
    assert RECORDS < len(written) - 41 <= committed <= len(written)  # 41 of these lines exceed 4 KiB.
    assert consumed(orders, "--exit-at-end") == list(range(committed, 2 * RECORDS))


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_that_cuts_a_batch_short_commits_the_lines_of_the_file(orders, tmp_path, number):
    orders.write(["7" * 100, *range(RECORDS + 1, RECORDS + 100)])
    # The pattern matches all values at once, except the long one, which it never gets through.
    words = orders.command("--from-beginning", "--grep", r"^\d{1,4}$|^(7+)+x")
    with running(words, tmp_path / "out") as command:
        until(lambda: len(numbers((tmp_path / "out").read_text())) > RECORDS - BATCH_RECORDS)
        command.send_signal(number)
        assert command.wait(120) != 0
    written = numbers((tmp_path / "out").read_text())
    assert written == list(range(orders.committed()))
    assert consumed(orders, "--exit-at-end")[0] in (len(written), int("7" * 100))


def test_run_to_the_end_outwaits_the_session_of_a_killed_member(orders, tmp_path, monkeypatch):
    settings = tmp_path / "settings"
    settings.write_text("session.timeout.ms=12000\nheartbeat.interval.ms=100\n")
    words = orders.command("--from-beginning", "--command-config", str(settings))
    with running(words, tmp_path / "out"):
        until(lambda: orders.committed() == RECORDS)
    orders.write([RECORDS + 1])
    monkeypatch.setattr(record_reader, "END_TIMEOUT_S", 6)
    assert consumed(orders, "--exit-at-end", "--timeout", "6") == [RECORDS + 1]


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_members_that_join_and_leave_during_writes_skip_nothing(orders, tmp_path, strategy):
    settings = tmp_path / "settings"
    settings.write_text(f"partition.assignment.strategy={strategy}\nheartbeat.interval.ms=100\n")
    words = orders.command("--from-beginning", "--command-config", str(settings))
    first, second, end = tmp_path / "first", tmp_path / "second", RECORDS

    def write_more():
        nonlocal end
        for partition in range(2):
            orders.write(range(end, end + 700), partition)
            end += 700

    def written():
        return {number for path in (first, second) for number in numbers(path.read_text())}

    with running(words, first) as leaving:
        until(lambda: first.stat().st_size)
        with running(words, second):
            until(lambda: write_more() or second.stat().st_size)
            write_more()
            leaving.terminate()
            write_more()
            assert leaving.wait(120) == -signal.SIGTERM
            until(lambda: written() == set(range(end)))
            until(lambda: orders.committed(0) + orders.committed(1) == end)


def test_rebalance_with_a_batch_in_hand_commits_none_of_it(orders):
    with member_of(orders) as reader:
        in_hand = batch_of_several(reader.batches(100))
        reader._consumer.unsubscribe()
        until(lambda: reader._consumer.poll(0.05) is None and not reader._ledger.received)
    assert (orders.committed() or 0) == in_hand[0].offset


def test_reader_ends_after_a_batch_that_was_processed_in_part(orders):
    with member_of(orders) as reader:
        batches = reader.batches(100)
        in_hand = batch_of_several(batches)
        reader.mark_processed(1)
        assert list(batches) == []
    assert orders.committed() == in_hand[1].offset


def test_member_that_reads_on_after_a_failure_inside_a_batch_skips_nothing(orders, monkeypatch):
    error = KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED)
    refusal = SimpleNamespace(error=lambda: error, topic=lambda: orders.name, partition=int, offset=int)
    offsets = []
    with member_of(orders, to_the_end=True) as reader:
        poll = reader._poll

        def refusing_before_offset_3(size):
            return [each for found in poll(size) for each in ([refusal] * (found.offset() == 3) + [found])]

        monkeypatch.setattr(reader, "_poll", refusing_before_offset_3)
        with pytest.raises(ClientFailed):
            for batch in reader.batches(100):
                offsets += [record.offset for record in batch]
        offsets += [record.offset for batch in reader.batches(100) for record in batch]
    assert offsets == list(range(RECORDS))


def test_last_batch_has_no_record_that_was_written_after_the_start(orders):
    with member_of(orders, to_the_end=True) as reader:
        reader._done.add((orders.name, 1))  # The end of the empty partition may be reported at any time.
        orders.write(["late"] * 5)
        assert [record.offset for batch in reader.batches(499) for record in batch] == list(range(RECORDS))
    assert orders.committed() == RECORDS
