"""No way of reading gives a masked reader the canary, and each finds it without the mask."""

import json
from base64 import b64decode
from datetime import timedelta
from types import SimpleNamespace

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven.protocol.api import APIS, ApiKey
from rivven.records.batch import iterate_batches
from rivven.types import Operation, ResourceType
from rivven_client.failures import ClientFailed
from tests.conformance import sharing
from tests.conformance.client import Client, fetch_request, fresh, read_all
from tests.conformance.web import web_of
from tests.console.visitor import Visitor
from tests.features.caches.web import web
from tests.features.data_rules.canary import (
    CANARY,
    CARDS,
    DAMAGED,
    assert_told_nowhere,
    holds_canary,
    make_reader,
    masked_order,
    order,
    plant,
    planted_batch,
)
from tests.shipped import on_disk, trail
from tests.shipped.broker import ShippedBroker
from tests.shipped.connection import Account
from tests.shipped.registry import RegistryHttp, record
from tests.shipped.tenants import admin_of, make_tenant
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def mask(name, topic, **config):
    return {"name": name, "topics": [topic], "type": "MaskField", "config": {"fields": ["card"], **config}}


RULES = [
    CARDS,
    mask("values", "cache.keys-*", key="clear"),
    mask("stored", "cache.stored-*", when="write"),
    mask("stored-values", "cache.kept-*", when="write", key="clear"),
    mask("tokens", "long-*", mask_patterns={"card": "{token}"}),
    mask("tags", "tagged-*", fields=[], tags=["PCI"]),
]


@pytest.fixture(scope="module")
def w(tmp_path_factory):
    """The analyst is masked, and billing may lift the mask `cards`."""
    with ShippedBroker(tmp_path_factory.mktemp("canary")).unharmed() as broker:
        with admin_of(broker) as admin, Client(broker.connection()) as owner:
            admin.apply_data_rules(RULES)
            assert not (broker.data / "mask-token.key").exists()
            accounts = make_reader(owner, admin), make_reader(owner, admin, unmask=True)
            topic = owner.create_topic(fresh("masked"))
            with (
                Client(broker.connection(account=accounts[0])) as analyst,
                Client(broker.connection(account=accounts[1])) as billing,
            ):
                made = SimpleNamespace(
                    broker=broker, admin=admin, owner=owner, accounts=accounts, topic=topic
                )
                made.analyst, made.billing, made.planted = analyst, billing, plant(owner, topic)
                yield made
        assert_told_nowhere(broker)


def offsets_and_values(records):
    return [(record.offset, record.value) for record in read_all(records)]


@pytest.mark.parametrize("version", range(APIS[ApiKey.FETCH].min, APIS[ApiKey.FETCH].max + 1))
def test_every_fetch_version_returns_masked_records_to_a_masked_reader(w, version):
    control = w.owner.create_topic()
    assert w.owner.produce(control, planted_batch([order(0)], codec=1)).error_code == 0

    def fetched(client, topic):
        entry = client.fetch(topic, 0, version=version, topic_id=client.topic_id(topic), replica_id=1)
        assert entry.error_code == 0
        return entry.records

    clear, masked = fetched(w.billing, w.topic), fetched(w.analyst, w.topic)
    assert holds_canary(fetched(w.analyst, control)) and holds_canary(clear)
    assert not holds_canary(masked)
    assert offsets_and_values(masked) == w.planted.shown
    [(key, headers)] = {(record.key, tuple(record.headers)) for record in read_all(masked)}
    assert len(key) == 26 and headers == (("trace", b"t"),)
    for (_, given), (_, stored) in zip(
        *(iterate_batches(bytes(each)) for each in (masked, clear)), strict=True
    ):
        assert (given.base_offset, given.last_offset) == (stored.base_offset, stored.last_offset)
        assert given.codec == (stored.codec if given.record_count else 0)


def test_withheld_and_unmasked_reads_are_audited_but_masked_reads_are_not_denials(w):
    topic, metric = w.owner.create_topic(fresh("masked")), 'rivven_rule_records_total{result="withheld"'
    planted, before = plant(w.owner, topic), w.broker.metric(metric, required=False)
    for client in (w.analyst, w.billing):
        client.fetch(topic, 0)
    assert w.broker.metric(metric) - before == planted.withheld
    analyst, billing = (f"user:{account.user}" for account in w.accounts)
    [event] = trail.wait_for(
        w.broker, lambda e: (e["action"], e["resource"]) == ("withhold", f"topic:{topic}")
    )
    assert (event["principal"], event["details"]) == (analyst, {"rule": "cards", "count": planted.withheld})
    [read] = trail.wait_for(w.broker, lambda e: (e["action"], e["resource"]) == ("unmask", f"topic:{topic}"))
    assert (read["principal"], read["details"]) == (billing, {"rule": "cards", "count": 1})
    decided = ("authorization", "unmask", billing)
    used = trail.wait_for(w.broker, lambda e: (e["event_type"], e["action"], e["principal"]) == decided)
    assert {(each["resource"], each["result"]) for each in used} == {("rule:cards", "allowed")}
    assert not [e for e in trail.events(w.broker) if (e["action"], e["principal"]) == ("unmask", analyst)]


