"""A member of the new group protocol over the raw wire. Each step returns its error code."""

from rivven.protocol import messages as m
from tests.conformance.client import fresh
from tests.conformance.transactional import settled, worst
from tests.shipped.waiting import until
from tests.simulation.groups.consumer_world import subscription

Beat = m.ConsumerGroupHeartbeatRequest


class Member:
    def __init__(self, client, group, *topics, **fields):
        self.client, self.group, self.id, self.epoch, self.assigned = client, group, fresh("m"), 0, {}
        self.fields = {"subscribed_topic_names": list(topics), "rebalance_timeout_ms": 600_000, **fields}

    @property
    def partitions(self):
        return sorted(index for indexes in self.assigned.values() for index in indexes)

    def beat(self, **fields):
        who = {"group_id": self.group, "member_id": self.id, "member_epoch": self.epoch}
        request = Beat(**who | {"instance_id": self.fields.get("instance_id")} | fields)
        self.answer = answer = settled(self.client, 1, request)
        if not answer.error_code:
            self.epoch = answer.member_epoch
        if answer.assignment:
            self.assigned = {topic.topic_id: topic.partitions for topic in answer.assignment.topic_partitions}
        return worst(answer)

    def join(self, **fields):
        return self.beat(**{"member_epoch": 0, "topic_partitions": []} | self.fields | fields)

    def acknowledge(self, **fields):
        owned = [
            Beat.TopicPartitions(topic_id=key, partitions=indexes) for key, indexes in self.assigned.items()
        ]
        return self.beat(topic_partitions=owned, **fields)

    def wait_for(self, count):
        """Send heartbeats that acknowledge nothing, until it is told to have so many partitions."""
        until(lambda: self.beat() == 0 and len(self.partitions) == count)

    def commit(self, topic_id, partition, epoch, version=10, name=""):
        kind = m.OffsetCommitRequest
        entry = kind.OffsetCommitRequestPartition(partition_index=partition, committed_offset=7)
        topic = kind.OffsetCommitRequestTopic(name=name, topic_id=topic_id, partitions=[entry])
        request = kind(
            group_id=self.group, member_id=self.id, generation_id_or_member_epoch=epoch, topics=[topic]
        )
        return worst(settled(self.client, version, request))

    def offsets(self, epoch, *topic_ids):
        kind = m.OffsetFetchRequest
        topics = [
            kind.OffsetFetchRequestTopics(topic_id=key, partition_indexes=[0]) for key in topic_ids
        ] or None
        group = kind.OffsetFetchRequestGroup(
            group_id=self.group, member_id=self.id, member_epoch=epoch, topics=topics
        )
        return settled(self.client, 10, kind(groups=[group])).groups[0]


def described(client, group):
    return settled(client, 1, m.ConsumerGroupDescribeRequest(group_ids=[group])).groups[0]


def listed(client, group, **filters):
    found = settled(client, 5, m.ListGroupsRequest(**filters)).groups
    return next(((each.group_type, each.group_state) for each in found if each.group_id == group), None)


def configure(client, group, **times):
    """`session_timeout=1` sets consumer.session.timeout.ms, and None deletes it."""
    kind = m.IncrementalAlterConfigsRequest
    configs = [
        kind.AlterableConfig(
            name=f"consumer.{name.replace('_', '.')}.ms",
            config_operation=int(value is None),
            value=str(value),
        )
        for name, value in times.items()
    ]
    resource = kind.AlterConfigsResource(resource_type=32, resource_name=group, configs=configs)
    return worst(settled(client, 1, kind(resources=[resource])))


def first_member(client, **fields):
    """The only member of a group that is named like its topic, with all four partitions."""
    name = client.create_topic(partitions=4)
    member = Member(client, name, name, **fields)
    assert member.join() == 0
    member.wait_for(4)
    return name, member


def classic_join(client, group, *topics, protocol_type="consumer"):
    protocol = m.JoinGroupRequest.JoinGroupRequestProtocol(name="range", metadata=subscription(topics))
    times = {"session_timeout_ms": 600_000, "rebalance_timeout_ms": 600_000}
    return settled(
        client,
        3,
        m.JoinGroupRequest(group_id=group, protocol_type=protocol_type, protocols=[protocol], **times),
    )
