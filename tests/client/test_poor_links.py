"""The SDK and the commands with dead addresses, wrong advertised ones, and slow or narrow links."""

from __future__ import annotations

import os
import time
import uuid
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from functools import partial
from itertools import islice

import pytest

from rivven_cli.exits import Exit
from rivven_client import TLS, ClientFailed, Unavailable, sync
from rivven_client.client_thread import in_thread
from rivven_client.connection import UNREACHABLE_AFTER_S, Connection
from rivven_client.consumer import record_reader as consuming
from rivven_client.consumer.record_reader import RecordReader, Start
from rivven_client.profile import Profile
from tests.cli.in_process import run_command
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import RIVVEN, execute
from tests.shipped.poor_link import PoorLink, Quality
from tests.shipped.ports import free_port
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

PARTITIONS = 12
RECORDS = 100 * PARTITIONS
NARROW = Quality(bytes_per_s=1_000_000)
"""The backlog of 12 MB takes 12 s, which is far longer than `SHORT_FETCH_TIMEOUT`."""
SHORT_FETCH_TIMEOUT = {"socket.timeout.ms": 3000}


class Site:
    """One broker with two listeners: one behind the link, and one that advertises a dead port."""

    def __init__(self, broker: ShippedBroker, link: PoorLink, dead: str) -> None:
        self.broker = broker
        self.link = link
        self.dead = dead
        self.misleading = broker.connection("sasl_plaintext")
        own = broker.connection()
        self.far = {
            "servers": link.address,
            "auth": (own.account.user, own.account.password),
            "tls": TLS(ca=own.ca),
        }

    def far_settings(self, **more: object) -> dict[str, str]:
        settings = self.broker.connection().librdkafka(bootstrap_servers=self.link.address, **more)
        del settings["socket.connection.setup.timeout.ms"], settings["log_level"]  # Users set neither.
        return {name: str(value) for name, value in settings.items()}

    def client_file(self, settings: dict[str, object]) -> list[str]:
        path = self.broker.directory / f"{uuid.uuid4()}.properties"
        path.touch(mode=0o600)
        path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        return ["--command-config", str(path)]


@pytest.fixture(scope="module")
def running_site(tmp_path_factory):
    dead = f"127.0.0.1:{free_port()}"
    with PoorLink() as link:
        advertised = {
            "sasl_ssl": {"advertised": link.address},
            "sasl_plaintext": {"advertised": dead},
        }
        listeners = [
            {"name": protocol, "protocol": protocol, "bind": "127.0.0.1:0", **more}
            for protocol, more in advertised.items()
        ]
        directory = tmp_path_factory.mktemp("links")
        with ShippedBroker(directory, protocols=tuple(advertised), extra={"listeners": listeners}) as broker:
            link.port = int(broker.connection().bootstrap.rpartition(":")[2])
            site = Site(broker, link, dead)
            with sync.Admin(**site.far) as admin:
                admin.create_topic("events", partitions=1)
                admin.create_topic("backlog", partitions=PARTITIONS)
            with sync.PipelinedClient(settings={"batch.size": 100_000}, **site.far) as producer:
                for number in range(RECORDS):
                    producer.submit("backlog", os.urandom(10_000), partition=number % PARTITIONS)
            yield site


@pytest.fixture
def site(running_site):
    yield running_site
    running_site.link.heal()


def test_waiting_reader_outlives_a_failed_connection_while_a_broker_answers(site):
    """As where `localhost` is also ::1: the first attempt fails, the next works, and no record comes."""
    with closing(Connection(Profile("far", site.far_settings()))) as connection:
        site.link.to_cut = 1
        with closing(connection.consumer({"group.id": "waiting"})) as consumer:
            consumer.subscribe(["events"])
            until(lambda: consumer.poll(0.1) or consumer.assignment())
            assert site.link.to_cut == 0
            end = time.monotonic() + UNREACHABLE_AFTER_S + 1
            while time.monotonic() < end:
                consumer.poll(0.1)
                connection.check()


@pytest.mark.nightly
def test_command_outlives_a_cut_handshake_that_is_followed_by_a_slow_one(site):
    site.link.to_cut = 1
    site.link.quality = Quality(delay_s=0.4)
    words = [*site.client_file(site.far_settings()), "--timeout", "60", "topic", "list"]
    assert "events" in run_command(words).out


@pytest.mark.nightly
def test_producer_delivers_at_a_round_trip_of_more_than_a_second(site):
    # The relay does not delay TCP's own handshake, so this stands for a round trip of 0.9 s.
    site.link.quality = Quality(delay_s=0.55)
    with sync.Producer(**site.far) as producer:
        assert producer.send("events", b"from afar").offset >= 0


@pytest.mark.nightly
def test_listener_that_never_answers_is_reported_as_unreachable(site):
    site.link.to_stall = 1000
    with sync.Producer(**site.far) as producer, pytest.raises(Unavailable, match="cannot connect"):
        producer.send("events", b"lost")
    with sync.Admin(**site.far) as admin, pytest.raises(Unavailable, match="cannot connect"):
        admin.topics()


@pytest.mark.nightly
def test_wrong_advertised_address_is_explained_by_commands(site):
    login = site.client_file(site.misleading.librdkafka())
    lines = [["produce", "events"], ["consume", "events"], ["consume", "events", "--group", "misled"]]
    with ThreadPoolExecutor(len(lines)) as threads:
        ended = list(
            threads.map(lambda line: execute([RIVVEN, *login, *line], input="x\n", timeout=90), lines)
        )
    for done in ended:
        assert done.returncode == Exit.UNREACHABLE, done.stderr
        assert f"answers, but the cluster advertises {site.dead}" in done.stderr
        assert "is the server running" not in done.stderr


