"""What a worker says before its first job if its group is not the one of its queue."""

import socket

import pytest

from rivven_client import sync
from rivven_client.admin.security import Rule
from rivven_client.client_thread import in_thread
from rivven_client.jobs.queues import create_queue
from tests.conformance.client import fresh
from tests.shipped.broker import ShippedBroker
from tests.shipped.waiting import until
from tests.shipped.workers import both, scram_login_of, with_threads

pytestmark = [pytest.mark.slow, pytest.mark.timeout(200)]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    settings = {"offsets.topic.num.partitions": 1}
    with ShippedBroker(tmp_path_factory.mktemp("broker"), settings=settings).unharmed() as running:
        yield running


class Site:
    def __init__(self, broker, admin, caplog):
        self.login, self.admin, self.caplog = scram_login_of(broker), admin, caplog

    def queue(self, group=None):
        """A new queue with one job."""
        create_queue(self.admin.connection, name := fresh(), group=group, partitions=1)
        with sync.Producer(**self.login) as producer:
            producer.send(name, b"job")
        return name

    def user_of(self, group, *topics):
        """A login with only the rights that the guide gives a worker."""
        self.admin.put_user(*(auth := (fresh(), "Wonder-land 42!")))
        rights = [("group", group, "read"), ("group", group, "describe-configs")]
        for kind, name, operation in rights + [("topic", topic, "read") for topic in topics]:
            self.admin.add_rules(Rule(f"User:{auth[0]}", "*", kind, name, "literal", operation, "allow"))
        return {"auth": auth}

    def said(self, group, *topics, kind=with_threads, **options):
        """The warnings that a worker has logged when its first job starts."""
        seen = []
        self.caplog.clear()
        worker, run = kind(
            *topics, group=group, handler=lambda _: seen.append(self.caplog.text), **self.login | options
        )
        ended = in_thread(run)
        try:
            until(lambda: seen or ended.done())
        finally:
            worker.stop()
            ended.result(60)
        return seen[0]


@pytest.fixture
def site(broker, caplog):
    caplog.handler.addFilter(ours := lambda record: record.name == "rivven_client")
    with sync.Admin(**scram_login_of(broker), admin_url=broker.admin_url()) as admin:
        yield Site(broker, admin, caplog)
    caplog.handler.removeFilter(ours)


@pytest.fixture
def no_admin_api():
    """An address that refuses connections."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield {"admin_url": f"https://127.0.0.1:{unused.getsockname()[1]}"}


@both
def test_worker_with_a_second_queue_names_it_before_its_first_job(site, kind):
    mails, texts = site.queue(), site.queue()
    said = site.said(mails, mails, texts, kind=kind, **site.user_of(mails, mails, texts))
    assert f"group {mails} has never read {texts}, so" in said
    assert f"never read {mails}" not in said and "delays" not in said


def test_worker_with_a_mistyped_group_warns_of_history_and_delays(site, no_admin_api):
    mails = site.queue()
    for options in {}, no_admin_api:
        said = site.said(typo := fresh(), mails, **options)
        assert f"group {typo} has never read {mails}, so" in said and "ignores delays" in said


def test_worker_with_two_queues_says_that_it_cannot_tell_without_the_admin_api(site, no_admin_api):
    mails, texts = site.queue(), site.queue()
    assert f"cannot tell whether group {mails} has read {texts}" in site.said(
        mails, mails, texts, **no_admin_api
    )


def test_worker_of_its_own_queues_gives_no_warning(site, no_admin_api):
    mails = site.queue()
    assert site.said(mails, mails, **site.user_of(mails, mails)) == ""
    topics = site.queue(group := fresh()), site.queue(group)
    assert site.said(group, *topics, **site.user_of(group, *topics)) == ""
    texts = site.queue(group := fresh())
    assert site.said(group, texts, **no_admin_api) == ""
