"""A service: one group of one or two programs, which are ended and replaced while records keep coming.

The model is the manual's promise. Every record below the group's committed offset has been processed, and in
the end every record has. With transactions, each has exactly one committed copy.

A record's value names its partition and offset. A seed fixes the steps and shapes, but not the timing.
"""

import json
import signal
import time
from collections import Counter
from contextlib import suppress
from random import Random

import confluent_kafka
from confluent_kafka import KafkaException, TopicPartition

from tests.generated.driver import Scenario, step
from tests.generated.endings import program
from tests.generated.endings.processes import SESSION_MS, Member
from tests.shipped.waiting import until

FEED_EVERY_S = 0.15
PARTITIONS = 4
QUIET = 3
"""This partition gets records only while no program runs."""

_CLASSIC = {"heartbeat.interval.ms": 100, "session.timeout.ms": SESSION_MS}
PROTOCOLS = [
    _CLASSIC,
    _CLASSIC | {"partition.assignment.strategy": "cooperative-sticky"},
    {"group.protocol": "consumer"},
]
QUICK = {"fetch.wait.max.ms": 50, "reconnect.backoff.max.ms": 300, "retry.backoff.max.ms": 200}


class RecordsSkipped(AssertionError):
    pass


class Service(Scenario):
    """Programs on the SDK that process each record at least once."""

    start = "earliest"
    sink = None
    burst = 40
    takes_plans = True
    always = ("rebalance", "certificate_change")
    """These rare steps end a history that has not had them."""

    def __init__(self, site, directory, seed):
        super().__init__()
        self.site, self.directory = site, directory
        # The driver's seed is shared by all kinds of service, which should not all get the same shapes.
        self.shapes = Random(f"{type(self).__name__} {seed}")
        self.exits = Random(f"exits of {type(self).__name__} {seed}")
        self.settings = QUICK | self.shapes.choice(PROTOCOLS)
        self.source = self.group = site.cluster.create_topic(PARTITIONS)
        self.login = site.cluster.connection().librdkafka(reconnect_backoff_max_ms=300)
        self.feeder = confluent_kafka.Producer(self.login | {"enable.idempotence": True})
        self.observer = confluent_kafka.Consumer(
            self.login | {"group.id": self.group, "isolation.level": "read_uncommitted"}
        )
        self.firsts, self.ends = [0] * PARTITIONS, [0] * PARTITIONS
        self.running, self.members = {}, []
        self.fed_at = 0.0

    def begin(self):
        self.note(f"settings: {self.settings}")
        self.launch(0)

    def close(self):
        for member in self.members:
            member.discard()
        self.observer.close()
        self.feeder = None

    # -- programs --------------------------------------------------------------------------------------------

    def shape(self):
        choose = self.shapes.choice
        closing = choose(["with", "finally", "except, finally"] * 4 + ["never"])
        shape = {
            "blocking": choose([True, False]),
            "batch": choose([0, 7, 500]),
            "closing": closing,
            "goes_on": closing in ("with", "finally") and choose([True, False]),
            "on_sigterm": choose(["exit", "flag", "close"]),
        }
        shape["patience_s"] = choose([None, 0.01])
        shape["gives_up"] = not shape["goes_on"] and self.exits.choice([None, "break", "return"])
        shape["options"] = {"commit_every_s": choose([0.05, 5])}
        return shape

    def arguments(self, slot):
        shape, connection = self.shape(), self.site.connection()
        self.note(f"program {slot} starts as run {len(self.members)}: {shape}")
        shape["options"] |= {"group": self.group, "start": self.start, "settings": self.settings}
        shape |= {
            "name": f"{self.group}-{slot}",
            "source": self.source,
            "sink": self.sink,
            "servers": connection.bootstrap,
            "auth": [connection.account.user, connection.account.password],
            "tls": [connection.ca, connection.client.certificate, connection.client.key],
        }
        return [program.__file__, json.dumps(shape, default=str)]

    def spawn(self, slot, arguments):
        self.running[slot] = Member(arguments, self.directory / f"run-{len(self.members)}")
        self.members.append(self.running[slot])

    def launch(self, slot):
        if not self.running:
            self.feed([QUIET])
        self.spawn(slot, self.arguments(slot))
        self.wait(lambda: self.running[slot].lines())

    def retire(self, slot):
        """Waits for the end of a program that has been given a reason to end."""
        self.wait(self.running.pop(slot).ended)
        self.check()

    def feed(self, partitions=range(QUIET)):
        self.feeder.poll(0)
        for partition in partitions:
            for _ in range(self.burst):
                self.feeder.produce(self.source, f"{partition}@{self.ends[partition]}", partition=partition)
                self.ends[partition] += 1

    def wait(self, condition):
        """Meanwhile records come, and a program that has failed starts again, as under a supervisor."""

        def met():
            if condition():
                return True
            for slot, member in self.running.items():
                if member.ended():
                    self.note(f"program {slot} starts again as run {len(self.members)}")
                    self.spawn(slot, member.arguments)
            if time.monotonic() - self.fed_at > FEED_EVERY_S:
                self.fed_at = time.monotonic()
                self.feed()
            return False

        until(met, 60, lambda: "".join(member.report() for member in self.members[-3:]))

    # -- steps -----------------------------------------------------------------------------------------------

    def stop(self, slot, names=("SIGINT", "SIGTERM")):
        name, delay_s = self.pick(names), 10 ** self.random.uniform(-3, -1)
        self.note(f"program {slot} gets {name}, {delay_s:.3f} s after new records")
        self.wait(lambda: self.running[slot].lines())
        self.feed()
        time.sleep(delay_s)
        self.running[slot].process.send_signal(signal.Signals[name])
        self.retire(slot)

    @step(4)
    def signal_from_outside(self):
        slot = self.pick(sorted(self.running))
        self.stop(slot, ["SIGINT", "SIGTERM"] * 4 + ["SIGKILL"])
        self.launch(slot)

    @step(5)
    def signal_inside_the_sdk(self):
        self.require(self.takes_plans)
        slot, name = self.pick(sorted(self.running)), self.pick(["SIGINT", "SIGTERM"])
        calls = round(10 ** self.random.uniform(0, 3.3))
        self.note(f"program {slot} gets {name} after {calls} calls in the SDK")
        self.running[slot].plan(name, calls)
        self.retire(slot)
        self.launch(slot)

    @step(6)
    def exception(self):
        self.require(self.takes_plans)
        slot, fault = self.pick(sorted(self.running)), self.pick(["body", "body", "format", "bad value"])
        records = self.random.randint(1, 2 * self.burst)
        self.note(f"program {slot} fails in {records} records: {fault}")
        member = self.running[slot]
        before = member.strikes()
        member.plan(fault, records)
        if json.loads(member.arguments[-1])["goes_on"]:
            self.wait(lambda: member.ended() or member.strikes() > before)
            self.wait_for_progress()
        else:
            self.retire(slot)
            self.launch(slot)

    @step(3)
    def rebalance(self):
        if self.takes_plans and self.chance(0.5):
            self.note("a callback of program 0 will fail")
            self.running[0].plan("callback", self.pick([1, 2]))
        if 1 in self.running:
            self.stop(1)
        else:
            self.launch(1)

    @step(2)
    def certificate_change(self):
        """Clients look at their files once a second, so the next step may come during the reload."""
        self.site.renew_certificate()
        then = time.monotonic() + self.random.uniform(0.5, 2)
        self.wait(lambda: time.monotonic() > then)

    @step(0.5)
    def rolling_restart(self):
        cluster = self.site.cluster
        for node in cluster.nodes.values():
            self.feed()
            node.restart()
            cluster.wait_whole()
        self.wait_for_progress()

    def wait_for_progress(self):
        for slot, member in list(self.running.items()):
            before = member.lines()
            self.wait(lambda slot=slot, before=before: self.running[slot].lines() not in (before, []))

    # -- the model -------------------------------------------------------------------------------------------

    def processed(self):
        return {line for member in self.members for line in member.lines()}

    def committed(self):
        def fetched():
            with suppress(KafkaException):
                places = [TopicPartition(self.source, index) for index in range(PARTITIONS)]
                return [place.offset for place in self.observer.committed(places, 10)]

        return until(fetched)

    def missing_below(self, ends):
        owed = (f"{index}@{at}" for index, end in enumerate(ends) for at in range(self.firsts[index], end))
        processed = self.processed()
        return [value for value in owed if value not in processed]

    def require_processed(self, ends):
        if skipped := self.missing_below(ends):
            raise RecordsSkipped(f"{len(skipped)} records were skipped, from {skipped[0]} to {skipped[-1]}")

    def check(self):
        self.require_processed(self.committed())

    def finish(self):
        """A partition is read in order, so once a new record is processed, no earlier one will come."""
        for name in self.always:
            if not any(line.endswith(name) for line in self.history):
                self.note(name)
                getattr(self, name)()
        ends = list(self.ends)

        def passed():
            self.feed([QUIET])
            places = (value.split("@") for value in self.processed() - {program.STRUCK})
            return len({index for index, at in places if int(at) >= ends[int(index)]}) == PARTITIONS

        self.burst = 1
        self.wait(passed)
        self.require_processed(ends)


