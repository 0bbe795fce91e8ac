"""A read that waits, and what is taken from its caller meanwhile."""

import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPSConnection
from itertools import count
from urllib.parse import urlsplit

import pytest

from tests.features.bridges.sites import Site
from tests.features.rest.door import Door
from tests.features.rest.reading import code, get, page, values, write
from tests.features.tenants.exchanging import give
from tests.shipped.broker import ShippedBroker
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

SECRET = '{"card":"4111"}'
MASKED = '{"card":"****"}'

# The file `fetching` shows that a read is admitted. While `hold` exists, fetched records are kept back.
# While `damage` exists, their last byte is changed.
PATCH = """
import asyncio, pathlib
from rivven.features.rest import read, read_pools
read_pools.WAITING_READS_MAX = 1
read_pools.READ_BYTES_MAX = 1 << 20
files, fetch = pathlib.Path(__file__).parent, read.fetch

async def observed(*given, **named):
    (files / "fetching").touch()
    found = await fetch(*given, **named)
    while (files / "hold").exists():
        (files / "held").touch()
        await asyncio.sleep(0.01)
    if (files / "damage").exists():
        return {index: each._replace(batches=each.batches[:16] + b"!" * 99) for index, each in found.items()}
    return found

read.fetch = observed
"""

_numbers = count(1)


@pytest.fixture(scope="module")
def door(tmp_path_factory):
    extra = {"auth": {"scram": {"iterations": 4096}}}
    settings = {"delete.topic.grace.ms": 3_600_000}
    broker = ShippedBroker(tmp_path_factory.mktemp("waiting"), settings=settings, extra=extra)
    with broker.patch(PATCH).unharmed():
        yield Door(broker)


def reached(door, name):
    door.broker.until((door.broker.directory / name).exists)


def while_waiting(door, read, change, arrive):
    """The answer to a read that waits during the change. A record arrives afterwards."""
    (door.broker.directory / "fetching").unlink(missing_ok=True)
    with ThreadPoolExecutor() as threads:
        answer = threads.submit(read)
        reached(door, "fetching")
        change()
        arrive()
        return answer.result()


def after_the_fetch(door, read, change, arrive):
    """The answer to a read that has got its record from the leader before the change."""
    files = door.broker.directory
    arrive()
    (files / "held").unlink(missing_ok=True)
    (files / "hold").touch()
    with ThreadPoolExecutor() as threads:
        answer = threads.submit(read)
        try:
            reached(door, "held")
            change()
        finally:
            (files / "hold").unlink()
        return answer.result()


at_each_moment = pytest.mark.parametrize("moment", [while_waiting, after_the_fetch])


def add_mask(broker, topic, account=None):
    config = {"when": "read", "fields": ["card"]}
    with admin_of(broker, account) as admin:
        admin.add_data_rules([{"name": topic, "topics": [topic], "type": "MaskField", "config": config}])


def leave_role(door, role, user):
    door.api.delete(f"/v1/roles/{role}/members/user:{user}")


@at_each_moment
@pytest.mark.parametrize("taken", ["token", "right", pytest.param("password", marks=pytest.mark.nightly)])
def test_nothing_is_delivered_after_a_revocation(door, moment, taken):
    topic = door.topic()
    account = door.user((f"topic:{topic}", "consume"))
    token = door.api.post("/v1/tokens", {"name": "reader", "owner": f"User:{account.user}"})
    change = {
        "token": partial(door.api.delete, f"/v1/tokens/{token['info']['id']}"),
        "password": partial(door.api.put, f"/v1/users/{account.user}/password", {}),
        "right": partial(leave_role, door, account.user, account.user),
    }[taken]
    by_password = {"token": "", "auth": (account.user, account.password)}
    with door.client(**by_password if taken == "password" else {"token": token["token"]}) as reader:
        read = partial(get, reader, topic, wait=8)
        answer = moment(door, read, change, partial(write, door.kafka, topic, SECRET))
    assert code(answer) == (40301 if taken == "right" else 40101)


