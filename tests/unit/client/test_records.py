"""Records cost the garbage collector nothing, unless their values can be part of a cycle."""

import gc
import weakref

from confluent_kafka import Message

from rivven_client import Record
from rivven_client.record_values import record_of

MESSAGE = Message(topic="orders", partition=1, offset=2, value=b"one")


class Order:
    def __init__(self, content: bytes) -> None:
        self.source: object = content


def test_garbage_collector_does_not_track_records_with_bytes_values() -> None:
    assert not gc.is_tracked(record_of(MESSAGE, None))


def test_record_and_decoded_value_in_a_reference_cycle_are_garbage_collected() -> None:
    record = record_of(MESSAGE, Order)
    assert isinstance(record, Record)
    assert repr(record) == "<Record orders-1@2>"
    assert record.value is not None
    record.value.source = record
    value = weakref.ref(record.value)
    del record
    gc.collect()
    assert value() is None
