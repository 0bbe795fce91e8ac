"""Stock consumers over SASL_SSL. A live group changes to the new protocol and back while records arrive."""

import itertools
import shutil
import subprocess
import threading
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest
from confluent_kafka import Consumer

from rivven.protocol import messages as m
from rivven_client import TLS, sync
from tests.cli.typing_user import Cli
from tests.conformance.member import Member, described, listed
from tests.conformance.transactional import settled
from tests.interop.programs import CLIENTS
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def login(tmp_path_factory):
    settings = {"group.consumer.heartbeat.interval.ms": 200}
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as broker:
        yield broker.connection()


def migrate(wire, classic, new):
    """Members are context managers that take the name of the topic and group, and a list for their values."""
    name, numbers, read = wire.create_topic(partitions=6), itertools.count(), [[] for _ in range(4)]
    sent = set()

    def send():
        for partition in range(6):
            sent.add(number := next(numbers))
            wire.produced(name, b"%d" % number, partition=partition)

    def reaches(kind, *members):
        def stable():
            send()
            old = settled(wire, 5, m.DescribeGroupsRequest(groups=[name])).groups[0]
            size = len(old.members or described(wire, name).members)
            return size == len(members) and listed(wire, name) == (kind, "Stable")

        until(stable)
        since = len(sent)
        until(lambda: send() or all(max(read[member], default=0) >= since for member in members))
        until(lambda: set().union(*read) == sent)

    with ExitStack() as first, ExitStack() as modern, ExitStack() as last:
        first.enter_context(classic(name, read[0]))
        reaches("classic", 0)
        for member in (1, 2):
            modern.enter_context(new(name, read[member], by_pattern=member == 2))
        reaches("consumer", 0, 1, 2)
        first.close()
        reaches("consumer", 1, 2)
        last.enter_context(classic(name, read[3]))
        reaches("consumer", 1, 2, 3)
        modern.close()
        reaches("classic", 3)
    assert sorted(itertools.chain(*read)) == sorted(sent), "each record is read exactly once"


@contextmanager
def program(command, values, text=""):
    """A consumer that prints its values, and leaves the group on SIGTERM."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        process.stdin.write(text)
        process.stdin.close()
        lines = (int(line) for line in process.stdout if line.strip().isdigit())
        reader = threading.Thread(target=lambda: [values.append(value) for value in lines])
        reader.start()
        try:
            yield
        finally:
            process.terminate()
            reader.join(60)
            process.kill()


@pytest.mark.nightly_variants
@pytest.mark.parametrize("assignor", ["cooperative-sticky", "range"])
def test_librdkafka_group_migrates_to_the_new_protocol_and_back_while_consuming(login, wire, assignor):
    @contextmanager
    def member(name, values, by_pattern=False, **settings):
        consumer = Consumer(login.librdkafka(group_id=name, auto_offset_reset="earliest", **settings))
        consumer.subscribe([f"^{name}.*" if by_pattern else name])
        stop = threading.Event()

        def run():
            while not stop.is_set():
                if (message := consumer.poll(0.05)) is not None:
                    values.append(int(message.value()))
            consumer.close()

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    classic = partial(member, partition_assignment_strategy=assignor, heartbeat_interval_ms=200)
    migrate(wire, classic, partial(member, group_protocol="consumer"))


@pytest.mark.nightly
@pytest.mark.parametrize("assignor", ["RangeAssignor", "CooperativeStickyAssignor"])
def test_java_group_migrates_to_the_new_protocol_and_back_while_consuming(
    login, wire, java, tmp_path, assignor
):
    properties = str(login.java_file(tmp_path / "client.properties"))

    def member(name, values, by_pattern=False, assignor=""):
        return program(
            [*java.line_consumer(), properties, name, "pattern" if by_pattern else assignor], values
        )

    migrate(wire, partial(member, assignor=assignor), member)


@pytest.mark.nightly
def test_franz_go_group_migrates_to_the_new_protocol_and_back_while_consuming(login, wire, tmp_path):
    if shutil.which("go") is None:
        pytest.skip("go is not installed")
    subprocess.run(["go", "build", "-o", tmp_path / "consumer", "./consumer"], cwd=CLIENTS / "go", check=True)
    command = [tmp_path / "consumer", login.bootstrap, login.ca, login.account.user]

    def member(name, values, by_pattern=False, mode="consumer"):
        return program([*command, name, "pattern" if by_pattern else mode], values, login.account.password)

    migrate(wire, partial(member, mode="classic"), member)


def test_sdk_and_cli_manage_a_group_that_uses_the_new_consumer_protocol(login, wire, tmp_path):
    name, cli = wire.create_topic(), Cli(login.librdkafka_file(tmp_path / "client.properties"), tmp_path)
    wire.produced(name, b"1", b"2", b"3")
    who = {
        "servers": login.bootstrap,
        "tls": TLS(ca=login.ca),
        "auth": (login.account.user, login.account.password),
    }
    with sync.Consumer(name, group=name, settings={"group.protocol": "consumer"}, **who) as consumer:
        assert next(consumer).value == b"1"
        consumer.commit()
        info = cli.json("group", "describe", name)
        assert (info["state"], info["assignor"], len(info["members"])) == ("stable", "uniform", 1)
    member = Member(wire, name, name)
    assert member.join() == (other := Member(wire, name, name)).join() == 0
    row = {"name": name, "group": name, "state": "reconciling", "kind": "consumer"}
    assert row in cli.json("group", "list")
    with sync.Admin(**who) as admin:
        info = admin.group(name)
    assert (info.state, info.offsets[0].lag, info.members[0].partitions) == ("reconciling", 2, ((name, 0),))
    assert member.beat(member_epoch=-1) == other.beat(member_epoch=-1) == 0
    assert cli.json("group", "reset-offsets", name, "--to-latest", "--yes")[0]["to"] == 3
    cli.ok("group", "delete", name, "--yes")
    cli.refused(13, "group", "describe", name)
