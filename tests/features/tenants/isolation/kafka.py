"""Kafka requests that are generated from the declarations, and answers in a form that can be compared."""

from __future__ import annotations

import re
from dataclasses import replace
from functools import cache
from uuid import UUID

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import APIS
from rivven.protocol.api import ApiKey as K
from rivven.protocol.codec import write_data
from rivven.protocol.entity_names import entities_of
from rivven.protocol.messages.consumer_records import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from rivven.protocol.schema import NO_NAME, NULL_UUID, PATTERN, REQUESTS, ByType, Struct
from tests.conformance.answers import error_codes
from tests.conformance.client import batch, read_all
from tests.features.tenants.isolation.aims import GROUPS, by_chance

OPERATORS_APIS = frozenset(map(K, (27, 34, 43, 45, 55, 57, 64)))
"""No tenant may use these. The list is kept apart from the broker's, so that a wrong reach shows."""

INTERNAL_TOPICS = ("__consumer_offsets", "__transaction_state", "__rivven_audit")
LONG_MS = 900_000
_RECORD_TIME_MS = 1 << 40

_NUMBERS = {
    "acks": -1,
    "committed_offset": 1,
    "count": 2,
    "iterations": 4096,
    "match_type": 2,
    "max_lifetime_ms": -1,
    "max_records": 1,
    "max_version_level": 25,
    "mechanism": 1,
    "num_partitions": 1,
    "operation": 3,
    "partition_max_bytes": 1 << 20,
    "pattern_type_filter": 1,
    "permission_type": 3,
    "rebalance_timeout_ms": LONG_MS,
    "renew_period_ms": -1,
    "replica_id": -1,
    "replicas": 1,
    "resource_type_filter": 1,
    "session_timeout_ms": LONG_MS,
    "timeout_ms": 30_000,
    "timestamp": -1,
    "transaction_timeout_ms": LONG_MS,
    "expiry_time_period_ms": 86_400_000,
}
_TEXTS = {
    "client_software_name": "wire",
    "client_software_version": "1",
    "entity_type": "user",
    "host": "*",
    "key": "producer_byte_rate",
    "mechanism": "SCRAM-SHA-256",
    "principal": "User:bob",
    "principal_type": "User",
    "process_id": "process",
    "protocol_name": "range",
    "protocol_type": "consumer",
    "subtopology_id": "0",
    "value": "900000",
}
_LEFT_EMPTY = {
    "acknowledgement_batches",
    "copartition_groups",
    "cursor",
    "deletions",
    "repartition_sink_topics",
    "repartition_source_topics",
    "replica_state",
    "source_topic_regex",
    "states_filter",
    "state_filters",
    "topic_configs",
    "types_filter",
    "user_endpoint",
    "client_tags",
    "task_offsets",
    "task_end_offsets",
    "configuration_keys",
}
_EMPTY_AT_A_JOIN = {"active_tasks", "standby_tasks", "warmup_tasks"}
_GROUP_OF_API = {
    "(ALTER|DELETE)_SHARE": "-drained",
    "SHARE": "-share",
    "STREAMS": "-streams",
    "CONSUMER": "-consumer",
    "TXN": "-pending",
    "JOIN|SYNC|LEAVE|HEARTBEAT|DESCRIBE_GROUPS": "-classic",
}


def reads(key):
    """Whether the API leaves the sender's things as they are."""
    return bool(re.search("DESCRIBE|LIST|^METADATA|^OFFSET_F|^FETCH|FIND|VERSIONS", key.name))


def refuses(answer):
    """Whether the answer says that the sender may not ask. ElectLeaders 0 has codes only for named topics."""
    codes = set(error_codes(answer)) - {0}
    return codes == {ErrorCode.CLUSTER_AUTHORIZATION_FAILED} or answer == m.ElectLeadersResponse()


