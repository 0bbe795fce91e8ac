"""Quotas on the routes for records and for caches.

The rates are so low that one value is minutes of debt. So exactly one request may pass, however slowly a
test runs.
"""

import asyncio
import ssl
from datetime import timedelta
from functools import partial
from itertools import count
from random import Random

import httpx
import pytest

from rivven.api.produce import NOT_APPENDED
from tests.conformance.client import Client, batch, fresh
from tests.features.bridges.sites import Site
from tests.features.rest.reading import write
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.tenants import admin_of, api_of, make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

RATE = 100
VALUE = b"v" * 50_000
CONNECTIONS = 8

_agents = count()


def at_once(broker, account, method, path, times=CONNECTIONS, **request):
    """Sends a request on several connections at once, each with a User-Agent of its own."""

    async def send_all():
        trust = ssl.create_default_context(cafile=broker.pki.ca)
        login, headers = (account.user, account.password), request.pop("headers", {})
        options = {"auth": login, "verify": trust, "timeout": 60, "trust_env": False}
        async with httpx.AsyncClient(base_url=broker.admin_url(), **options) as client:
            await client.get("/v1/whoami")  # A first login takes long, and would spread the requests out.
            agents = [{"User-Agent": f"agent-{next(_agents)}"} for _ in range(times)]
            return await asyncio.gather(
                *(client.request(method, path, headers=headers | agent, **request) for agent in agents)
            )

    return asyncio.run(send_all())


def passed(answers, quota):
    """Returns how many requests were served. All others must have been refused for this quota."""
    refused = [each for each in answers if each.status_code >= 300]
    for each in refused:
        assert each.status_code == 429 and quota in each.text, each.text
        assert int(each.headers["Retry-After"]) >= 1
    return len(answers) - len(refused)


def limit(broker, entity, **values):
    api_of(broker).post("/v1/quotas", {"entity": entity, "values": values})


def stored_records(broker, topic, account=None):
    with Client(broker.connection(account=account)) as client:
        return client.fetch(topic, 0).high_watermark


def new_cache(broker, account=None):
    with admin_of(broker, account) as admin:
        admin.create_cache(name := fresh("c"), timedelta(hours=1), partitions=1)
    return name


@pytest.fixture(params=["records", "cache"])
def target(request, door):
    """A topic, the method and the path that write to it, and the path that reads it."""
    if request.param == "records":
        topic = door.topic()
        path = f"/rest/topics/{topic}/records"
        return topic, "POST", path, f"{path}?from=earliest"
    name = new_cache(door.broker)
    return f"cache.{name}", "PUT", f"/v1/caches/{name}/key", f"/v1/caches/{name}/key"


def test_eight_connections_get_one_value_past_a_users_byte_rates(door, target):
    broker, (topic, method, writing, reading) = door.broker, target
    user = door.user((f"topic:{topic}", "produce"), (f"topic:{topic}", "consume"))
    limit(broker, {"user": user.user}, producer_byte_rate=RATE, consumer_byte_rate=RATE)
    answers = at_once(broker, user, method, writing, content=VALUE)
    assert passed(answers, "producer_byte_rate") == 1 == stored_records(broker, topic)
    assert max(int(each.headers.get("Retry-After", 0)) for each in answers) <= (len(VALUE) + 200) / RATE
    assert passed(at_once(broker, user, "GET", reading, 1), "consumer_byte_rate") == 1
    assert passed(at_once(broker, user, "GET", reading), "consumer_byte_rate") == 0


def assert_pays_for_its_pages(site, broker, account, topic):
    """The topic gets one batch of 600 kB, and the account may read 1,000 bytes a second."""
    write(site, topic, *["x" * 100] * 5500)
    read = partial(at_once, broker, account, "GET", times=1)
    path = f"/rest/topics/{topic}/records"
    for _ in range(2):
        assert read(f"{path}?limit=1")[0].status_code == 200
    [served], [refused] = read(path), read(path)
    assert len(served.json()["records"]) == 500
    assert not passed([refused], "consumer_byte_rate")
    assert int(refused.headers["Retry-After"]) <= len(served.content) / 1000 + 1


@pytest.mark.parametrize("entity", ["user", "topic"])
def test_reader_pays_for_its_pages_and_not_for_whole_batches(door, entity):
    topic, user = door.topic(), door.user(("topic:*", "consume"))
    limit(door.broker, {entity: user.user if entity == "user" else topic}, consumer_byte_rate=1000)
    assert_pays_for_its_pages(door.kafka, door.broker, user, topic)


def test_tenant_pays_for_its_pages_and_not_for_whole_batches(door):
    account = make_tenant(door.broker, "paging", quotas={"consumer_byte_rate": 1000}).account()
    (site := Site(door.broker, account)).create("orders")
    assert_pays_for_its_pages(site, door.broker, account, "orders")