@at_each_moment
@pytest.mark.parametrize("change", ["mask added", "unmask revoked"])
def test_a_mask_that_comes_during_the_read_applies(door, moment, change):
    topic = door.topic()
    user = door.user((f"topic:{topic}", "consume")).user
    act = partial(add_mask, door.broker, topic)
    if change == "unmask revoked":
        act()
        give(door.api, topic, f"user:{user}", (f"rule:{topic}", "unmask"))
        act = partial(leave_role, door, topic, user)
    with door.client(door.token_of(user)) as reader:
        read = partial(page, reader, topic, wait=8)
        assert values(moment(door, read, act, partial(write, door.kafka, topic, SECRET))) == [MASKED]


@at_each_moment
@pytest.mark.parametrize("taken", ["export", "import", pytest.param("tenant", marks=pytest.mark.nightly)])
def test_an_importer_gets_nothing_after_its_access_has_ended(door, moment, taken):
    owner, importer = (make_tenant(door.broker, f"tenant{next(_numbers)}") for _ in range(2))
    site = Site(door.broker, owner.account())
    site.create("orders")
    owner.api().post("/v1/exports", {"topic": "orders", "to": f"{importer.name}/prod"})
    importer.api().post("/v1/imports", {"source": f"{owner.name}/prod/orders", "alias": "theirs"})
    change = {
        "export": partial(owner.api().delete, f"/v1/exports/orders/{importer.name}/prod"),
        "import": partial(importer.api().delete, "/v1/imports/theirs"),
        "tenant": partial(api_of(door.broker).post, f"/v1/tenants/{importer.name}/suspend", {}),
    }[taken]
    with door.client("", auth=(importer.account().user, importer.password)) as reader:
        read = partial(get, reader, "theirs", wait=8)
        answer = moment(door, read, change, partial(write, site, "orders", SECRET))
    assert code(answer) in ((40101,) if taken == "tenant" else (40301, 40401))


def test_a_topic_that_is_created_again_during_the_wait_ends_the_cursor(door, web):
    topic = door.topic()
    read = partial(get, web, topic, cursor=page(web, topic)["cursor"])

    def create_again():
        door.kafka.admin_call("delete_topics", [topic])
        door.kafka.create(topic)

    assert code(after_the_fetch(door, read, create_again, partial(write, door.kafka, topic, "old"))) == 41001


def test_a_damaged_batch_is_the_brokers_fault_and_is_logged(door, web):
    topic, damage = door.topic(), door.broker.directory / "damage"
    write(door.kafka, topic, "value")
    damage.touch()
    try:
        assert code(get(web, topic)) == 50001
    finally:
        damage.unlink()
    door.broker.until(partial(door.broker.logs, f"a batch of {topic} is damaged"))


def test_a_cursor_outlasts_an_undone_deletion(door, web):
    topic = door.topic()
    write(door.kafka, topic, "0", "1")
    cursor = page(web, topic, limit=1)["cursor"]
    door.kafka.admin_call("delete_topics", [topic])
    assert code(get(web, topic, cursor=cursor)) == 40401
    door.api.post(f"/v1/deleted-topics/{topic}/restore", {})
    assert values(page(web, topic, cursor=cursor)) == ["1"]


def test_waits_are_bounded_and_an_abandoned_one_counts_until_it_ends(door, web):
    topic, other = door.topic(), door.topic()
    (door.broker.directory / "fetching").unlink(missing_ok=True)
    (door.broker.directory / "hold").touch()
    try:
        context = ssl.create_default_context(cafile=door.ca)
        with closing(HTTPSConnection(urlsplit(door.url).netloc, context=context)) as impatient:
            login = {"Authorization": f"Bearer {door.token}"}
            impatient.request("GET", f"/rest/topics/{topic}/records?wait=8", headers=login)
            reached(door, "fetching")
        refused = get(web, other, wait=8)
    finally:
        (door.broker.directory / "hold").unlink()
    assert code(refused) == 42901
    assert "retry-after" in refused.headers
    assert not page(web, other)["records"]
    write(door.kafka, topic, "ends the wait")
    door.broker.until(lambda: get(web, other, wait=0.01).status_code == 200)


def test_an_answer_needs_room_in_memory_and_gives_it_back(door, web):
    topic = door.topic()
    write(door.kafka, topic, "x" * 500_000, "\1" * 400_000)
    for _ in range(3):
        cursor = page(web, topic, limit=1)["cursor"]
        assert code(get(web, topic, cursor=cursor)) == 42901