def test_batch_damaged_on_disk_is_withheld_from_a_masked_reader(w):
    topic = w.owner.create_topic(fresh("masked"))
    for number in range(2):
        w.owner.produced(topic, order(number))
    [(path, content)] = on_disk.segments(w.broker.data, f"{w.owner.topic_id(topic)}-0")
    with path.open("r+b") as segment:
        segment.seek(content.index(b'"card"'))
        segment.write(b'"cart"')
    answer = w.analyst.fetch(topic, 0)
    assert answer.error_code == E.KAFKA_STORAGE_ERROR and not answer.records
    assert w.owner.delete_topic(topic) == 0


@pytest.mark.parametrize("change", ["a rule comes", "the right goes"])
@pytest.mark.parametrize("session", [False, True])
def test_mask_change_applies_to_a_fetch_that_is_already_waiting(w, change, session):
    """The third idle fetch of a connection is a prepared one."""
    account = make_reader(w.owner, w.admin, unmask=True)
    topic = w.owner.create_topic(fresh("late" if change == "a rule comes" else "masked"))
    with Client(w.broker.connection(account=account)) as reader:
        request = fetch_request(topic, 0, max_wait_ms=1, session_epoch=0 if session else -1)
        for _ in range(3):
            answer = reader.call(ApiKey.FETCH, 12, request)
            if session:
                request.session_id, request.topics = answer.session_id, []
                request.session_epoch += 1
        request.max_wait_ms = 60_000
        sent = reader.send(ApiKey.FETCH, 12, request)
        if change == "a rule comes":
            w.admin.apply_data_rules([*RULES, mask("late", topic)])
        else:
            w.admin.revoke(account.user, f"user:{account.user}")
        w.owner.produced(topic, order(1))
        entry = reader.receive(ApiKey.FETCH, 12, sent).responses[0].partitions[0]
    assert offsets_and_values(entry.records) == [(0, masked_order(1))]


def test_fetch_respects_its_size_limit_when_masks_enlarge_records(w):
    topic = w.owner.create_topic(fresh("long"))
    for _ in range(3):
        w.owner.produced(topic, *[b'{"card":"1"}'] * 50)
    stored = len(w.owner.fetch(topic, 0).records)
    assert len(read_all(w.analyst.fetch(topic, 0).records)) == 150
    for size in (1, stored):
        assert len(read_all(w.analyst.fetch(topic, 0, partition_max_bytes=size).records)) == 50
    assert (w.broker.data / "mask-token.key").exists()


def test_share_group_gets_masked_records_and_skips_withheld_ones(w):
    def member(client, topic):
        assert sharing.configure(w.owner, topic, auto_offset_reset="earliest") == 0
        return sharing.Sharer(client, topic)

    planted = plant(w.owner, topic := w.owner.create_topic(fresh("masked")))
    analyst = member(w.analyst, topic)
    assert analyst.wait() == [(value, 1) for _, value in planted.shown]
    entry = analyst.answer.responses[0].partitions[0]
    assert not holds_canary(entry.records)
    runs = [(run.first_offset, run.last_offset, sharing.ACCEPT) for run in entry.acquired_records]
    assert analyst.acknowledge(*runs) == 0
    end = len(planted.shown) + planted.withheld
    until(lambda: analyst.fetch() == [] and analyst.progress(w.owner) == (end, 0))
    plant(w.owner, topic := w.owner.create_topic(fresh("masked")))
    assert (order(0), 1) in member(w.billing, topic).wait()


def test_new_mask_rule_applies_to_a_share_fetch_that_is_already_waiting(w):
    topic = w.owner.create_topic(fresh("late"))
    assert sharing.configure(w.owner, topic, auto_offset_reset="earliest") == 0
    member = sharing.Sharer(w.analyst, topic)
    assert member.fetch() == []
    request = sharing.in_session(m.ShareFetchRequest, member.names, 1, max_records=1, max_wait_ms=60_000)
    sent = w.analyst.send(ApiKey.SHARE_FETCH, 2, request)
    w.admin.apply_data_rules([*RULES, mask("late", topic)])
    w.owner.produced(topic, order(1))
    assert sharing.acquired(w.analyst.receive(ApiKey.SHARE_FETCH, 2, sent)) == [(masked_order(1), 1)]


