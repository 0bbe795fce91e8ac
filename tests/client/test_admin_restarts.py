"""A long-lived `Admin` and `rivven top`, while brokers restart and coordinators move."""

import signal
import sys
import weakref
from datetime import timedelta

import pytest

from rivven_client import TLS, ClientFailed
from rivven_client.connection import request_deadline
from rivven_client.sync import Admin, Cache
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.command import RIVVEN, execute, is_stopped, spawn
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

SETTINGS = {"offsets.topic.num.partitions": 1}


def login(broker):
    own = broker.connection()
    auth = own.account.user, own.account.password
    return {"servers": own.bootstrap, "auth": auth, "tls": TLS(ca=own.ca), "timeout_s": 40}


@pytest.fixture(scope="module")
def restarting(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("restarts"), settings=SETTINGS) as broker:
        with Admin(**login(broker)) as admin:
            admin.create_topic("orders", partitions=1)
            admin.create_cache("prices", timedelta(hours=1), partitions=1)
            admin.reset_group("billing", "orders")
        yield broker


def test_first_calls_after_a_restart_succeed_and_top_goes_on(restarting, tmp_path):
    own, log, config = login(restarting), tmp_path / "top.log", tmp_path / "client.properties"
    restarting.connection().librdkafka_file(config)
    with (
        Admin(**own) as reader,
        Admin(**own) as writer,
        Cache("prices", admin_url=restarting.admin_url(), **own) as cache,
        log.open("w") as output,
    ):
        top = spawn([RIVVEN, "--command-config", config, "top", "--interval", "0.5", "-o", "json"], output)
        try:
            before = reader.group("billing")
            writer.reset_group("old", "orders")
            cache.put("tea", b"3")
            until(lambda: "billing" in log.read_text(), why=log.read_text)
            restarting.stop()
            until(lambda: "trying again" in log.read_text(), why=log.read_text)
            views = log.read_text().count("billing")
            restarting.start()
            assert reader.group("billing").offsets == before.offsets
            writer.create_topic("later")
            writer.delete_group("old")
            cache.put("tea", b"4")
            until(lambda: log.read_text().count("billing") > views, why=log.read_text)
        finally:
            top.kill()
            top.wait()


def test_client_with_an_unanswered_group_request_is_destroyed_although_failures_are_kept(restarting):
    with Admin(**login(restarting)) as admin:
        admin.group("billing")
        client = weakref.ref(admin.connection.admin())
        with pytest.raises(ClientFailed) as refused:
            admin.create_topic("orders")
        restarting.signal(signal.SIGSTOP)
        try:
            until(lambda: is_stopped(restarting.pid))
            with pytest.raises(ClientFailed) as unanswered, request_deadline(0.5):
                admin.group("billing")
        finally:
            restarting.signal(signal.SIGCONT)
        assert client() is None
        assert (refused.value.kind.name, unanswered.value.kind.name) == ("EXISTS", "TIMEOUT")
        assert admin.group("billing").offsets


@pytest.mark.cluster
@pytest.mark.nightly
@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_admin_follows_a_group_whose_coordinator_was_its_only_address(tmp_path, ending):
    with ShippedCluster(tmp_path, settings=SETTINGS) as cluster:
        with Admin(**login(cluster[1])) as admin:
            cluster.create_topic(name="orders")
            admin.reset_group("billing", "orders")
        cluster.wait_whole()
        coordinator = cluster[cluster.leader("__consumer_offsets")]
        with Admin(**login(coordinator)) as admin:
            before = admin.group("billing")
            getattr(coordinator, ending)()
            assert admin.group("billing").coordinator != before.coordinator
            admin.delete_group("billing")


FORKING = """
import ctypes, os, sys
from rivven_client import TEXT, TLS
from rivven_client.sync import Cache

servers, url, ca, *auth = sys.stdin.read().splitlines()
cache = Cache("prices", values=TEXT, servers=servers, admin_url=url, tls=TLS(ca=ca), auth=tuple(auth))
cache.get("before")

def use(key):
    for number in range(5):
        cache.put(key, f"{key}{number}")
        assert cache.get(key) == f"{key}{number}"

if child := ctypes.PyDLL(None).fork():
    use("parent")
    assert os.waitpid(child, 0)[1] == 0
    use("parent")
else:
    use("child")
    import gevent.monkey
    gevent.monkey.patch_all()
    gevent.joinall([gevent.spawn(use, key) for key in "abc"], raise_error=True)
"""


def test_used_cache_works_after_a_fork_without_hooks_and_a_late_patch_by_gevent(restarting):
    own = restarting.connection()
    lines = own.bootstrap, restarting.admin_url(), str(own.ca), own.account.user, own.account.password
    done = execute([sys.executable, "-W", "always", "-c", FORKING], input="\n".join(lines))
    assert done.returncode == 0, done.stderr
    assert "ResourceWarning" not in done.stderr