def test_debt_of_a_kafka_producer_refuses_its_user_and_nobody_else(door, target):
    broker, (topic, method, writing, _) = door.broker, target
    user = door.user((f"topic:{topic}", "produce"))
    limit(broker, {"user": user.user}, producer_byte_rate=RATE)
    with Client(broker.connection(account=user)) as client:
        assert client.produce(topic, batch(VALUE, keys=[b"key"])).error_code == 0
    assert passed(at_once(broker, user, method, writing, 1, content=b"v"), "producer_byte_rate") == 0
    assert passed(at_once(broker, broker.admin, method, writing, 1, content=b"v"), "") == 1
    assert stored_records(broker, topic) == 2


def test_debt_that_others_made_on_a_shared_quota_leaves_each_user_a_turn(door, target):
    broker, (topic, method, writing, _) = door.broker, target
    user = door.user((f"topic:{topic}", "produce"))
    limit(broker, {"topic": topic}, producer_byte_rate=RATE)
    with Client(broker.connection()) as client:
        assert client.produce(topic, batch(VALUE, keys=[b"key"])).error_code == 0
    assert passed(at_once(broker, user, method, writing, content=b"v"), "topic_producer_byte_rate") == 1
    assert passed(at_once(broker, user, method, writing, 1, content=b"v"), "topic_producer_byte_rate") == 0
    assert stored_records(broker, topic) == 2


def test_another_topic_gives_a_user_no_further_turn_at_a_shared_quota(door):
    first, second = (f"/topics/{door.topic()}/records" for _ in range(2))
    agent = {"User-Agent": fresh("shared")}
    limit(door.broker, {"client-id": agent["User-Agent"]}, producer_byte_rate=RATE)
    with door.client(door.token_of(door.user(("topic:*", "produce")).user)) as web:
        answers = [web.post(path, content=VALUE, headers=agent) for path in (first, second)]
    assert passed(answers, "producer_byte_rate") == 1


def test_writes_that_are_charged_late_do_not_slip_in_together(door):
    """The topic compresses, so a tenant's batch is counted only after a worker has converted it."""
    tenant = make_tenant(door.broker, "thrifty", quotas={"producer_byte_rate": RATE})
    account = tenant.account()
    Site(door.broker, account).create("orders", **{"compression.type": "gzip"})
    noise = Random(1).randbytes(len(VALUE))
    answers = at_once(door.broker, account, "POST", "/rest/topics/orders/records", content=noise)
    assert passed(answers, "producer_byte_rate") == 1 == stored_records(door.broker, "orders", account)


@pytest.mark.nightly
def test_full_storage_quota_asks_for_a_retry_and_does_not_blame_the_body(door):
    account = make_tenant(door.broker, "cramped", quotas={"storage": 1000}).account()
    Site(door.broker, account).create("orders")
    post = partial(at_once, door.broker, account, "POST", "/rest/topics/orders/records", 1, content=VALUE)
    until(lambda: not passed(post(), "storage"))


@pytest.mark.nightly
def test_request_rate_refuses_what_exceeds_its_burst(tmp_path):
    rate = {"requests_per_second": 1, "burst": 3}
    with ShippedBroker(tmp_path, extra={"rate_limiting": {"per_topic": rate}}) as broker:
        Site(broker).create("orders")
        answers = []

        def is_refused():
            answers.extend(at_once(broker, broker.admin, "POST", "/rest/topics/orders/records", content=b"v"))
            return passed(answers, "requests") < len(answers)

        until(is_refused)
        assert rate["burst"] < passed(answers, "requests") == stored_records(broker, "orders")


@pytest.mark.cluster
@pytest.mark.nightly
def test_leader_refuses_a_debt_that_was_made_through_another_node(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        cluster.wait_whole()
        topic = cluster.create_topic(replicas=[[1, 2, 3]])
        admin, path = cluster[1].admin, f"/rest/topics/{topic}/records"
        limit(cluster[1], {"topic": topic}, producer_byte_rate=RATE)
        cluster.until(lambda: api_of(cluster[1]).get("/v1/quotas")["items"])
        answers = at_once(cluster[2], admin, "POST", path, content=VALUE)
        answers += at_once(cluster[3], admin, "POST", path, content=VALUE)
        assert passed(answers, "producer_byte_rate") == 1 == stored_records(cluster[1], topic)
        with cluster.client(2) as follower:
            assert follower.produce(topic, batch(b"v")).error_message == NOT_APPENDED


@pytest.mark.cluster
@pytest.mark.nightly
def test_reader_pays_for_its_pages_through_a_node_that_does_not_lead(tmp_path):
    with ShippedCluster(tmp_path) as cluster:
        topic = cluster.create_topic(replicas=[[1, 2, 3]])
        limit(cluster[1], {"topic": topic}, consumer_byte_rate=1000)
        cluster.until(lambda: all(api_of(cluster[node]).get("/v1/quotas")["items"] for node in (1, 2)))
        assert_pays_for_its_pages(Site(cluster), cluster[2], cluster[1].admin, topic)
