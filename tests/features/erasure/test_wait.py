"""Dead letters and redrives make no copy that outlives an erasure order, and a cancellation loses no job."""

import pytest

from rivven.types import Operation, ResourceType
from rivven_client import People, sync
from rivven_client.admin.http import path
from rivven_client.client_thread import in_thread
from rivven_client.erasure.late_copies import LateCopies
from rivven_client.failures import ClientFailed, NotAllowed
from rivven_client.jobs import Reject
from rivven_client.jobs import dead_letters as letters
from rivven_client.jobs.redrive import Redrive
from tests.conformance.client import Client, fresh
from tests.conformance.sharing import TAKES_LETTERS, Sharer, configure
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.dead_letters import queues
from tests.features.erasure.desk import desk_in
from tests.shipped.erasures import CANARY, ERASABLE, let_erase, order_erasure, searched, wait_for_order
from tests.shipped.tenants import admin_of, api_of, make_tenant
from tests.shipped.waiting import until

pytestmark = pytest.mark.slow

LONG_WAIT_MS = 3_600_000


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    with desk_in(tmp_path_factory.mktemp("wait"), {"erasure.wait.ms": LONG_WAIT_MS}) as made:
        let_erase(api_of(made.broker), "admin")
        yield made


@pytest.fixture
def client(desk):
    with Client(desk.broker.connection()) as made:
        yield made


class Jobs:
    """A queue that allows erasure, whose group and topic have one name."""

    def __init__(self, client, admin, *values, letters_erasable=False):
        target = TAKES_LETTERS | (ERASABLE if letters_erasable else {})
        self.client, self.admin = client, admin
        self.name = queues.queue(client, *values, target=target, **ERASABLE)
        self.letters = f"dlq.{self.name}"
        self._written = len(values)

    def fail_all(self):
        """Returns the copy in each letter, or why it has none."""
        return queues.copies(queues.reject_all(self.client, self.name))

    def order(self, text=CANARY, topic=None):
        return order_erasure(self.admin.api, searched(self.client, topic or self.name, text))

    def begin_redrive(self, **options):
        return Redrive(self.admin.connection, self.name, self.name, self.letters, **options)

    def redrive(self, **options):
        return [each.result for each in self.begin_redrive(**options).run()]

    def sent_back(self):
        return self.client.values(self.name, self._written)


def test_letter_of_a_listed_job_has_neither_copy_nor_cause_and_its_neighbours_keep_theirs(desk, client):
    jobs = Jobs(client, desk.admin, b"before", CANARY, b"after")
    assert configure(client, jobs.name, jobs_enable="true", auto_offset_reset="earliest") == 0
    jobs.order()

    def refuse(job):
        raise Reject(f"cannot mail {job.value}")

    worker = sync.Worker(jobs.name, group=jobs.name, handler=refuse, given=desk.admin.connection.profile)
    try:
        in_thread(lambda: worker.run(until_empty=True)).result(120)
    finally:
        worker.stop()
    until(lambda: len(queues.letters(client, jobs.name)) == 3)
    before, listed, after = sorted(queues.letters(client, jobs.name), key=lambda each: each["offset"])
    assert (before["value"], after["value"]) == (b"before", b"after") and "after" in after["cause"]
    assert (listed["value"], listed["omitted"], listed["error"]) == (None, "erasure", "Reject")
    assert CANARY.decode() not in repr(listed)


def test_cancelled_order_lets_the_next_redrive_send_exactly_the_held_job(desk, client, capsys):
    jobs = Jobs(client, desk.admin, b"before", CANARY, b"after")
    order = jobs.order()
    assert jobs.fail_all() == [b"before", "erasure", b"after"]
    typed, line = desk.typist(capsys), f"group redrive {jobs.name} --topic {jobs.name} --force --skip -y"

    assert "an erasure order lists its job" in typed(f"{line} --dry-run")
    counts = typed(f"{line} -o json")
    assert (counts["sent"], counts["listed"]) == (2, 1)
    assert jobs.redrive() == ["listed"]
    assert jobs.sent_back() == [b"before", b"after"]
    assert desk.admin.group(jobs.name).jobs.dead == 1

    desk.admin.cancel_erasure(order)
    assert (jobs.redrive(), jobs.redrive()) == (["sent"], [])
    assert jobs.sent_back() == [b"before", b"after", CANARY]
    assert desk.admin.group(jobs.name).jobs.dead == 0


