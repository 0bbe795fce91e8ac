"""Runners, their children and the broker are killed or frozen, and a ledger shows each output once."""

import os
import random
import signal
from collections import Counter
from contextlib import ExitStack

import pytest
from confluent_kafka import Producer

from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.features.transforms.nodes import ThreeNodes
from tests.features.transforms.runners import CommittedReader, is_running, transform_runner
from tests.seeds import seeds
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of
from tests.shipped.waiting import until

SEEDS = seeds(1)
PARTITIONS, ROUND = 4, 2_000


class TransformLedger:
    def __init__(self, stack, directory, runners, servers=ShippedBroker):
        self.broker = stack.enter_context(servers(directory / "broker"))
        self.admin = stack.enter_context(admin_of(self.broker))
        for topic in ("in", "out", "dead"):
            self.admin.create_topic(topic, partitions=PARTITIONS)
        import_module(self.admin, guests.trap_on(b"bad"), "copy")
        self.admin.deploy_transform("copy", input="in", outputs=["out"], dead_letter="dead")
        self.runners = [
            stack.enter_context(transform_runner(self.broker, directory / f"runner-{number}"))
            for number in range(runners)
        ]
        connection = self.broker.connection()
        self.producer = Producer(connection.librdkafka(enable_idempotence=True, reconnect_backoff_max_ms=200))
        self.readers = [
            stack.enter_context(CommittedReader(connection, each, PARTITIONS)) for each in ("out", "dead")
        ]
        self.sent = []

    def send(self, count):
        for number in range(len(self.sent), len(self.sent) + count):
            self.sent.append(b"bad%d" % number if number % 500 == 499 else b"%d" % number)
            self.producer.produce("in", self.sent[-1], partition=number % PARTITIONS)
        assert self.producer.flush(120) == 0

    def reaches(self, count):
        def why():
            return "\n".join(runner.logged()[-3000:] for runner in self.runners)

        until(lambda: sum(len(set(reader.values())) for reader in self.readers) >= count, 150, why)

    def suffer(self, fault, chance):
        """The fault strikes while a round is being worked on."""
        self.send(ROUND)
        self.reaches(len(self.sent) - chance.randrange(ROUND // 2, ROUND))
        self.send(ROUND)
        runner = chance.choice(self.runners)
        if fault == "broker":
            self.broker.kill()
            self.broker.start()
        elif fault in ("runner", "stop"):
            runner.kill() if fault == "runner" else runner.stop()
            runner.start()
        else:
            [child] = runner.until(lambda: list(filter(is_running, runner.children("copy")[-1:])))
            os.kill(child, signal.SIGKILL if fault == "child" else signal.SIGSTOP)
            if fault == "freeze":  # The other runner takes over, and then the zombie wakes.
                self.reaches(len(self.sent))
                os.kill(child, signal.SIGCONT)

    def check(self):
        self.send(PARTITIONS)
        self.reaches(len(self.sent))
        [listed] = self.admin.transforms()
        assert listed["state"] != "stopped"
        assert [runner.stop() for runner in self.runners] == [0] * len(self.runners)
        good, bad = (reader.values() for reader in self.readers)
        assert Counter(good) == Counter(each for each in self.sent if not each.startswith(b"bad"))
        assert Counter(bad) == Counter(each for each in self.sent if each.startswith(b"bad"))


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_transform_output_is_exactly_once_after_process_kills(tmp_path):
    with ExitStack() as stack:
        ledger, chance = TransformLedger(stack, tmp_path, 1), random.Random(0)
        for fault in ("runner", "broker"):
            ledger.suffer(fault, chance)
        ledger.check()


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_transform_output_is_exactly_once_after_random_faults(tmp_path, seed):
    chance, faults = random.Random(seed), ["runner", "child", "broker", "freeze", "stop"]
    faults += chance.choices(faults, k=3)
    chance.shuffle(faults)
    with ExitStack() as stack:
        ledger = TransformLedger(stack, tmp_path, 2)
        for fault in faults:
            ledger.suffer(fault, chance)
        ledger.check()


@pytest.mark.nightly
@pytest.mark.cluster
@pytest.mark.timeout(900)
def test_transform_output_is_exactly_once_after_leaders_and_coordinators_are_killed(tmp_path):
    with ExitStack() as stack:
        ledger = TransformLedger(stack, tmp_path, 2, ThreeNodes)
        nodes = ledger.broker

        def goes_on():
            ledger.send(ROUND)
            ledger.reaches(len(ledger.sent))

        for victim in (
            lambda: nodes.group_coordinator("transform.copy"),
            lambda: nodes.transaction_coordinator(
                nodes.until(lambda: nodes.transactional_ids("transform."))[0]
            ),
            lambda: nodes.leader("out"),
        ):
            goes_on()
            node_id = victim()
            ledger.send(ROUND)
            nodes.lose(node_id, goes_on)
        ledger.check()
