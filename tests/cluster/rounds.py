"""Types a runbook twice on one cluster, restarts all nodes, and then checks from outside what must remain."""

from __future__ import annotations

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition

from tests.cluster.machines import section, until

ROUNDS = (1, 2)


class Rounds:
    """Iterate over it for the two rounds. Before each, every running node records an event of its own."""

    def __init__(self, site):
        self.site = site
        self.events = {}
        """The name of each user that was made, with the node whose trail has that event."""
        self.lost = set()
        """The nodes whose trail has gone with a disk."""

    def __iter__(self):
        for number in ROUNDS:
            for node in self.site.running():
                self.record_event(node)
            yield number
            self.site.write()
        self.restart_all()
        self.check_records()
        self.check_trails()

    def record_event(self, node):
        name = f"made-at-{node}-number-{len(self.events)}-{len(self.site.records)}"
        until(lambda: self.site.web(node).post("/v1/users", {"name": name}).status != 503)
        self.events[name] = node

    def lose(self, *nodes):
        self.site.lose(*nodes)
        self.forget(*nodes)

    def forget(self, *nodes):
        self.events = {name: node for name, node in self.events.items() if node not in nodes}
        self.lost.update(nodes)

    def restart_all(self):
        """The runbook restarts the nodes 1 to 3. Its lines for node 3 serve for a fourth, too."""
        [script] = section("Rolling restart")
        restart = "systemctl restart rivven    # on 3\nrivven cluster status --wait\n"
        assert restart in script
        others = [node for node in self.site.running() if node >= 3]
        self.site.types(script.replace(restart, "".join(restart.replace("3", str(node)) for node in others)))
        status = self.site.json("rivven cluster status --wait")
        assert status["healthy"], self.site.types("rivven cluster status")

    def check_records(self):
        self.site.write()
        assert sorted(read_with_librdkafka(self.site)) == sorted(self.site.records)

    def check_trails(self):
        """Each event is in a running node's trail or in a saved one, and a search names each lost trail."""
        remote = self.site.run("rivven audit search --remote --type user_change --limit 1000 -o json")
        assert remote.returncode == 0, remote.stderr
        found = remote.stdout
        self.site.types("rivven audit verify --remote")
        if (self.site.directory / "trails").exists():
            found += self.site.types("rivven audit search trails --type user_change --limit 1000 -o json")
            self.site.types("rivven audit verify trails")
        assert [name for name in self.events if name not in found] == []
        for node in self.lost:
            assert f"node {node} is missing" in remote.stderr


def read_with_librdkafka(site):
    consumer = Consumer(site.connection.librdkafka(group_id="checker", enable_partition_eof=True))
    values = []
    try:
        unread = set(until(lambda: consumer.list_topics("orders", timeout=30).topics["orders"].partitions))
        consumer.assign([TopicPartition("orders", number, OFFSET_BEGINNING) for number in unread])

        def read():
            for record in consumer.consume(500, 0.2):
                if record.error() is None:
                    values.append(record.value().decode())
                elif record.error().code() == KafkaError._PARTITION_EOF:
                    unread.discard(record.partition())
            return not unread

        until(read)
    finally:
        consumer.close()
    return values
