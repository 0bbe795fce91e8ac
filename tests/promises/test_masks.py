"""No path gives a masked value to a reader without `unmask`, or stores one that is masked on write."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from rivven.api.configs import BRIDGE_RESOURCE
from rivven.api.topic_log_access import UNMASKED_READER
from rivven.errors import ErrorCode as E
from rivven.features.bridges.serving.key_tokens import MASK_SECRET_KEY
from rivven.features.bridges.serving.topic_governance import REFUSAL_KEY, TERMS_KEY
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import CLUSTER_NAME, Operation, ResourceType
from tests.conformance import sharing
from tests.conformance.client import Client, batch, fetch_request, fresh, read_all
from tests.conformance.transactional import worst
from tests.console.visitor import Visitor
from tests.features.data_rules.canary import CANARY, DAMAGED, holds_canary, masked_order, order, planted_batch
from tests.features.dead_letters.queues import copies, queue, reject_all
from tests.promises.neighbours import callers, small_broker
from tests.shipped import trail
from tests.shipped.tenants import make_tenant
from tests.shipped.waiting import until

CLEAR, MASKED = order(1), masked_order(1)
EVERY_ACL = (
    (Operation.ALL, ResourceType.TOPIC, "*"),
    (Operation.ALL, ResourceType.GROUP, "*"),
    (Operation.ALL, ResourceType.CLUSTER, CLUSTER_NAME),
)


def rule(name, **config):
    """It covers the topics and caches whose names begin with its own."""
    topics = [f"{name}*", f"cache.{name}*"]
    return {"name": name, "topics": topics, "type": "MaskField", "config": {"fields": ["card"], **config}}


RULES = [
    rule("masked"),
    rule("masked-twice", fields=["price"]),
    rule("keyed", key="clear"),
    rule("stored", when="write", key="clear"),
    rule("tagged", fields=[], tags=["PCI"]),
]

PAUSES = """
import asyncio
from pathlib import Path
from rivven.api.share.coordinator_relay import Relay
from rivven.features.rest.read import _Read
from rivven.groups.share.commands import Acquire

async def pause(flag=Path({directory!r}, "pause")):
    if flag.exists():
        paused = flag.rename(flag.with_name("paused"))
        while paused.exists():
            await asyncio.sleep(0.005)

async def ask(self, group, command, original=Relay.ask):
    answer = await original(self, group, command)
    if isinstance(command, Acquire) and any(answer):
        await pause()
    return answer

async def decode(*arguments, original=_Read._decode):
    page = await original(*arguments)
    await pause()
    return page

