"""Follows the guides to other tools in a test's directory, and runs the tools that it sets up.

Only addresses, directories and passwords are replaced. All other settings and rights are those of the page.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import time
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaError,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from tests.dev.runbook import blocks
from tests.ecosystem.three_nodes import NamespaceOnThreeNodes
from tests.interop.reference import TO_THE_END, Reference
from tests.shipped import trail
from tests.shipped.command import RIVVEN, execute

GUIDES = Path(__file__).parents[2] / "docs/use"
PAGES = [GUIDES / f"{name}.md" for name in ("ecosystem", "kafka-connect", "python-frameworks")]
WAIT_SECONDS_MAX = 300
AUDITED_AS = {"list": "describe", "describe": "describe-configs"}
"""Most rights include that to see a name, so a grant of `describe` counts as used only for settings."""


def rights(heading):
    """(resource, action) of the rows in the table of rights that link to this section."""
    table = (GUIDES.parent / "reference/tool-rights.md").read_text()
    rows = re.findall(rf"#{heading.lower().replace(' ', '-')}\) \| (.+) \|$", table, re.MULTILINE)
    granted = (re.fullmatch(r"`(\S+)` (.+)", part).groups() for row in rows for part in row.split("; "))
    return [(resource, action) for resource, actions in granted for action in actions.split(", ")]


class Topics(Reference):
    """The administrator, who feeds the tools and looks at what they wrote."""

    def __init__(self, connection):
        self.connection = connection
        # When librdkafka 2.16 bootstraps again after a restart, it may keep a closed handle as a group's
        # coordinator. Requests about that group are then never sent.
        self.admin = AdminClient(connection.librdkafka(metadata_recovery_strategy="none"))

    def create_topic(self, name, partitions=1, config=None):
        """It gets the broker's number of replicas."""
        self._wait(self.admin.create_topics([NewTopic(name, partitions, config=dict(config or {}))]))
        return name

    def write(self, topic, values, **fields):
        errors = []
        producer = Producer(self.connection.librdkafka(enable_idempotence=True))
        for value in values:
            producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error), **fields)
        assert producer.flush(WAIT_SECONDS_MAX) == 0 and not any(errors), errors

    def messages(self, topic):
        """What a consumer can read now. That is nothing if the topic does not exist yet."""
        described = self.admin.list_topics(timeout=WAIT_SECONDS_MAX).topics.get(topic)
        unread = set(described.partitions) if described else set()
        settings = self.connection.librdkafka(group_id="test", enable_auto_commit=False)
        found = []
        with Consumer(settings | TO_THE_END | {"isolation.level": "read_committed"}) as consumer:
            consumer.assign([TopicPartition(topic, partition, 0) for partition in unread])
            while unread:
                message = consumer.poll(WAIT_SECONDS_MAX)
                if message.error():
                    assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                    unread.discard(message.partition())
                else:
                    found.append(message)
        return found

    def values(self, topic):
        return [message.value().decode() for message in self.messages(topic)]

    def has_open_transaction(self, topic):
        partitions = self.admin.list_topics(timeout=WAIT_SECONDS_MAX).topics[topic].partitions
        asked = {TopicPartition(topic, partition): OffsetSpec.latest() for partition in partitions}
        written, stable = (
            sum(end.result().offset for end in self.admin.list_offsets(asked, isolation_level=level).values())
            for level in (IsolationLevel.READ_UNCOMMITTED, IsolationLevel.READ_COMMITTED)
        )
        return stable < written

    def committed(self, group):
        """The sum of a group's offsets."""
        asked = self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])
        return sum(partition.offset for partition in asked[group].result().topic_partitions)


