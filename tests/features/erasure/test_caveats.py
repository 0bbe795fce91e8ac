"""What an order and its certificate admit: the search's doubts, and what has to be searched again."""

import json
from pathlib import Path

import pytest

from rivven_cli.exits import Exit
from rivven_client import People
from rivven_client.admin.groups import commit_offsets
from tests.conformance.client import Client, fresh
from tests.features.erasure.desk import desk_in
from tests.features.transforms import guests
from tests.features.transforms.modules import import_module
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of, make_tenant

pytestmark = pytest.mark.slow

ERASABLE = {"erasure.enable": "true"}
COMPACTED = ERASABLE | {"cleanup.policy": "compact", "delete.retention.ms": "0"}


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    settings = {"erasure.wait.ms": 0, "delete.topic.grace.ms": 3_600_000}
    with desk_in(tmp_path_factory.mktemp("caveats"), settings) as desk:
        desk.admin.create_role("erasers", {"topic:*": ["erase"]})
        desk.admin.grant("erasers", f"user:{desk.broker.admin.user}")
        import_module(desk.admin, guests.copy(), "copy")
        yield desk


@pytest.fixture
def rivven(desk, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return desk.typist(capsys)


def reaches(desk, admin, order, state):
    desk.broker.until(lambda: admin.erasure(order)["state"] == state)


def certificate_of(desk, admin, order):
    reaches(desk, admin, order, "complete")
    return json.loads(admin.erasure_certificate(order))


def test_order_and_certificate_show_the_doubts_and_places_but_not_the_identifier(desk, rivven):
    ann = fresh("ann-the-customer")
    topic = desk.topic(*[{"customerId": "bob"}] * 5, {"customer_id": ann}, settings=ERASABLE)
    line = f"erase {topic} --field customer_id={ann} --field accounts.{ann}.id={ann} --yes -o json"
    [order] = [each["id"] for each in rivven(line)["orders"]]
    certificate = certificate_of(desk, desk.admin, order)
    stated = certificate["requester_states"]
    assert any(each.startswith(f"{topic}: 5 ") for each in stated["doubts"])
    assert any("customer_id" in each for each in stated["places"])
    assert len(stated["places"]) == 2
    assert ann not in json.dumps(certificate)

    rivven(f"erase certificate {order} erased.json")
    Path("key").write_text(rivven("erase export-public-key"))
    for printed in rivven(f"erase describe {order}"), rivven("erase verify erased.json --public-key key"):
        assert all(each in printed for each in stated["doubts"] + stated["places"])


def test_describe_counts_the_undecodable_records_that_were_kept(desk, rivven):
    topic = desk.topic({"who": "ann"}, b"\xff no JSON", settings=ERASABLE)
    [order] = rivven(f"erase {topic} --field who=ann --undecodable keep --yes -o json")["orders"]
    assert "not covered: 1 records that the search could not decode" in rivven(
        f"erase describe {order['id']}"
    )


def test_erasing_dead_letters_names_their_originals_but_quotes_no_other_header(desk):
    queue, letters = desk.topic({"who": "ann"}), desk.topic()
    for origin, who in (queue, "ann"), ("forged-name", "ann"), (desk.topic(), "bob"):
        headers = {"__dlq.errors.topic": origin, "__dlq.errors.partition": "0", "__dlq.errors.offset": "0"}
        desk.send(letters, {"who": who}, headers=headers)
    people = People(fields={"who": ["ann"]})
    hidden = "the originals in a topic that is deleted or hidden from you, which matching dead letters name"
    named = f"the originals in {queue}, which matching dead letters name"
    assert desk.admin.find_records([letters], people).copies == [hidden, named]
    assert desk.admin.find_records([letters, queue], people).copies == [hidden]


def test_plan_names_the_input_of_a_transform_and_a_deleted_transform_that_has_read_the_topic(desk):
    admin, source, output = desk.admin, desk.topic(("ann", "v")), desk.topic(("ann", "v"))
    admin.deploy_transform("former", module="copy", input=source, outputs=[output])
    commit_offsets(admin.connection, "transform.former", {(source, 0): 1})
    assert desk.find(source, keys=["ann"]).copies == [f"{output}, which the transform former writes"]
    assert desk.find(output, keys=["ann"]).copies == [
        f"the originals in {source}, which the transform former reads"
    ]
    admin.delete_transform("former")
    [copy] = desk.find(source, keys=["ann"]).copies
    assert f"the outputs of the transform former, which has read {source}" in copy


def test_certificate_names_the_transforms_and_bridges_of_the_whole_wait(desk, rivven):
    """A compacted topic keeps the order open until the test writes the tombstones."""
    admin, topic = desk.admin, desk.topic(("ann", "v"), settings=COMPACTED)
    early, brief, chained, unrelated = (desk.topic() for _ in range(4))
    admin.deploy_transform("early", module="copy", input=topic, outputs=[early])
    printed = rivven(f"erase {topic} --key ann --yes")
    assert f"search again: the topic {early}, from its beginning: the transform early" in printed
    order = printed.split(" erase tombstones ")[1].split()[0]
    reaches(desk, admin, order, "needs_tombstones")

    admin.deploy_transform("brief", module="copy", input=topic, outputs=[brief])
    admin.delete_transform("brief")
    admin.deploy_transform("unrelated", module="copy", input=unrelated, outputs=[brief])
    admin.deploy_transform("chained", module="copy", input=early, outputs=[chained])
    admin.allow_bridge("elsewhere", topics=[unrelated])
    admin.allow_bridge("west", topics=[f"{topic}*"])
    admin.revoke_bridge_consent("west")
    expected = {
        f"the topic {early}, from its beginning: the transform early writes to it",
        f"the topic {brief}, from its beginning: the transform brief writes to it",
        f"the topic {chained}, from its beginning: the transform chained writes to it",
        f"the mirror of {topic}, from its beginning, in the cluster of the bridge west",
    }
    printed = rivven(f"erase describe {order}")
    assert all(f"search again: {each}" in printed for each in expected)

    admin.write_tombstones(order)
    assert set(certificate_of(desk, admin, order)["search_again"]) == expected
    content = admin.erasure_certificate(order)
    admin.deploy_transform("late", module="copy", input=topic, outputs=[unrelated])
    admin.delete_transform("late")
    assert admin.erasure_certificate(order) == content


def test_order_names_no_transform_or_bridge_that_its_requester_may_not_list(desk, rivven):
    topic, secret = desk.topic(("ann", "v"), settings=ERASABLE), desk.topic(name=fresh("secret"))
    desk.admin.deploy_transform("secret-job", module="copy", input=topic, outputs=[secret])
    desk.admin.allow_bridge("secret-site", topics=[topic])
    officer = user_with(desk.broker, {f"topic:{topic}": ["erase", "consume"]})
    [order] = rivven(f"erase {topic} --key ann --yes -o json", account=officer)["orders"]
    certificate = certificate_of(desk, desk.admin, order["id"])
    assert certificate["search_again"] == [
        f"the outputs of the transforms that read {topic}; an administrator can name them",
        f"the mirrors with records of {topic} in other clusters; an administrator can name them",
    ]
    assert "secret" not in json.dumps([order, certificate])


def test_caveats_are_hidden_from_a_user_who_sees_only_some_of_the_orders_topics(desk, rivven):
    seen, unseen = (desk.topic(("ann", "v"), settings=ERASABLE) for _ in range(2))
    [order] = rivven(f"erase {seen} {unseen} --key ann --field who=ann --undecodable keep --yes -o json")[
        "orders"
    ]
    reader = user_with(desk.broker, {f"topic:{seen}": ["consume"]})
    printed = rivven(f"erase describe {order['id']}", account=reader)
    assert "its doubts are hidden" in printed and unseen not in printed


def test_order_of_a_namespace_names_only_its_own_copiers(desk):
    tenant = make_tenant(desk.broker, "acme", ("prod", "test"))
    desk.admin.allow_bridge("of-the-root", topics=["people"])
    with (
        admin_of(desk.broker, tenant.account("prod")) as own,
        admin_of(desk.broker, tenant.account("test")) as other,
    ):
        for admin, name in (own, "own"), (other, "foreign"):
            admin.create_topic("people", partitions=1, settings=COMPACTED)
            admin.create_topic(f"{name}-out", partitions=1)
            import_module(admin, guests.copy(), "copy")
            admin.deploy_transform(name, module="copy", input="people", outputs=[f"{name}-out"])
            admin.allow_bridge(name, topics=["people"])
        own.api.post("/v1/exports", {"topic": "people", "to": "acme/test"})
        own.create_role("erasers", {"topic:people": ["erase"]})
        own.grant("erasers", f"user:{tenant.user}")
        with Client(tenant.connection("prod")) as client:
            client.produced("people", b'{"who": "ann"}', keys=[b"ann"])
        [order] = own.erase(own.find_records(["people"], People(fields={"who": ["ann"]})))
        reaches(desk, own, order["id"], "needs_tombstones")
        for admin, name in (own, "own"), (other, "foreign"):
            admin.deploy_transform("brief", module="copy", input="people", outputs=[f"{name}-out"])
            admin.delete_transform("brief")
        own.write_tombstones(order["id"])
        assert certificate_of(desk, own, order["id"])["search_again"] == [
            "whatever the namespaces that import people have copied from it, from the beginning",
            "the topic own-out, from its beginning: the transform own writes to it",
            "the mirror of people, from its beginning, in the cluster of the bridge own",
            "the topic own-out, from its beginning: the transform brief writes to it",
        ]


def test_order_ends_after_its_compacted_topic_was_restored_under_another_name(desk, rivven):
    topic, restored = desk.topic(("ann", "v"), ("bob", "v"), settings=COMPACTED), fresh("restored")
    officer = user_with(desk.broker, {f"topic:{topic}": ["erase", "consume", "produce"]})
    [order] = [each["id"] for each in rivven(f"erase {topic} --key ann --yes -o json")["orders"]]
    reaches(desk, desk.admin, order, "needs_tombstones")
    desk.admin.delete_topic(topic)
    printed = rivven(f"erase tombstones {order} --yes", Exit.UNFINISHED)
    assert "purge it, or restore it" in printed and "the certificate comes" not in printed

    rivven(f"topic restore {topic} --as {restored}")
    desk.topic(name=topic, settings=COMPACTED)
    desk.send(topic, ("ann", "somebody else"), producer=desk.new_producer())
    printed = rivven(f"erase tombstones {order} --yes", Exit.UNFINISHED, officer)
    assert "under a name that you may not describe" in printed and restored not in printed

    assert f"{topic} was restored as {restored}" in rivven(f"erase describe {order}")
    assert "wrote 1 tombstones" in rivven(f"erase tombstones {order} --yes")
    reaches(desk, desk.admin, order, "complete")
    assert desk.stored(restored) == [(0, 1, b"bob", b"v")]
    assert desk.stored(topic) == [(0, 0, b"ann", b"somebody else")]