def test_redrive_holds_a_job_that_a_mask_has_withheld_while_an_order_lists_it(desk, client):
    jobs = Jobs(client, desk.admin, b"no JSON", CANARY, b"{}")
    assert configure(client, jobs.name, jobs_enable="true", jobs_masked="warn") == 0
    order = jobs.order()
    rule = {"name": jobs.name, "topics": [jobs.name], "type": "MaskField", "config": {"fields": ["card"]}}
    desk.admin.add_data_rules([rule])
    account = client.create_user()
    for kind in ResourceType.TOPIC, ResourceType.GROUP:
        client.allow(account.user, Operation.READ, kind, jobs.name)
    with Client(desk.broker.connection(account=account)) as masked:
        member = Sharer(masked, jobs.name)
        member.wait()
        until(lambda: member.progress() == (2, 1))
    desk.admin.remove_data_rules([jobs.name])

    assert (jobs.redrive(force=True), jobs.sent_back()) == (["sent", "listed"], [b"no JSON"])
    desk.admin.cancel_erasure(order)
    assert (jobs.redrive(), jobs.sent_back()) == (["sent"], [b"no JSON", CANARY])


def test_job_that_fails_after_its_order_was_cancelled_is_copied(desk, client):
    jobs = Jobs(client, desk.admin, CANARY)
    desk.admin.cancel_erasure(jobs.order())
    assert jobs.fail_all() == [CANARY]


def test_redrive_holds_a_listed_letter_and_an_unlisted_letter_about_a_listed_record(desk, client):
    jobs = Jobs(client, desk.admin, b"record", b"letter", b"neither", letters_erasable=True)
    jobs.fail_all()
    of_record, of_letter = jobs.order(b"record"), jobs.order(b"letter", jobs.letters)
    assert jobs.redrive(force=True) == ["listed", "listed", "sent"]
    desk.admin.cancel_erasure(of_letter)
    assert jobs.redrive() == ["listed", "sent"]
    desk.admin.cancel_erasure(of_record)
    assert jobs.redrive() == ["sent"]
    assert jobs.sent_back() == [b"neither", b"letter", b"record"]


def test_order_placed_during_a_redrive_holds_the_rest_of_its_batch(desk, client):
    jobs = Jobs(client, desk.admin, b"first", CANARY)
    jobs.fail_all()
    results = []
    for outcome in jobs.begin_redrive().run():
        results.append(outcome.result)
        if len(results) == 1:
            jobs.order()
    assert (results, jobs.sent_back()) == (["sent", "listed"], [b"first"])


def test_redrive_stops_without_losing_a_job_when_it_can_hold_no_more(desk, client, monkeypatch):
    monkeypatch.setattr(letters, "HELD_MAX", 1)
    jobs = Jobs(client, desk.admin, CANARY + b"1", CANARY + b"2", b"last")
    order = jobs.order()
    jobs.fail_all()
    with pytest.raises(ClientFailed, match=r"stopped at offset 1 .* wait for erasure orders"):
        jobs.redrive()
    desk.admin.cancel_erasure(order)
    assert jobs.redrive() == ["sent"] * 3


def test_console_holds_a_listed_job_and_shares_its_held_letters_with_the_command(desk, client):
    jobs = Jobs(client, desk.admin, CANARY, b"other")
    order = jobs.order()
    jobs.fail_all()
    visitor = Visitor(web_of(desk.broker))
    run = {"group": jobs.name, "topic": jobs.name, "source": jobs.letters}
    step = visitor.do("POST", "/group/redrive", **run, force=True)
    assert (step["counts"], step["more"], step["stopped"]) == ({"listed": 1, "sent": 1}, False, None)
    assert "an erasure order lists" in step["notes"][0]
    page = visitor.get("/group/letters", group=jobs.name)
    assert (page["items"], page["held"]) == ([], 1)
    assert jobs.redrive() == ["listed"]
    desk.admin.cancel_erasure(order)
    assert visitor.do("POST", "/group/redrive", **run)["counts"] == {"sent": 1}
    assert jobs.sent_back() == [b"other", CANARY]


def test_redrive_holds_a_listed_job_for_a_user_who_may_not_read_the_order(desk, client):
    jobs, secret = Jobs(client, desk.admin, CANARY, b"other"), Jobs(client, desk.admin, CANARY)
    order = order_erasure(desk.admin.api, searched(client, jobs.name), searched(client, secret.name))
    jobs.fail_all()
    user, bookmark = client.create_user(), f"{jobs.name}.redrive.{jobs.name}"
    client.allow(user.user, Operation.WRITE, ResourceType.TOPIC, jobs.name)
    client.allow(user.user, Operation.READ, ResourceType.GROUP, bookmark)
    for topic in jobs.name, jobs.letters:
        client.allow(user.user, Operation.READ, ResourceType.TOPIC, topic)
    with admin_of(desk.broker, user) as jobs.admin:
        api = jobs.admin.api
        with pytest.raises(ClientFailed, match="no such order"):
            api.get(path("erasures", order, "records"))
        assert jobs.redrive() == ["listed", "sent"]
        for route in (
            path("topics", secret.name, "erasure"),
            path("groups", bookmark, "held-letters", secret.letters),
            path("groups", secret.name, "held-letters", jobs.letters),
        ):
            with pytest.raises(NotAllowed):
                api.get(route)
        held = path("groups", bookmark, "held-letters", jobs.letters)
        for partition, offsets in (0, [2]), (0, [0] * 1001), (1, [0]):
            with pytest.raises(ClientFailed, match=r"below `position`|only 1 partitions"):
                api.put(held, {"partition": partition, "position": 2, "held": offsets})
        assert jobs.redrive() == ["listed"]


