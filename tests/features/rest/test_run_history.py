"""Cursors across restarts of a single node, and across a restore of its disk."""

import shutil
from types import SimpleNamespace
from uuid import UUID

import pytest
from confluent_kafka.admin import NewPartitions

from rivven.features.rest import run_history
from rivven.features.rest.cursor import decode_cursor, encode_cursor
from rivven.features.rest.run_history import (
    FILE_NAME,
    EndsSince,
    NodeEnds,
    begin_run,
    record_run,
    surviving_ends,
)
from rivven.log.files import OsFiles
from tests.features.rest.door import Door
from tests.features.rest.reading import offered_cursor, page, values, write
from tests.shipped.broker import ShippedBroker

TOPIC = UUID(int=7)


def start(directory, now_ms, *ends, rows=()):
    """An end of None stands for an offline log."""
    partitions = [
        SimpleNamespace(
            topic_id=TOPIC, index=index, online=end is not None, log=SimpleNamespace(log_end_offset=end)
        )
        for index, end in enumerate(ends)
    ]
    topics = {TOPIC: SimpleNamespace(partitions=len(ends), rows=rows)}
    return record_run(OsFiles(), str(directory), begin_run(now_ms, partitions, topics, 1))


def test_run_is_compared_with_the_first_later_start_that_knows_the_partition(tmp_path):
    start(tmp_path, 10, 1, 1)
    start(tmp_path, 20, 2, None)
    runs = start(tmp_path, 30, 3, 3, 3)
    for number in 10, 15:
        assert surviving_ends(runs, number, TOPIC, range(3)) == {0: 2, 1: 3, 2: 0}
    for number in 0, 20, 99:
        assert surviving_ends(runs, number, TOPIC, [0]) == {0: 3}
    assert surviving_ends(runs, 10, UUID(int=8), [0]) == surviving_ends([], 10, TOPIC, [0]) == {}


def test_history_is_bounded_and_ordered_despite_a_crash_loop_and_a_clock_that_goes_back(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(run_history, "RUNS_KEPT", 2)
    for now_ms, end in (10, 1), (20, 2), (30, 3), (40, 3):
        runs = start(tmp_path, now_ms, end)
    assert [run.started_ms for run in runs] == [20, 40]
    assert [run.started_ms for run in start(tmp_path, 25, 4)] == [20, 25]


def test_node_reports_only_in_sync_replicas_and_only_if_it_has_started_since(tmp_path):
    runs = start(tmp_path, 10, 4, 2, rows=[SimpleNamespace(synced=(1, 2)), SimpleNamespace(synced=(2,))])
    assert EndsSince(9, TOPIC, {0: 5, 1: 5}).answer(runs) == NodeEnds({0: 4}, decided={0})
    assert EndsSince(10, TOPIC, {0: 5, 1: 5}).answer(runs) is None


def test_lagging_replica_confirms_only_what_it_had_at_its_first_later_start(tmp_path):
    for now_ms, end, synced in (10, 2, (2,)), (20, 8, (2,)), (30, 9, (1, 2)):
        runs = start(tmp_path, now_ms, end, rows=[SimpleNamespace(synced=synced)])
    assert EndsSince(9, TOPIC, {0: 2}).answer(runs).decided == {0}
    assert EndsSince(9, TOPIC, {0: 3}).answer(runs).decided == set()


def test_damaged_or_unwritable_history_warns_and_stops_no_start(tmp_path, caplog):
    (tmp_path / FILE_NAME).write_bytes(b"damaged")
    for directory, warning in (tmp_path, "is replaced"), (tmp_path / "missing", "cannot be saved"):
        assert surviving_ends(start(directory, 10, 4), 5, TOPIC, [0]) == {0: 4}
        assert warning in caplog.text


@pytest.mark.slow
def test_cursor_skips_nothing_after_a_disk_is_rolled_back(tmp_path):
    def post(value, count, partition=0):
        record = {"value": value, "partition": partition, "timestamp": 1}  # No timestamp tells them apart.
        write(door.kafka, topic, *[record] * count)

    with ShippedBroker(tmp_path) as broker:
        door = Door(broker)
        topic = door.topic(2, retention_ms=-1)
        post("saved", 5)
        post("saved", 5, partition=1)
        with door.client() as web:
            intact = page(web, topic)["cursor"]
        assert broker.stop() == 0
        shutil.copytree(broker.data, tmp_path / "copy")

        broker.start()
        post("lost", 5)
        with door.client() as web:
            lost = [page(web, topic, cursor=intact)["cursor"], page(web, topic, "latest")["cursor"]]
            door.kafka.admin_call("create_partitions", [NewPartitions(topic, 3)])
            lost.append(page(web, topic)["cursor"])
        assert broker.stop() == 0
        shutil.rmtree(broker.data)
        (tmp_path / "copy").rename(broker.data)

        released = encode_cursor(decode_cursor(intact)._replace(valid_ms=0))
        for total in (
            3,
            6,
            9,
        ):  # The log ends before the cursor, then behind it, and then starts behind it too.
            broker.start()
            post("new", 3)
            with door.client() as web:
                offered = [offered_cursor(web, topic, cursor=cursor) for cursor in lost]
                for cursor in intact, released, *offered:
                    assert values(page(web, topic, cursor=cursor)) == ["new"] * total
            broker.kill()