@pytest.mark.parametrize("newest_first", [False, True])
def test_console_and_its_search_hide_masked_values_from_a_masked_reader(w, newest_first):
    analyst, billing = (Visitor(web_of(w.broker).as_user(account)) for account in w.accounts)
    for wanted in ({"text": CANARY.decode()}, {"key": CANARY.decode()}):
        assert billing.found(w.topic, newest_first=newest_first, **wanted)
        assert not analyst.found(w.topic, newest_first=newest_first, **wanted)
    pages = list(analyst.pages(w.topic, newest_first=newest_first))
    offsets = sorted(item["offset"] for page in pages for item in page["items"])
    assert offsets == [offset for offset, _ in w.planted.shown]

    def whole(visitor):
        [item] = next(visitor.pages(w.topic, whole=True, newest_first=False))["items"]
        return b"".join(texts_of(item))

    assert CANARY in whole(billing)
    assert CANARY not in whole(analyst) + b"".join(texts_of(pages))


def texts_of(answer):
    """Each text of a JSON answer, and what it says if it is base64."""
    if isinstance(answer, str):
        yield answer.encode()
        try:
            yield b64decode(answer, validate=True)
        except ValueError:
            return
    elif isinstance(answer, dict | list):
        for part in answer.values() if isinstance(answer, dict) else answer:
            yield from texts_of(part)


# -- caches --------------------------------------------------------------------------------------------------


def cache_of(w, kind):
    w.admin.create_cache(name := fresh(kind), timedelta(hours=1), partitions=1)
    return f"/v1/caches/{name}/"


def test_masked_reader_cannot_get_or_detect_a_cache_entry_by_its_clear_key(w):
    cache = cache_of(w, "masked")
    with (
        web(w.broker) as owner,
        web(w.broker, w.accounts[0]) as analyst,
        web(w.broker, w.accounts[1]) as billing,
    ):
        assert owner.put(cache + "ann", content=order(1)).status_code == 204
        assert billing.get(cache + "ann").content == order(1)
        there, absent = analyst.get(cache + "ann"), analyst.get(cache + "bob")
    assert there.status_code == absent.status_code == 403 and CANARY not in there.content
    assert there.json()["detail"] == absent.json()["detail"]


@pytest.mark.parametrize("kind", ["keys", "kept"])
def test_cache_get_with_clear_keys_returns_masked_values_and_entries_expire(w, kind):
    cache = cache_of(w, kind)
    with web(w.broker) as owner, web(w.broker, w.accounts[0]) as analyst:
        for key, ttl in (("ann", "1h"), ("bob", "1ms")):
            assert owner.put(f"{cache}{key}?ttl={ttl}", content=order(1)).status_code == 204
        assert analyst.get(cache + "ann").content == masked_order(1)
        assert owner.get(cache + "ann").content == (order(1) if kind == "keys" else masked_order(1))
        until(lambda: analyst.get(cache + "bob").status_code == 404)
        assert owner.put(cache + "ann", content=DAMAGED[0]).is_success == (kind == "keys")
        assert CANARY not in analyst.get(cache + "ann").content


def test_cache_refuses_requests_when_a_mask_would_tokenize_its_keys(w):
    at = cache_of(w, "stored") + "ann"
    with web(w.broker) as owner:
        for answer in (owner.put(at, content=order(1)), owner.get(at), owner.delete(at)):
            assert answer.status_code == 409 and "key: clear" in answer.json()["detail"]


# -- schemas -------------------------------------------------------------------------------------------------


def register(http, subject, name="Order", tags=()):
    """The prefix of an Avro record with two texts, of which `card` has the tags."""
    fields = [{"name": "shop", "type": "string"}, {"name": "card", "type": "string", "confluent:tags": tags}]
    schema = json.dumps({"type": "record", "name": name, "fields": fields})
    answer = http.post(f"/registry/subjects/{subject}/versions", json={"schema": schema})
    return b"\0" + answer.raise_for_status().json()["id"].to_bytes(4)


def avro(prefix, card=CANARY):
    return prefix + b"\x02a" + bytes([2 * len(card)]) + card


def test_mask_uses_the_tags_of_all_schema_versions_and_withholds_records_of_other_subjects(w):
    subject = f"{(topic := w.owner.create_topic(fresh('tagged')))}-value"
    with web(w.broker) as http:
        plain, foreign = register(http, subject), register(http, fresh("other"), "Other")
        w.owner.produced(topic, avro(plain), avro(foreign), order(1))
        assert w.analyst.values(topic) == [avro(plain)]
        tagged = register(http, subject, tags=["PCI"])
        w.owner.produced(topic, avro(tagged), codec=1)
        expected = [avro(plain, b"****"), avro(tagged, b"****")]
        assert w.analyst.values(topic) == expected
        http.delete(f"/registry/subjects/{subject}/versions/2").raise_for_status()
        assert w.analyst.values(topic) == expected


