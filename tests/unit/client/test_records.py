"""Records cost the garbage collector nothing, unless their values can be part of a cycle."""

import gc
import weakref
from types import SimpleNamespace

from confluent_kafka import Message

from rivven_client import BYTES, Record
from rivven_client.consumer.batch_pacing import Pace
from rivven_client.consumer.buffer import RecordBuffer
from rivven_client.consumer.partitions import AssignedPartitions

MESSAGE = Message(topic="orders", partition=1, offset=2, value=b"one")


class Order:
    def __init__(self, content: bytes) -> None:
        self.source: object = content


def record_in(values):
    partitions = AssignedPartitions(["orders"], "earliest", print)
    buffer = RecordBuffer(partitions, [], Pace(300), values, None, None)
    buffer.extend([MESSAGE])
    buffer.poll_at = float("inf")
    return buffer.take()


def test_garbage_collector_does_not_track_records_with_bytes_values() -> None:
    record = record_in(BYTES)
    assert record.value == b"one"
    assert not gc.is_tracked(record)


def test_record_and_decoded_value_in_a_reference_cycle_are_garbage_collected() -> None:
    record = record_in(SimpleNamespace(load=Order, dump=bytes))
    assert isinstance(record, Record)
    assert repr(record) == "<Record orders-1@2>"
    assert record.value is not None
    record.value.source = record
    value = weakref.ref(record.value)
    del record
    gc.collect()
    assert value() is None