def versions_and_aims(key, aims):
    """Every version with every aim. The newest version is also aimed at every type of group."""
    api = APIS[key]
    for aim in aims:
        for version in range(api.max, api.decodable_from - 1, -1):
            yield version, aim
        if "groupId" in entities_of(REQUESTS[key]) and not aim.null and key is not K.JOIN_GROUP:
            for group in GROUPS:
                if aim.name and group != _group_of(key) and "HEARTBEAT" not in key.name:
                    yield api.max, replace(aim, group=group)


def request_for(key, aim, version=None):
    message = REQUESTS[key]
    return _Builder(message, APIS[key].max if version is None else version, aim).struct(message)


@cache
def _group_of(key):
    return next((group for words, group in _GROUP_OF_API.items() if re.search(words, key.name)), "")


class _Builder:
    """Fills every field by its mark, or else by its name. Lists get one entry."""

    def __init__(self, message, version, aim):
        self.message, self.key, self.version, self.aim = message, message.__api_key__, version, aim

    def struct(self, kind):
        values = {}
        for field in kind.__fields__:
            if field.in_version(self.version) and (value := self.field(kind, field)) is not NotImplemented:
                values[field.name] = value
        return kind(**values)

    def field(self, holder, field):
        name, aim, listed = field.name, self.aim, field.kind == "array"
        if name in _EMPTY_AT_A_JOIN or (name, self.key) == ("topic_partitions", K.CONSUMER_GROUP_HEARTBEAT):
            return []
        if aim.null and field.nullable_in(self.version) and (listed or field.entity in (PATTERN, NO_NAME)):
            return None
        if (
            name in _LEFT_EMPTY
            or (name == "assignments" and self.key is not K.SYNC_GROUP)
            or (name == "forgotten_topics_data" and (aim.own or self.key is K.SHARE_FETCH))
            or (name == "producer_id_filters" and not aim.transactional)
        ):
            return None if field.nullable_in(self.version) else NotImplemented
        inner = getattr(self.message, field.element or "", None)
        what = field.element if listed else field.kind
        value = (
            self.struct(inner) if isinstance(inner, type) else getattr(self, what, self.number)(holder, field)
        )
        return [value] if listed and value is not NotImplemented else value

    def string(self, holder, field):
        name, aim = field.name, self.aim
        nullable = field.kind == "string" and field.nullable_in(self.version)
        if field.entity == "groupId" or self.key is K.FIND_COORDINATOR:
            return aim.name and aim.name + (_group_of(self.key) if aim.group is None else aim.group)
        if field.entity == "transactionalId":
            return None if nullable and not aim.transactional else aim.name
        if field.entity == "topicName":
            if self.key is K.DESCRIBE_QUORUM and aim.own:
                return "__cluster_metadata"
            if self.key is K.STREAMS_GROUP_HEARTBEAT and name == "name":
                return aim.name + "-changelog"
            return None if nullable and aim.by_id else aim.name
        if isinstance(field.entity, ByType):
            return {4: "1", 8: "1"}.get(aim.resource_type, aim.name)
        if field.entity == PATTERN:
            return ".*" if name.endswith(("regex", "pattern")) and aim.own else aim.name
        if name == "member_id":
            return self.member()
        if name == "name" and "Config" in holder.__name__:
            return "consumer.session.timeout.ms" if aim.resource_type == 32 else "retention.ms"
        if name == "name" and self.key is K.JOIN_GROUP:
            return "range"
        if name in ("name", "entity_name", "principal_name"):
            return aim.name
        return _TEXTS.get(name, None if nullable else NotImplemented)

    def member(self):
        group = _group_of(self.key) if self.aim.group is None else self.aim.group
        if group == "-classic":
            return self.aim.ids.member
        return "" if group in ("", "-pending") and "SHARE" not in self.key.name else "member"

    def uuid(self, _holder, field):
        either = self.key in (K.METADATA, K.DELETE_TOPICS)
        if field.name == "topic_id" and (self.aim.by_id or not either):
            return self.aim.ids.topic
        return UUID(int=7) if field.name == "client_instance_id" else NULL_UUID

    def blob(self, _holder, field):
        if field.name == "metadata":
            layout = ConsumerProtocolSubscription(topics=[self.aim.name])
        elif field.name == "assignment":
            assigned = ConsumerProtocolAssignment.TopicPartition(topic=self.aim.name, partitions=[0])
            layout = ConsumerProtocolAssignment(assigned_partitions=[assigned])
        else:
            return {"hmac": self.aim.ids.secret, "metrics": b""}.get(field.name, b"b" * 32)
        return bytes(2) + write_data(type(layout).__name__, 0, layout)

    def records(self, _holder, _field):
        if not self.aim.transactional:
            return batch(b"value", timestamps=[_RECORD_TIME_MS])
        producer, epoch = self.aim.ids.producer
        who = {"producer_id": producer, "producer_epoch": epoch, "base_sequence": 0}
        return batch(b"value", timestamps=[_RECORD_TIME_MS], transactional=True, **who)

    def boolean(self, _holder, field):
        return True if field.name.startswith("include_") else NotImplemented

    def f64(self, _holder, _field):
        return 1e12

    def number(self, _holder, field):
        name, aim = field.name.removeprefix("v3_and_below_"), self.aim
        if name in ("producer_id", "producer_id_filters", "producer_epoch"):
            return aim.ids.producer[name == "producer_epoch"]
        if name in ("resource_type", "resource_types"):
            return 2 if self.key is K.CREATE_ACLS else aim.resource_type
        if name.startswith("generation_id") and self.member() == aim.ids.member:
            return aim.ids.generation
        if self.key is K.FETCH and not aim.own and name in ("session_id", "session_epoch"):
            # The next epoch would continue the neighbour's session, and the final one would close it.
            return aim.ids.fetch_session if name == "session_id" else -1 if aim.resource_type == 32 else 1
        if name == "replication_factor":
            return -1
        if name == "key_type":
            return int(aim.transactional)
        if name == "share_session_epoch":
            return 1 if self.key is K.SHARE_ACKNOWLEDGE else 0
        return _NUMBERS.get(name, 0 if field.kind == "array" else NotImplemented)


