"""Kafka Streams and Quix Streams count words, and restore their state from the broker."""

from __future__ import annotations

import json
import re
import shutil
from collections import Counter

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec

from tests.conformance.client import Client
from tests.conformance.sharing import configure
from tests.ecosystem.installing import java_command, python_with
from tests.ecosystem.pipelines import quix_exactly_once
from tests.ecosystem.three_nodes import also_in_a_namespace

pytestmark = pytest.mark.nightly


class Words:
    """Feeds sentences, and knows every count that must come of them."""

    def __init__(self, topics):
        self._topics = topics
        self._fed = Counter()
        topics.create_topic("sentences", 2)
        topics.create_topic("counts", 2)

    def feed(self):
        sentences = [f"the w{n % 7} and w{n % 3}" for n in range(25)]
        # A word of its own shows whether the end has arrived, or only something twice.
        sentences.append(f"end{self._fed.total()}")
        for partition in (0, 1):
            self._topics.write("sentences", sentences, partition=partition)
            self._fed.update(" ".join(sentences).split())

    def expected(self):
        return {word: list(range(1, total + 1)) for word, total in self._fed.items()}

    def counted(self):
        steps = {}
        for message in self._topics.messages("counts"):
            steps.setdefault(message.key().decode(), []).append(int(message.value()))
        return steps

    def arrived(self):
        return len(self._topics.messages("counts")) >= self._fed.total()


def count_across_a_loss_of_state(manual, command):
    words = Words(manual.topics)
    words.feed()
    application = manual.start("application", command)
    application.until(words.arrived)

    application.stop()
    shutil.rmtree(manual.directory / "state")
    manual.broker.restart()
    words.feed()
    application.start()
    application.until(words.arrived)

    assert words.counted() == words.expected()
    return application


def is_purged(manual):
    """Whether Kafka Streams has deleted records of its repartition topic."""
    partition = TopicPartition("wordcount-words-repartition", 0)
    [answer] = manual.topics.admin.list_offsets({partition: OffsetSpec.earliest()}).values()
    return answer.result().offset > 0


def test_kafka_streams_restores_its_counts(manual):
    manual.follow("wordcount", "Kafka Streams")
    command = java_command("streams", "WordCount", "streams.properties")
    application = count_across_a_loss_of_state(manual, command)
    application.until(lambda: is_purged(manual))
    assert not manual.unused_rights()


@also_in_a_namespace
def test_kafka_streams_counts_exactly_once_although_it_is_killed(manual):
    manual.follow("wordcount", "Kafka Streams", "Exactly once in Streams")
    words = Words(manual.topics)
    words.feed()
    application = manual.start("application", java_command("streams", "WordCount", "streams.properties"))
    application.until(words.arrived)

    for keeps_state in (True, False):
        manual.crash_in_a_transaction(application, "counts", words.feed)
        if not keeps_state:  # It gets a new transactional id, so the old transaction has to time out.
            shutil.rmtree(manual.directory / "state")
        words.feed()
        application.start()
        application.until(words.arrived)

    application.until(lambda: is_purged(manual))
    application.stop()
    assert words.counted() == words.expected()
    assert not manual.unused_rights()


def test_kafka_streams_standby_task_takes_over_when_the_active_instance_stops(manual, java):
    manual.follow("wordcount", "Kafka Streams", "Exactly once in Streams", "Tasks that the broker assigns")
    words, login = Words(manual.topics), manual.broker.connection()
    with Client(login) as client:
        assert configure(client, "wordcount", "streams", num_standby_replicas=1) == 0

    def start(name):
        own = f"group.instance.id={name}\nstate.dir={manual.directory / name}\napplication.server={name}:1\n"
        (manual.directory / f"{name}.properties").write_text(
            (manual.directory / "streams.properties").read_text() + own
        )
        return manual.start(name, java_command("streams", "WordCount", f"{name}.properties"))

    def tasks(role):
        admin = "--admin-url", manual.broker.admin_url()
        group = json.loads(manual.rivven(*admin, "group", "describe", "wordcount", "--streams", "-o", "json"))
        return [len(member[role]) for member in group["members"]]

    def tool(arguments):
        file = login.java_file(manual.directory / "command.properties")
        where = "--bootstrap-server", login.bootstrap, "--command-config", str(file)
        done = java.tool("org.apache.kafka.tools.streams.StreamsGroupCommand", *where, *arguments.split())
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    words.feed()
    first = start("first")
    first.until(words.arrived)
    second = start("second")
    second.until(lambda: words.feed() or (tasks("active"), tasks("standby")) == ([2, 2], [1, 1]))
    assert re.search("wordcount +Stable", tool("--list --state"))
    assert re.search("ACTIVE: .*STANDBY: 1:", tool("--describe --members --group wordcount"))
    admin = manual.start("admin", java_command("streams", "DescribeGroup", "login.properties", "wordcount"))
    assert admin.process.wait() == 0 and re.search("host=second.*sticky", admin.log.read_text()), admin.tail()

    manual.crash_in_a_transaction(first, "counts", words.feed)
    words.feed()
    second.until(lambda: words.arrived() and tasks("active") == [4])
    second.stop()
    assert words.counted() == words.expected()
    assert re.search("sentences +1 +0", tool("--describe --offsets --group wordcount"))


def test_quix_streams_restores_its_counts(manual):
    manual.follow("quix", "Quix Streams")
    count_across_a_loss_of_state(manual, [python_with("quix"), "wordcount.py"])
    assert not manual.unused_rights()


def test_quix_streams_counts_exactly_once_although_it_is_killed(manual):
    manual.follow("quix", "Quix Streams", "Exactly once in Quix")
    words = Words(manual.topics)
    words.feed()
    application = manual.start("application", quix_exactly_once(manual))
    application.until(words.arrived)

    manual.crash_in_a_transaction(application, "counts", words.feed)
    words.feed()
    application.start()
    application.until(words.arrived)

    application.stop()
    assert words.counted() == words.expected()
    assert not manual.unused_rights()
