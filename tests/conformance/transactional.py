"""A transactional producer over the raw wire. Each step returns its error code."""

from collections import Counter

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.records.batch import iterate_batches, read_records
from tests.conformance.answers import error_codes
from tests.conformance.client import batch, fresh, produce_request
from tests.shipped.waiting import until

PASSING = {
    E.COORDINATOR_LOAD_IN_PROGRESS,
    E.COORDINATOR_NOT_AVAILABLE,
    E.NOT_COORDINATOR,
    E.CONCURRENT_TRANSACTIONS,
    E.NOT_ENOUGH_REPLICAS,
    E.NOT_LEADER_OR_FOLLOWER,
}


def settled(client, version, request):
    """The first answer that a client would not repeat its request for."""

    def ask():
        answer = client.call(request.__api_key__, version, request)
        return PASSING.isdisjoint(error_codes(answer)) and answer

    return until(ask)


def worst(answer):
    return E(max(error_codes(answer), key=abs))


class Transactional:
    """`protocol` 2 uses the versions of KIP-890."""

    def __init__(self, client, name=None, protocol=1, producer=(-1, -1)):
        self.client, self.name, self.protocol = client, fresh("tx") if name is None else name, protocol
        self.id, self.epoch = producer
        self.sequences = Counter()

    @property
    def who(self):
        return {"transactional_id": self.name, "producer_id": self.id, "producer_epoch": self.epoch}

    def coordinator(self):
        return settled(self.client, 3, m.FindCoordinatorRequest(key=self.name, key_type=1)).node_id

    def init(self, timeout_ms=600_000, version=5):
        return self._take(
            settled(
                self.client, version, m.InitProducerIdRequest(transaction_timeout_ms=timeout_ms, **self.who)
            )
        )

    def _take(self, answer):
        if not answer.error_code and answer.producer_id >= 0:
            self.id, self.epoch = answer.producer_id, answer.producer_epoch
        return worst(answer)

    def add_request(self, *topics):
        kind = m.AddPartitionsToTxnRequest
        fields = {
            **self.who,
            "topics": [kind.AddPartitionsToTxnTopic(name=name, partitions=[0]) for name in topics],
        }
        return kind(**{f"v3_and_below_{name}": value for name, value in fields.items()})

    def add(self, *topics, version=3):
        return worst(settled(self.client, version, self.add_request(*topics)))

    def produce_request(self, topic, value, **arguments):
        key = topic, self.id, self.epoch
        records = batch(
            value,
            transactional=True,
            producer_id=self.id,
            producer_epoch=self.epoch,
            base_sequence=self.sequences[key],
            **arguments,
        )
        self.sequences[key] += 1
        request = produce_request(topic, records)
        request.transactional_id = self.name
        return request

    def produce(self, topic, value, version=None, leader=None):
        code = worst(
            settled(leader or self.client, version or 10 + self.protocol, self.produce_request(topic, value))
        )
        self.sequences[topic, self.id, self.epoch] -= bool(code)
        return code

    def send(self, topic, value, leader=None):
        return (self.protocol == 1 and self.add(topic)) or self.produce(topic, value, leader=leader)

    def add_offsets(self, group):
        return worst(settled(self.client, 4, m.AddOffsetsToTxnRequest(group_id=group, **self.who)))

    def offset_request(self, group, topic, offset, **member):
        kind = m.TxnOffsetCommitRequest
        partitions = [kind.TxnOffsetCommitRequestPartition(committed_offset=offset)]
        return kind(
            group_id=group,
            topics=[kind.TxnOffsetCommitRequestTopic(name=topic, partitions=partitions)],
            **self.who,
            **member,
        )

    def send_offset(self, group, topic, offset, leader=None, **member):
        request = self.offset_request(group, topic, offset, **member)
        return (self.protocol == 1 and self.add_offsets(group)) or worst(
            settled(leader or self.client, 3 + self.protocol, request)
        )

    def end(self, commit=True, version=None):
        return self._take(
            settled(self.client, version or 3 + self.protocol, m.EndTxnRequest(committed=commit, **self.who))
        )

    def abort_request(self, topic, **fields):
        kind = m.WriteTxnMarkersRequest
        topics = [kind.WritableTxnMarkerTopic(name=topic, partition_indexes=[0])]
        return kind(
            markers=[
                kind.WritableTxnMarker(
                    producer_id=self.id, producer_epoch=self.epoch, topics=topics, **fields
                )
            ]
        )

    def described(self):
        return settled(
            self.client, 0, m.DescribeTransactionsRequest(transactional_ids=[self.name])
        ).transaction_states[0]

    def wait_for(self, state):
        until(lambda: self.described().transaction_state == state)


def committed_values(client, topic):
    """What a read_committed consumer gets from partition 0."""
    values, offset = [], 0
    while raw := bytes((entry := client.fetch(topic, offset, isolation_level=1)).records or b""):
        aborted = sorted((each.first_offset, each.producer_id) for each in entry.aborted_transactions)
        skipped = set()
        for position, header in iterate_batches(raw):
            offset = header.last_offset + 1
            while aborted and aborted[0][0] < offset:
                skipped.add(aborted.pop(0)[1])
            if header.is_control:
                skipped.discard(header.producer_id)
            elif header.producer_id not in skipped:
                values += [record.value for record in read_records(raw, position, header)]
    return values


def stable_offset(client, group, topic):
    """The committed offset of partition 0, or the name of the error."""
    topics = [m.OffsetFetchRequest.OffsetFetchRequestTopic(name=topic, partition_indexes=[0])]
    answer = settled(client, 7, m.OffsetFetchRequest(group_id=group, topics=topics, require_stable=True))
    return worst(answer).name if worst(answer) else answer.topics[0].partitions[0].committed_offset