class Tool:
    """A process that a test may end and start again. Its output goes to `log`."""

    def __init__(self, command, log, **options):
        self.log = log
        self._command = command
        self._options = options
        self.start()

    def start(self):
        with self.log.open("ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.process = subprocess.Popen(self._command, start_new_session=True, **streams, **self._options)

    def stop(self):
        self.process.terminate()
        self.process.wait(WAIT_SECONDS_MAX)

    def kill(self):
        if self.process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def until(self, condition):
        """Wait for a true result, and fail early if the tool ends."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while not (result := condition()):
            assert self.process.poll() is None and time.monotonic() < deadline, self.tail()
            time.sleep(0.5)
        return result

    def tail(self):
        return f"{self.log}: {self.log.read_text(errors='replace')[-4000:]}"


class Manual:
    def __init__(self, broker, directory):
        self.broker = broker
        self.directory = directory
        self.topics = Topics(broker.connection())
        self.tools = []
        self.replaced = {
            "broker.example.com:9092": broker.connection().bootstrap,
            "https://broker.example.com:9094": broker.admin_url(),
            "/srv/kafka": str(directory),
        }
        self._admin = broker.connection().librdkafka_file(directory / "administrator.properties")
        self._granted = set()
        self._in_a_namespace = isinstance(broker, NamespaceOnThreeNodes)
        shutil.copy(broker.pki.ca, directory / "ca.crt")

    def follow(self, user, *headings):
        """Set the tool up, and grant it the rights that the table has for these sections."""
        self.set_up(user, *headings)
        for heading in headings:
            for resource, action in rights(heading):
                self.grant(resource, action)

    def grant(self, resource, action):
        whom = f"user:{self._user}"
        self.rivven(
            "acl", "create", "--allow", "--principal", whom, "--resource", resource, "--action", action
        )
        self._granted.add((resource, AUDITED_AS.get(action, action)))

    def set_up(self, user, *headings):
        """Create the tool's user. Then run the commands of these sections, and write the files they name."""
        created = self.rivven("user", "create", user, "--generate", "-o", "json")
        self._user, login = user, f"{user}@{self.broker.realm}" if self._in_a_namespace else user
        self.replaced |= {"USER": login, "PASSWORD": json.loads(created)["password"]}
        for heading in ("Authentication", *headings):
            for language, text in self._blocks(heading):
                if language == "sh":
                    for line in text.splitlines():
                        subprocess.run(["sh", "-ec", line], cwd=self.directory, check=True)
                elif named := re.match(r"(?:#|<!--) (?:add to )?(\S+)(?: -->)?\n", text):
                    with (self.directory / named[1]).open("a") as file:
                        file.write(text)

    def blocks(self, heading, language):
        return [text for kind, text in self._blocks(heading) if kind == language]

    def rivven(self, *arguments):
        done = execute([RIVVEN, "--command-config", self._admin, *arguments])
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start(self, name, command, **options):
        self.tools.append(Tool(command, self.directory / f"{name}.log", **{"cwd": self.directory} | options))
        return self.tools[-1]

    def crash_in_a_transaction(self, tool, topic, feed):
        """Kill the tool while it has uncommitted records in the topic. Then kill and restart the broker.
        In a cluster, the topic's leader is killed and stays away."""

        def caught():
            tool.process.send_signal(signal.SIGSTOP)
            if self.topics.has_open_transaction(topic):
                return True
            tool.process.send_signal(signal.SIGCONT)
            feed()
            return False

        tool.until(caught)
        tool.kill()
        if self._in_a_namespace:
            self.broker.kill_the_leader(topic)
        else:
            self.broker.kill()
            self.broker.start()

    def end_tools(self):
        for tool in self.tools:
            tool.kill()

    def unused_rights(self):
        """What the page granted although, by the audit trail, the tool never used it. Ends the test."""
        self.end_tools()
        nodes = list(self.broker.nodes.values()) if self._in_a_namespace else [self.broker]
        assert not any(node.stop() for node in nodes if node.running)
        used = {
            (event["resource"], event["action"])
            for node in nodes
            for event in trail.events(node)
            if event["principal"] == f"user:{self._user}" and event["result"] == "allowed"
        }
        return {
            (pattern, action)
            for pattern, action in self._granted
            if not any(fnmatchcase(resource, pattern) and done == action for resource, done in used)
        }

    def _blocks(self, heading):
        examples = re.compile("|".join(map(re.escape, self.replaced)))
        [page] = (page for page in PAGES if f"\n## {heading}\n" in page.read_text())
        for language, text in blocks(page, heading):
            yield language, examples.sub(lambda found: self.replaced[found[0]], text)
