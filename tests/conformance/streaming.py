"""A thread of a Kafka Streams application over the raw wire. Each step returns its error code."""

from rivven.protocol import messages as m
from tests.conformance.client import fresh
from tests.conformance.member import Member
from tests.conformance.transactional import settled, worst
from tests.shipped.waiting import until

Beat = m.StreamsGroupHeartbeatRequest
NO_TASKS = {"active_tasks": [], "standby_tasks": [], "warmup_tasks": []}


def internal(name, partitions=0, **configs):
    pairs = [Beat.KeyValue(key=key.replace("_", "."), value=value) for key, value in configs.items()]
    return Beat.TopicInfo(name=name, partitions=partitions, topic_configs=pairs)


def part(*sources, key="0", logs=(), reads=(), writes=(), **fields):
    return Beat.Subtopology(
        subtopology_id=key,
        source_topics=list(sources),
        state_changelog_topics=list(logs),
        repartition_source_topics=list(reads),
        repartition_sink_topics=list(writes),
        **fields,
    )


def joining(*parts, epoch=0):
    topology = Beat.Topology(epoch=epoch, subtopologies=list(parts))
    return {"topology": topology, "process_id": fresh("p"), "rebalance_timeout_ms": 600_000, **NO_TASKS}


def flat(entries):
    return sorted(f"{each.subtopology_id}_{index}" for each in entries for index in each.partitions)


class Thread(Member):
    def __init__(self, client, group, *parts, **fields):
        super().__init__(client, group)
        self.fields, self.told = joining(*parts) | fields, NO_TASKS

    @property
    def partitions(self):
        return flat(self.told["active_tasks"])

    @property
    def standbys(self):
        return flat(self.told["standby_tasks"])

    @property
    def statuses(self):
        return {each.status_code: each.status_detail for each in self.answer.status}

    def beat(self, **fields):
        who = {"group_id": self.group, "member_id": self.id, "member_epoch": self.epoch}
        self.answer = answer = settled(
            self.client, 0, Beat(**who | {"instance_id": self.fields.get("instance_id")} | fields)
        )
        if not answer.error_code:
            self.epoch = answer.member_epoch
        if answer.active_tasks is not None:
            self.told = {name: getattr(answer, name) for name in NO_TASKS}
        return worst(answer)

    def join(self, **fields):
        return self.beat(**{"member_epoch": 0} | self.fields | fields)

    def acknowledge(self, **fields):
        return self.beat(**self.told, **fields)

    def described(self):
        return settled(self.client, 0, m.StreamsGroupDescribeRequest(group_ids=[self.group])).groups[0]


def converge(*threads):
    until(
        lambda: (
            not any(each.acknowledge() for each in threads) and threads[0].described().group_state == "Stable"
        )
    )


def stateful(client, name, **fields):
    return Thread(client, name, part(name, logs=[internal(f"{name}-log")]), **fields)


def first_thread(client, **fields):
    """The only member of a group that is named like its topic, with both tasks."""
    name = client.create_topic(partitions=2)
    thread = stateful(client, name, **fields)
    assert thread.join() == 0
    thread.wait_for(2)
    return name, thread