class ServiceFromLatest(Service):
    """The group owes every record that is written after its first program has begun to process."""

    start = "latest"
    always = ()

    def begin(self):
        super().begin()
        assert self.feeder.flush(60) == 0
        self.firsts = list(self.ends)
        self.stop(0)
        self.launch(0)


class CommandService(Service):
    """`rivven consume --group`, for which a record is processed once it is in the output file."""

    takes_plans = False
    always = ("rebalance",)

    def arguments(self, slot):
        self.note(f"command {slot} starts as run {len(self.members)}")
        path = self.site.connection().librdkafka_file(self.directory / f"{len(self.members)}.properties")
        with path.open("a") as file:
            file.writelines(f"{name}={value}\n" for name, value in self.settings.items())
        options = ["--group", self.group, "--from-beginning", "--command-config", path]
        return ["-m", "rivven", "consume", self.source, *options]


class TransactionalService(Service):
    """Programs that copy each record to another topic, exactly once."""

    burst = 2
    always = (*Service.always, "rolling_restart")

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.sink = self.site.cluster.create_topic()
        self.copies = Counter()
        self.reader = confluent_kafka.Consumer(
            self.login | QUICK | {"group.id": self.sink, "enable.auto.commit": False}
        )
        self.reader.assign([TopicPartition(self.sink, 0, 0)])

    def close(self):
        super().close()
        self.reader.close()

    def shape(self):
        shape = super().shape()
        shape["options"] |= self.shapes.choice([{"commit": "manual"}, {}])
        return shape

    def feed(self, partitions=range(QUIET)):
        """Keeps the backlog short, because some programs take a transaction for each record."""
        seen = super().processed()
        for index in partitions:
            newest = range(self.ends[index] - 3 * self.burst, self.ends[index])
            if any(at < 0 or f"{index}@{at}" in seen for at in newest):
                super().feed([index])

    def retire(self, slot):
        super().retire(slot)
        # A transaction that was left open would hold up the other program until its time-out.
        fencing = {"transactional.id": f"{self.group}-{slot}"}
        confluent_kafka.Producer(self.login | fencing).init_transactions(60)

    def processed(self):
        while messages := self.reader.consume(10_000, 0):
            self.copies.update(message.value().decode() for message in messages if not message.error())
        twice = [value for value, count in self.copies.items() if count > 1]
        assert not twice, f"{len(twice)} records count twice, from {twice[0]}"
        return self.copies.keys()

    def check(self):
        """Copies become readable later than their offsets, so they are compared with each other."""
        ends = [0] * PARTITIONS
        for value in self.processed():
            index, at = map(int, value.split("@"))
            ends[index] = max(ends[index], at)
        self.require_processed(ends)
