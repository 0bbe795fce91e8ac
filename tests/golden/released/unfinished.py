"""Waiting jobs and erasure orders, which a release leaves for the next version to finish. Since 0.5.0.

Jobs and orders that wait for a time wait for `WAIT_MS`. The release stops before that time is over, and the
clock of the broker that opens the directory begins after it.
"""

from rivven.keys.shredding.certificate import RECORDS_FORMAT, verify
from rivven.records.batch import Record, build_batch
from rivven.records.job_delays import NOT_BEFORE_HEADER
from rivven_client.admin import rest
from rivven_client.admin.http import path
from tests.conformance.client import now_ms
from tests.conformance.sharing import ACCEPT, Sharer, configure
from tests.shipped.broker import ADMIN
from tests.shipped.erasures import let_erase, order_erasure, searched, wait_for_order
from tests.shipped.waiting import until
from tests.shipped.workers import working

WAIT_MS = 30_000
DAY_MS = 86_400_000
ERASURES_WAIT = {"erasure.wait.ms": WAIT_MS}
ERASED_BY_RELEASE = b"first customer"
ERASED_AFTER_UPGRADE = b"second customer"


def fill_waiting_jobs(client, leader, topic, login):
    """One job waits for its retry, and one for its time. Both are due soon, and a third only in a day."""
    assert configure(client, topic, auto_offset_reset="earliest", jobs_enable="true") == 0
    client.produced(topic, b"failed once")
    runs = []

    def fail(job):
        runs.append(job)
        raise ValueError("the first run fails")

    with working(topic, fail, retry_after_s=WAIT_MS / 1000, **login):
        until(lambda: runs)
    now = now_ms()
    due_times = {b"due soon": now + WAIT_MS, b"due tomorrow": now + DAY_MS}
    delayed = [
        Record(index, now, None, value, [(NOT_BEFORE_HEADER, b"%d" % due_ms)])
        for index, (value, due_ms) in enumerate(due_times.items())
    ]
    assert client.produce(topic, bytes(build_batch(delayed))).error_code == 0
    client.produced(topic, b"done")
    worker = Sharer(client, topic)
    worker.connect(leader)
    assert worker.wait() == [(b"done", 1)]
    assert worker.acknowledge((3, 3, ACCEPT)) == 0
    worker.client = client  # The coordinator may be another node.
    assert worker.beat(member_epoch=-1).error_code == 0


def assert_waiting_jobs_go_on(client, leader, topic, api):
    worker = Sharer(client, topic)
    worker.connect(leader)
    delivered = []
    while len(delivered) < 2:
        delivered += worker.wait()
    assert sorted(delivered) == [(b"due soon", 1), (b"failed once", 2)]
    assert worker.acknowledge((0, 1, ACCEPT)) == 0
    assert worker.progress(client) == (2, 1)
    jobs = until(lambda: api.get(path("groups", topic)).get("jobs"))
    assert (jobs["delayed"], jobs["retrying"], jobs["running"]) == (1, 0, 0)


def fill_erasures(api, client, topic, before_second_order=lambda: None):
    """Complete one order, and place another. Returns the notes that the check needs."""
    let_erase(api, ADMIN, topic)
    complete = order_erasure(api, searched(client, topic, ERASED_BY_RELEASE))
    wait_for_order(api, complete)
    second = searched(client, topic, ERASED_AFTER_UPGRADE)
    before_second_order()
    return {
        "complete": complete,
        "certificate": rest.erasure_certificate(api, complete).decode(),
        "public key": rest.erasure_key(api)["pem"],
        "open": order_erasure(api, second),
    }


def assert_erasures_go_on(api, notes):
    """The old certificate is kept, and the open order ends with one that the same key has signed."""
    assert rest.erasure_certificate(api, notes["complete"]).decode() == notes["certificate"]
    wait_for_order(api, notes["open"])
    certificates = []
    for order in (notes["complete"], notes["open"]):
        content = rest.erasure_certificate(api, order)
        certificates.append(verify(content, notes["public key"].encode(), RECORDS_FORMAT).fields)
    assert [each["records"] for each in certificates] == [1, 1]
    return certificates