# -- imported topics -----------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def shared(w):
    acme, zeta = make_tenant(w.broker, "acme", ("prod", "dev")), make_tenant(w.broker, "zeta")
    with (
        acme.admin() as exporter,
        zeta.admin() as importer,
        Client(acme.connection()) as owner,
        Client(zeta.connection()) as reader,
    ):
        exporter.apply_data_rules(RULES)
        importer.apply_data_rules([CARDS | {"topics": ["*"], "config": {"fields": ["n"]}}])

        def share(topic):
            exporter.export_topic(topic, to="zeta/prod")
            return importer.import_topic(f"acme/prod/{topic}", alias=fresh("partner"))["alias"]

        yield SimpleNamespace(
            acme=acme, zeta=zeta, exporter=exporter, owner=owner, reader=reader, share=share
        )


def test_imported_topic_has_the_exporters_masks_until_the_export_lifts_them(w, shared):
    """The reader administers its namespace, and so may lift its own rule of the same name."""
    planted = plant(shared.owner, topic := shared.owner.create_topic(fresh("masked")))
    alias = shared.share(topic)
    records = shared.reader.fetch(alias, 0).records
    assert not holds_canary(records)
    assert offsets_and_values(records) == planted.shown
    shared.acme.rivven("topic", "export", topic, "--to", "zeta/prod", "--unmask", "cards", check=True)
    assert [each["unmask"] for each in shared.exporter.exports() if each["topic"] == topic] == [["cards"]]
    assert shared.reader.values(alias)[0] == order(0)
    [event] = trail.wait_for(w.broker, lambda e: (e["action"], e["resource"]) == ("unmask", f"topic:{topic}"))
    assert (event["tenant"], event["principal"]) == ("acme", "namespace:zeta/prod")
    shared.exporter.export_topic(topic, to="zeta/prod")
    assert not holds_canary(shared.reader.fetch(alias, 0).records)


def test_only_a_holder_of_unmask_can_export_a_topic_with_its_masks_lifted(w, shared):
    topic = shared.owner.create_topic(fresh("masked"))
    with Client(shared.acme.connection()) as client:
        user = client.create_user()
        client.allow(user.user, Operation.ALTER, ResourceType.CLUSTER, "kafka-cluster")
        client.allow(user.user, Operation.READ, ResourceType.TOPIC, topic)
    with admin_of(w.broker, Account(f"{user.user}@acme/prod", user.password)) as admin:
        with pytest.raises(ClientFailed, match=r"AUTHORIZATION_FAILED|not allowed|not authori"):
            admin.export_topic(topic, to="zeta/prod", unmask=["cards"])
        assert admin.export_topic(topic, to="zeta/prod")["unmask"] == []


def test_masks_on_an_imported_topic_resolve_schema_ids_in_the_exporters_registry(w, shared):
    topic = shared.owner.create_topic(fresh("tagged"))
    alias = shared.share(topic)
    with web(w.broker, shared.acme.account()) as acme:
        prefix = register(acme, f"{topic}-value", tags=["PCI"])
    with RegistryHttp(w.broker, shared.zeta.account()) as zeta:
        assert zeta.import_schema("own-value", record("shop", "card"), int.from_bytes(prefix))["id"]
    shared.owner.produced(topic, avro(prefix))
    assert shared.reader.values(alias) == [avro(prefix, b"****")]


def test_mask_tokens_are_equal_within_a_tenant_and_differ_across_tenants(w, shared):
    def token(owner, reader, name=lambda topic: topic):
        owner.produced(topic := owner.create_topic(fresh("masked")), order(1), keys=[CANARY])
        return read_all(reader.fetch(name(topic), 0).records)[0].key

    root, acme = token(w.owner, w.analyst), token(shared.owner, shared.reader, shared.share)
    assert root == token(w.owner, w.analyst) != acme == token(shared.owner, shared.reader, shared.share)


def test_lost_mask_token_secret_is_not_replaced_until_it_is_rotated(w):
    """It restarts the broker, so it comes last."""

    def fetched():
        with Client(w.broker.connection(account=w.accounts[0])) as analyst:
            return analyst.fetch(w.topic, 0)

    token = read_all(fetched().records)[0].key
    w.broker.restart()
    assert read_all(fetched().records)[0].key == token
    w.broker.stop()
    (w.broker.data / "mask-token.key").unlink()
    w.broker.start()
    entry = fetched()
    assert (entry.error_code, bytes(entry.records)) == (E.KAFKA_STORAGE_ERROR, b"")
    w.broker.logs("rivven keys rotate --secret mask-token")
    assert web_of(w.broker).post("/v1/keys/secrets/mask-token/rotate", None).status == 201
    assert read_all(fetched().records)[0].key not in (token, CANARY)
