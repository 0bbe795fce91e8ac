"""Encodes and decodes the records of `__transaction_state`, in Kafka's layouts. Pure.

Each transactional id has one record with its whole state, and a null value deletes the id. Key and value
begin with an int16 version: 0 for the key and 1 for the value. The principal that pays for the id's memory is
a record header, because Kafka's layout has no field for it.
"""

from __future__ import annotations

from rivven.machine.state_machine import JournalRecord
from rivven.protocol import messages as m
from rivven.protocol.codec import parse_data, write_data
from rivven.protocol.exceptions import ProtocolError
from rivven.shards.memory_pools import principal_of, with_principal
from rivven.shards.transactional_records import ProducerEpoch
from rivven.transactions.state import NO_PARTITIONS, IdExpired, State, StoredTransaction, by_topic

INDEX_KEY = bytes(4)
"""The key of `shards.live_records`' indexes: the empty transactional id, which is refused to clients."""

_STATES = tuple(State)


def encode(event: StoredTransaction | IdExpired) -> JournalRecord:
    key = _with_version(0, m.TransactionLogKey(transactional_id=event.transactional_id))
    if isinstance(event, IdExpired):
        return JournalRecord(key, None)
    topics = [
        m.TransactionLogValue.PartitionsSchema(topic=topic, partition_ids=indexes)
        for topic, indexes in by_topic(event.partitions).items()
    ]
    value = m.TransactionLogValue(
        producer_id=event.producer.id,
        producer_epoch=event.producer.epoch,
        transaction_timeout_ms=event.timeout_ms,
        transaction_status=_STATES.index(event.state),
        transaction_partitions=None if event.state is State.EMPTY else topics,
        transaction_last_update_timestamp_ms=event.updated_ms,
        transaction_start_timestamp_ms=event.started_ms,
        previous_producer_id=event.former.id,
        previous_producer_epoch=event.former.epoch,
        next_producer_id=event.next_id,
        client_transaction_version=event.version,
    )
    return with_principal(JournalRecord(key, _with_version(1, value)), event.principal)


def decode(record: JournalRecord) -> StoredTransaction | IdExpired:
    """Decode a record of `__transaction_state`. Raises ValueError if it is unreadable."""
    key = record.key or b""
    data = record.value
    try:
        name = parse_data("TransactionLogKey", int.from_bytes(key[:2]), key, 2).transactional_id
        if data is None:
            return IdExpired(name)
        value = parse_data("TransactionLogValue", int.from_bytes(data[:2]), data, 2)
    except ProtocolError as error:
        raise ValueError(f"a record of __transaction_state does not parse: {error}") from error
    if not 0 <= value.transaction_status < len(_STATES):
        raise ValueError(f"a stored transaction has the unknown state {value.transaction_status}")
    return StoredTransaction(
        name,
        ProducerEpoch(value.producer_id, value.producer_epoch),
        value.transaction_timeout_ms,
        value.transaction_last_update_timestamp_ms,
        _STATES[value.transaction_status],
        frozenset(
            (topic.topic, index)
            for topic in value.transaction_partitions or ()
            for index in topic.partition_ids
        )
        or NO_PARTITIONS,
        value.transaction_start_timestamp_ms,
        ProducerEpoch(value.previous_producer_id, value.previous_producer_epoch),
        value.next_producer_id,
        value.client_transaction_version,
        principal_of(record),
    )


def _with_version(version: int, data: m.Data) -> bytes:
    return version.to_bytes(2) + write_data(type(data).__name__, version, data)