def test_complete_order_leaves_no_copy_and_held_letters_outlast_a_restart(tmp_path):
    with desk_in(tmp_path, {"erasure.wait.ms": 4_000}) as desk:
        let_erase(desk.admin.api, "admin")
        with Client(desk.broker.connection()) as client:
            jobs = Jobs(client, desk.admin, CANARY, b"other")
            order = jobs.order()
            desk.admin.alter_topic(jobs.name, {"erasure.enable": "false"})  # This holds the order.
            assert (jobs.fail_all(), jobs.redrive()) == (["erasure", b"other"], ["listed", "sent"])
        desk.broker.restart()
        with Client(desk.broker.connection()) as jobs.client, admin_of(desk.broker) as jobs.admin:
            assert jobs.redrive() == ["listed"]
            jobs.admin.alter_topic(jobs.name, {"erasure.enable": "true"})
            wait_for_order(jobs.admin.api, order)
            assert (jobs.redrive(), jobs.redrive()) == (["erased"], [])
            assert jobs.sent_back() == [b"other"]
    assert not [file for file in tmp_path.rglob("*.log") if CANARY in file.read_bytes()]


def test_tenants_order_holds_only_its_own_job_although_the_neighbour_uses_the_same_names(desk):
    results = []
    for orders in True, False:
        tenant = make_tenant(desk.broker, fresh())
        with Client(tenant.connection()) as client, tenant.admin() as admin:
            jobs = Jobs(client, admin, CANARY, b"other")
            if orders:
                policy = {"subject": "role:dpo", "object": f"stream:{tenant.name}/prod/*", "action": "erase"}
                rbac = path("tenants", tenant.name, "rbac")
                tenant.api(None).post(f"{rbac}/policies", policy)
                tenant.api(None).post(
                    f"{rbac}/groupings", {"user": f"user:{tenant.user}", "role": "role:dpo"}
                )
                jobs.order()
            results.append((jobs.fail_all(), jobs.redrive(), jobs.redrive()))
    assert results == [
        (["erasure", b"other"], ["listed", "sent"], ["listed"]),
        ([CANARY, b"other"], ["sent", "sent"], []),
    ]


def found_by_header(desk, client, **options):
    """A queue whose second job is known only by a header, which letters lack, and the plan to erase it."""
    jobs = Jobs(client, desk.admin, b"other", **options)
    desk.send(jobs.name, CANARY, headers={"customer": "4711"})
    return jobs, desk.admin.find_records([jobs.name], People(headers={"customer": [4711]}))


def listed_offsets(admin, order):
    topics = admin.api.get(path("erasures", order["id"], "records"))["topics"]
    return {each["topic"]: each["partitions"][0]["offsets"] for each in topics}


def test_letter_between_the_search_and_the_order_joins_the_order(desk, client):
    jobs, plan = found_by_header(desk, client, letters_erasable=True)
    assert jobs.fail_all() == [b"other", CANARY]
    [order] = desk.admin.erase(plan)
    assert listed_offsets(desk.admin, order) == {jobs.name: [1], jobs.letters: [1]}
    assert [each["id"] for each in desk.admin.erase(plan)] == [order["id"]]


def test_letter_between_the_search_and_the_order_refuses_the_order_if_its_topic_does_not_consent(
    desk, client
):
    jobs, plan = found_by_header(desk, client)
    jobs.fail_all()
    before = desk.admin.erasures()
    with pytest.raises(ClientFailed, match=f"{jobs.letters} does not allow erasure"):
        desk.admin.erase(plan)
    assert len(desk.admin.erasures()) == len(before)


def test_letter_just_before_the_order_is_stored_gets_a_second_order(desk, client, monkeypatch):
    jobs, plan = found_by_header(desk, client, letters_erasable=True)
    look = LateCopies.add_to_plan

    def look_and_fail_jobs(late):
        look(late)
        jobs.fail_all()

    monkeypatch.setattr(LateCopies, "add_to_plan", look_and_fail_jobs)
    orders = desk.admin.erase(plan)
    assert [listed_offsets(desk.admin, each) for each in orders] == [{jobs.name: [1]}, {jobs.letters: [1]}]
    assert [each["id"] for each in desk.admin.erase(plan)] == [each["id"] for each in orders]


def test_redrive_between_the_search_and_the_order_becomes_a_doubt_of_the_order(desk, client):
    jobs, plan = found_by_header(desk, client, letters_erasable=True)
    jobs.fail_all()
    assert jobs.redrive() == ["sent", "sent"]
    [order] = desk.admin.erase(plan)
    twin = f"{jobs.name}: 1 records with the key and value of a listed one"
    assert twin in " ".join(plan.warnings) and twin in " ".join(order["caveats"]["doubts"])