_CHANCE = re.compile(
    r".*time(stamp)?_ms|.*timestamp|cluster_id|port|usable_bytes|log_dir|token_id|hmac|subscription_id"
)
"""Fields that differ between any two brokers. An answer is still searched for the canary in them."""


def comparable(value, topic_ids, hide=True):
    """An answer as plain values. A topic id becomes its word in `topic_ids`. Lists lose their order."""
    if hide and isinstance(value, m.DescribeQuorumResponse):  # All realms share the metadata log.
        return value.error_code, [part.error_code for topic in value.topics for part in topic.partitions]
    if isinstance(value, Struct):
        return {
            field.name: _field(field.name, getattr(value, field.name), topic_ids, hide)
            for field in value.__fields__
        }
    if isinstance(value, list):
        return sorted((comparable(item, topic_ids, hide) for item in value), key=repr)
    if isinstance(value, UUID):
        return topic_ids.get(value, "some id" if value.int else None)
    if isinstance(value, str):
        return by_chance(value)
    return bytes(value) if isinstance(value, memoryview) else value


def _field(name, value, topic_ids, hide):
    if hide and _CHANCE.fullmatch(name):
        return None
    if name == "hmac":  # Random bytes can spell the root's prefix.
        return bytes(value).replace(b"@/", b"..")
    if hide and name in ("producer_id", "session_id"):  # Producer ids are counted for the whole cluster.
        return value > 0 if name == "session_id" else value >= 0
    if hide and name == "records":
        return _values(value)
    return comparable(value, topic_ids, hide)


def _values(records):
    return [(record.offset, record.value) for record in read_all(records)]