@pytest.mark.nightly
def test_advertised_address_that_never_answers_is_explained_by_commands(site):
    site.link.to_stall = 1000
    settings = site.far_settings() | {"bootstrap.servers": site.broker.connection().bootstrap}
    login = [*site.client_file(settings), "--timeout", "8"]
    for line in (["produce", "events"], ["topic", "describe", "events"]):
        done = execute([RIVVEN, *login, *line], input="x\n")
        assert done.returncode in (Exit.UNREACHABLE, Exit.TIMEOUT), done.stderr
        assert f"the cluster advertises {site.link.address}" in done.stderr


@pytest.mark.nightly
def test_reader_waits_for_a_dead_broker_among_its_bootstrap_addresses_while_another_answers(site):
    servers = f"{site.link.address},{site.broker.connection().bootstrap}"
    profile = Profile("both", site.far_settings() | {"bootstrap.servers": servers})
    with closing(Connection(profile)) as connection:
        reader = RecordReader(connection, ["events"], start=Start("latest"))
        with closing(reader):
            reading = in_thread(partial(next, iter(reader)))
            with site.link.refusing():
                wait([reading], timeout=2 * UNREACHABLE_AFTER_S)
            with sync.Producer(**site.far) as producer:
                producer.send("events", b"afterwards")
            assert reading.result(60).value == b"afterwards"


def test_wrong_advertised_address_is_explained_by_the_sdk(site):
    settings = {name: value for name, value in site.misleading.librdkafka().items() if "sasl." in name}
    login = {"servers": site.misleading.bootstrap, "tls": False}
    login["settings"] = settings | {"security.protocol": "SASL_PLAINTEXT"}
    with sync.Producer(**login) as producer, pytest.raises(ClientFailed) as raised:
        producer.send("events", b"lost")
    assert f"the cluster advertises {site.dead}" in raised.value.reason
    assert raised.value.code == "ADVERTISED_UNREACHABLE"
    assert raised.value.facts == {"advertised": site.dead}


@pytest.mark.nightly
@pytest.mark.timeout(240)
def test_idle_producer_sends_a_request_before_a_firewall_would_forget_it(site):
    def requests() -> float:
        return site.broker.metric('rivven_request_seconds_count{api="METADATA"', required=False)

    with sync.Producer(**site.far) as producer:
        producer.send("events", b"the last for a while")
        time.sleep(15)  # The requests of the start are over by then.
        before = requests()
        until(lambda: requests() > before, 120)


def assert_whole_backlog(records) -> None:
    places = sorted((record.partition, record.offset) for record in records)
    assert places == [(part, offset) for part in range(PARTITIONS) for offset in range(RECORDS // PARTITIONS)]


@pytest.mark.timeout(90)
@pytest.mark.parametrize("group", [None, pytest.param("narrow-sdk", marks=pytest.mark.nightly)])
def test_consumer_gets_its_backlog_over_a_narrow_link(site, group, caplog):
    site.link.quality = NARROW
    with sync.Consumer("backlog", group=group, settings=SHORT_FETCH_TIMEOUT, **site.far) as consumer:
        assert_whole_backlog(islice(widening_after_warning(site, consumer, caplog), RECORDS))
    assert "goes on with smaller ones" in caplog.text


def widening_after_warning(site: Site, records, caplog):
    """Yields the records, and heals the link at the first after a warning, which keeps the test short."""
    for record in records:
        if "timed out" in caplog.text:
            site.link.heal()
        yield record


@pytest.mark.nightly
def test_consumer_keeps_the_users_fetch_size_and_names_the_setting(site, caplog):
    site.link.quality = NARROW
    settings = SHORT_FETCH_TIMEOUT | {"fetch.max.bytes": 50_000_000}
    with sync.Consumer("backlog", settings=settings, **site.far) as consumer, ThreadPoolExecutor(1) as thread:
        reading = thread.submit(list, islice(consumer, RECORDS))
        try:
            until(lambda: "lower fetch.max.bytes" in caplog.text)
        finally:
            site.link.heal()
        assert_whole_backlog(reading.result())
    assert "smaller ones" not in caplog.text


@pytest.mark.nightly
@pytest.mark.parametrize("group", [None, "narrow-command"])
def test_reader_of_the_commands_gets_its_backlog_over_a_narrow_link(site, group, monkeypatch):
    monkeypatch.setattr(consuming, "END_TIMEOUT_S", 6)
    site.link.quality = NARROW
    with closing(Connection(Profile("far", site.far_settings()), timeout_s=6)) as connection:
        reader = RecordReader(connection, ["backlog"], start=Start("earliest"), group=group, to_the_end=True)
        with closing(reader):
            assert_whole_backlog(reader)


@pytest.mark.nightly
def test_produce_that_times_out_on_a_narrow_link_says_that_records_may_be_stored(site):
    with sync.Admin(**site.far) as admin:
        admin.create_topic("narrow", partitions=1)
    site.link.quality = Quality(bytes_per_s=20_000)
    words = [*site.client_file(site.far_settings()), "--timeout", "8", "produce", "narrow"]
    done = execute([RIVVEN, *words], input=os.urandom(400_000).hex() + "\n", timeout=90)
    assert done.returncode == Exit.TIMEOUT, done.stderr
    assert "may be stored" in done.stderr
    assert "--timeout" in done.stderr