Relay.ask, _Read._decode = ask, decode
"""
"""On request, lengthens the time between a read and its answer, in which records are locked or decoded."""


@pytest.fixture(scope="module")
def admins(tmp_path_factory):
    """Each may lift the masks of its own realm."""
    directory = tmp_path_factory.mktemp("masks")
    pauses = PAUSES.format(directory=str(directory))
    with small_broker(directory).patch(pauses, after_imports=True).unharmed() as broker:
        accounts = [make_tenant(broker, name).account() for name in ("acme", "zeta")]
        with callers(broker, broker.admin, *accounts) as made:
            for admin in made.values():
                admin.do("PUT", "/v1/rules", {"rules": RULES})
            yield made
        assert CANARY.decode() not in broker.logged() + json.dumps(trail.events(broker))


@pytest.fixture(scope="module")
def owner(admins):
    return admins[""]


@pytest.fixture(scope="module")
def analyst(owner):
    return owner.new_user(*EVERY_ACL)


def filled(admin, kind="masked"):
    settings = {"cleanup_policy": "compact,delete"} if kind.startswith("cache.") else {}
    topic = admin.kafka.create_topic(fresh(kind), **settings)
    admin.kafka.produced(topic, CLEAR, keys=[b"key"])
    return topic


def add_mask(admin, topic, **config):
    rules = admin.do("GET", "/v1/rules")["rules"]
    others = [each for each in rules if each["name"] != topic]
    admin.do("PUT", "/v1/rules", {"rules": [*others, rule(topic, **config)]})


def reader_who_lifts(admin, name):
    """Its role has its own name."""
    reader = admin.new_user(*EVERY_ACL)
    permissions = [{"resource": f"rule:{name}", "actions": ["unmask"]}]
    admin.do("POST", "/v1/roles", {"name": reader.name, "permissions": permissions})
    admin.do("POST", f"/v1/roles/{reader.name}/members", {"members": [f"user:{reader.name}"]})
    return reader


def values(entry):
    return [record.value for record in read_all(entry.records)]


def cache_entry(caller, topic):
    return caller.web.get(f"/v1/caches/{topic.removeprefix('cache.')}/key")


def over_http(caller, topic):
    page = caller.do("GET", f"/rest/topics/{topic}/records?from=earliest")
    return [record["value"].encode() for record in page["records"]]


@pytest.mark.parametrize("codec", [0, 1], ids=["event loop", "worker"])
def test_fetch_masks_values_keys_and_headers_and_withholds_what_it_cannot_parse(owner, analyst, codec):
    topic = owner.kafka.create_topic(fresh("masked"))
    for some in [CLEAR, *DAMAGED], DAMAGED:
        assert owner.kafka.produce(topic, planted_batch(some, codec)).error_code == 0
    assert holds_canary(owner.kafka.fetch(topic, 0).records)
    for options in {}, {"isolation_level": 1}, {"replica_id": 1}:
        entry = analyst.kafka.fetch(topic, 0, **options)
        assert values(entry) == [MASKED]
        assert not holds_canary(entry.records)


def test_fetch_that_is_large_enough_for_a_file_span_is_masked(owner, analyst):
    topic = owner.kafka.create_topic(fresh("masked"))
    owner.kafka.produced(topic, order(1, CANARY * 20_000))
    assert values(analyst.kafka.fetch(topic, 0)) == [MASKED]


def test_reader_at_the_end_of_the_log_is_masked_beside_one_who_is_not(owner, analyst):
    """Repeated fetches take the fast path, which reads the page cache and then the tail cache."""
    topic = owner.kafka.create_topic(fresh("masked"))
    for offset in range(6):
        request = fetch_request(topic, offset, max_wait_ms=60_000)
        sent = analyst.kafka.send(ApiKey.FETCH, 12, request)
        owner.kafka.produced(topic, CLEAR)
        assert values(analyst.kafka.receive(ApiKey.FETCH, 12, sent).responses[0].partitions[0]) == [MASKED]
        assert values(owner.kafka.fetch(topic, offset)) == [CLEAR]
        assert values(analyst.kafka.fetch(topic, offset, max_wait_ms=60_000)) == [MASKED]


@pytest.mark.parametrize("change", ["new mask", "changed mask", "revoked right"])
def test_change_applies_to_a_fetch_that_is_waiting_on_the_fast_path(owner, change):
    reader = reader_who_lifts(owner, "masked")
    topic = owner.kafka.create_topic(fresh("masked" if change == "revoked right" else "late"))
    if change == "changed mask":
        add_mask(owner, topic, fields=["other"])
    for offset in range(3):
        owner.kafka.produced(topic, CLEAR)
        assert values(reader.kafka.fetch(topic, offset, max_wait_ms=60_000)) == [CLEAR]
    sent = reader.kafka.send(ApiKey.FETCH, 12, fetch_request(topic, 3, max_wait_ms=60_000))
    if change == "revoked right":
        owner.do("DELETE", f"/v1/roles/{reader.name}/members/user:{reader.name}")
    else:
        add_mask(owner, topic, fields=["other", "card"])
    owner.kafka.produced(topic, CLEAR)
    assert values(reader.kafka.receive(ApiKey.FETCH, 12, sent).responses[0].partitions[0]) == [MASKED]


def test_unmask_lifts_only_the_rule_that_it_names_and_is_audited(owner, analyst):
    topic = filled(owner, "masked-twice")
    readers = reader_who_lifts(owner, "masked"), reader_who_lifts(owner, "masked-twice"), analyst
    seen = [reader.kafka.values(topic)[0] for reader in readers]
    assert [(CANARY in each, b"1.50" in each) for each in seen] == [
        (True, False),
        (False, True),
        (False, False),
    ]
    wanted = "unmask", f"topic:{topic}", f"user:{readers[0].name}"
    events = trail.wait_for(owner.broker, lambda e: (e["action"], e["resource"], e["principal"]) == wanted)
    assert events[0]["details"]["rule"] == "masked"


def test_share_fetch_is_masked_also_by_a_mask_that_comes_while_it_waits(owner, analyst):
    topic = filled(owner, "late")
    assert sharing.configure(owner.kafka, topic, auto_offset_reset="earliest") == 0
    member = sharing.Sharer(analyst.kafka, topic)
    assert member.wait() == [(CLEAR, 1)]
    request = sharing.in_session(
        m.ShareFetchRequest, member.names, member.epoch, max_records=1, max_wait_ms=60_000
    )
    sent = analyst.kafka.send(ApiKey.SHARE_FETCH, 2, request)
    add_mask(owner, topic)
    owner.kafka.produced(topic, CLEAR)
    assert sharing.acquired(analyst.kafka.receive(ApiKey.SHARE_FETCH, 2, sent)) == [(MASKED, 1)]


def first_deliveries(caller, topic):
    assert sharing.configure(caller.kafka, topic, auto_offset_reset="earliest") == 0
    return [value for value, deliveries in sharing.Sharer(caller.kafka, topic).wait() if deliveries == 1]


@pytest.mark.parametrize("change", ["nothing", "new mask", "revoked right"])
@pytest.mark.parametrize("read", [first_deliveries, over_http])
def test_change_applies_to_records_that_are_read_but_not_yet_sent(owner, read, change):
    reader = reader_who_lifts(owner, "masked")
    topic = filled(owner, "late" if change == "new mask" else "masked")
    paused = owner.broker.directory / "paused"
    paused.with_name("pause").touch()
    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(read, reader, topic)
        until(paused.exists)
        if change == "new mask":
            add_mask(owner, topic)
        elif change == "revoked right":
            owner.do("DELETE", f"/v1/roles/{reader.name}/members/user:{reader.name}")
        paused.unlink()
    assert reading.result() == [CLEAR if change == "nothing" else MASKED]


@pytest.mark.parametrize("kind", ["masked", "stored"])
def test_group_that_refuses_masked_jobs_gets_none(owner, analyst, kind):
    topic = filled(owner, kind)
    assert sharing.configure(owner.kafka, topic, auto_offset_reset="earliest", jobs_masked="refuse") == 0
    member = sharing.Sharer(analyst.kafka, topic)
    assert until(lambda: member.fetch() or worst(member.answer)) == E.TOPIC_AUTHORIZATION_FAILED


def test_queue_gets_no_job_that_is_masked_on_read_by_default(owner, analyst):
    topic = filled(owner)
    assert sharing.configure(owner.kafka, topic, auto_offset_reset="earliest", jobs_enable="true") == 0
    member = sharing.Sharer(analyst.kafka, topic)
    assert until(lambda: member.fetch() or worst(member.answer)) == E.TOPIC_AUTHORIZATION_FAILED


def test_mask_on_read_covers_the_dead_letter_topic_of_its_topics_name(owner, analyst):
    topic = filled(owner, "dlq.masked")
    assert analyst.kafka.values(topic) == over_http(analyst, topic) == [MASKED]
    assert owner.kafka.values(topic) == [CLEAR]


def test_client_that_asks_for_unmasked_records_is_refused_without_the_right(owner, analyst, monkeypatch):
    monkeypatch.setattr("tests.conformance.wire.CLIENT_ID", UNMASKED_READER)
    assert analyst.kafka.fetch(filled(owner), 0).error_code == E.TOPIC_AUTHORIZATION_FAILED


@pytest.mark.medium
def test_only_the_runner_of_a_source_learns_that_a_mask_leaves_its_position_alone(admins, monkeypatch):
    monkeypatch.setattr("tests.conformance.wire.CLIENT_ID", UNMASKED_READER)
    for admin in admins.values():
        source = fresh("connect.car")
        topic = admin.kafka.create_topic(f"{source}.position")
        add_mask(admin, topic, key="clear")
        admin.kafka.produced(topic, b'{"card":0}')
        runs = Operation.WRITE, ResourceType.TRANSACTIONAL_ID, source
        for acls in EVERY_ACL, [(Operation.READ, ResourceType.TOPIC, topic), runs]:
            assert admin.new_user(*acls).kafka.fetch(topic, 0).error_code == E.TOPIC_AUTHORIZATION_FAILED
        runner = admin.new_user(*EVERY_ACL, runs)
        assert values(runner.kafka.fetch(topic, 0)) == [b'{"card":0}']
        admin.kafka.produced(topic, CLEAR)
        assert runner.kafka.fetch(topic, 1).error_code == E.TOPIC_AUTHORIZATION_FAILED


def test_dead_letter_holds_no_copy_of_a_masked_record(owner):
    name = queue(owner.kafka, CLEAR, name=fresh("masked"))
    assert copies(reject_all(owner.kafka, name)) == ["masked"]


def test_records_over_http_and_cache_entries_are_masked(owner, analyst):
    topic, hidden = filled(owner, "cache.keyed"), filled(owner, "cache.masked")
    for caller, expected in (owner, CLEAR), (analyst, MASKED):
        assert over_http(caller, topic) == [cache_entry(caller, topic).text] == [expected]
    assert [cache_entry(caller, hidden).status for caller in (owner, analyst)] == [200, 403]


def test_console_search_applies_the_masks_of_the_viewer_and_of_the_chosen_reader(owner, analyst):
    topic, text = filled(owner), CANARY.decode()
    unmasked, masked = Visitor(owner.web), Visitor(analyst.web)
    assert unmasked.found(topic, text=text) == masked.found(topic, text="****") == [(0, 0)]
    assert not masked.found(topic, text=text)
    assert not masked.found(topic, text=text, member=f"user:{owner.name}")
    assert not unmasked.found(topic, text=text, member=f"user:{analyst.name}")


def test_dry_run_without_rules_keeps_the_callers_masks(owner, analyst):
    trial = {"topic": filled(owner), "rules": [], "as": f"user:{owner.name}"}
    assert CANARY.decode() in str(owner.do("POST", "/v1/rules/test", trial))
    assert CANARY.decode() not in str(analyst.do("POST", "/v1/rules/test", trial))


def test_consent_for_a_bridge_lifts_only_masks_that_its_giver_may_lift(analyst):
    consent = {"name": "copy", "topics": ["masked*"]}
    assert analyst.web.post("/v1/bridge-consents", consent | {"unmask": ["masked"]}).status == 403
    analyst.do("POST", "/v1/bridge-consents", consent)


@pytest.mark.parametrize("lifted", [[], ["masked"]])
def test_bridge_is_refused_a_masked_topic_unless_its_consent_lifts_the_mask(owner, lifted):
    topic, kind = filled(owner), m.DescribeConfigsRequest
    terms = kind.DescribeConfigsResource(resource_type=2, resource_name=topic, configuration_keys=[TERMS_KEY])
    with Client(owner.allow_bridge(unmask=lifted)) as bridge:
        [answer] = sharing.ask(bridge, kind(resources=[terms])).results
        assert answer.error_code == 0
        assert any(each.name == REFUSAL_KEY for each in answer.configs) == (not lifted)
        assert not bridge.fetch(topic, 0).records, "this reader has not agreed to keep the masks"


def test_consent_that_lifts_masks_does_not_share_the_secret_of_tokens(owner):
    kind = m.DescribeConfigsRequest
    secret = kind.DescribeConfigsResource(
        resource_type=2, resource_name=BRIDGE_RESOURCE, configuration_keys=[MASK_SECRET_KEY]
    )
    with Client(owner.allow_bridge(unmask=["*"])) as bridge:
        [answer] = sharing.ask(bridge, kind(resources=[secret])).results
    assert (answer.error_code, answer.configs) == (E.POLICY_VIOLATION, [])


def test_new_tag_in_a_schema_masks_the_records_that_are_stored(owner, analyst):
    topic = owner.kafka.create_topic(fresh("tagged"))

    def register(*tags):
        fields = [{"name": "card", "type": "string", "confluent:tags": tags}]
        schema = json.dumps({"type": "record", "name": "Order", "fields": fields})
        return owner.do("POST", f"/registry/subjects/{topic}-value/versions", {"schema": schema})["id"]

    prefix = b"\0" + register().to_bytes(4) + b"\x08"
    owner.kafka.produced(topic, prefix + b"4111")
    assert analyst.kafka.values(topic) == [prefix + b"4111"]
    register("PCI")
    assert analyst.kafka.values(topic) == [prefix + b"****"]


def test_mask_on_write_applies_to_every_produce_from_its_creation_on(owner):
    """The mask comes when the connection is on the fast path."""
    client, topic = owner.kafka, owner.kafka.create_topic(fresh("late"))
    for _ in range(3):
        client.produced(topic, CLEAR)
    add_mask(owner, topic, when="write")
    for codec in 0, 0, 0, 1:
        client.produced(topic, CLEAR, codec=codec)
    producer_id, epoch = client.producer_id()
    client.produced(topic, CLEAR, producer_id=producer_id, producer_epoch=epoch, base_sequence=0)
    owner.do("POST", f"/rest/topics/{topic}/records", json.loads(CLEAR))
    assert client.produce(topic, batch(CLEAR, DAMAGED[0])).error_code == E.INVALID_RECORD
    assert list(map(json.loads, client.values(topic, 3))) == [json.loads(MASKED)] * 6


def test_import_has_the_exporters_masks_unless_a_holder_of_unmask_exports_without_them(admins):
    """The importer may lift its own rules, which have the same names."""
    acme, zeta = admins["acme/prod"], admins["zeta/prod"]
    alias = acme.share(topic := filled(acme, "cache.masked"), zeta)
    export = {"topic": topic, "to": "zeta/prod", "unmask": ["masked"]}
    assert acme.new_user(*EVERY_ACL).web.post("/v1/exports", export).status == 403
    assert cache_entry(zeta, alias).status == 403
    for lifted, expected in ([], MASKED), (["masked"], CLEAR), (["keyed"], MASKED):
        acme.do("POST", "/v1/exports", export | {"unmask": lifted})
        assert zeta.kafka.values(alias) == over_http(zeta, alias) == [expected]


def test_importers_mask_covers_its_import_unless_the_reader_may_lift_it(admins):
    acme, zeta = admins["acme/prod"], admins["zeta/prod"]
    add_mask(zeta, alias := acme.share(topic := filled(acme, "own"), zeta))
    assert zeta.new_user(*EVERY_ACL).kafka.values(alias) == [MASKED]
    assert zeta.kafka.values(alias) == acme.new_user(*EVERY_ACL).kafka.values(topic) == [CLEAR]


def test_each_tenant_has_its_own_masks_and_tokens(admins):
    keys = set()
    for admin in admins.values():
        add_mask(admin, topic := filled(admin, "own"))
        [record] = read_all(admin.new_user(*EVERY_ACL).kafka.fetch(topic, 0).records)
        assert record.value == MASKED
        keys.add(record.key)
    assert len(keys - {b"key"}) == len(admins)
