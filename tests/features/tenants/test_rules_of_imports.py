"""What an importing namespace sets on an alias: its masks on read in every way of reading, and all else."""

import json
from types import SimpleNamespace

import pytest

from rivven.cluster.metadata.tenants.realms import NESTED
from rivven.cluster.metadata.topic_settings import KNOWN
from rivven.errors import ErrorCode as E
from rivven.rules.outcomes import MARKED_READER, WITHHELD_HEADER
from rivven.types import Operation, Permission, ResourceType
from rivven_client.failures import ClientFailed
from tests.conformance import sharing
from tests.conformance.client import fresh, read_all
from tests.conformance.transactional import worst
from tests.console.visitor import Visitor
from tests.features.data_rules.ways import ON_READ, SAMPLES, kinds_in_the_code
from tests.features.dead_letters.queues import copies, reject_all
from tests.features.tenants.clients import alter, first, subscribed
from tests.promises.neighbours import callers, small_broker
from tests.shipped import erasures, trail
from tests.shipped.registry import RegistryHttp, record
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

DENIED = E.TOPIC_AUTHORIZATION_FAILED
CARD, EMAIL = b"4111-1111-1111-1111", b"ann@example.com"
ORDER = b'{"card":"%s","email":"%s"}' % (CARD, EMAIL)
NO_CARD = ORDER.replace(CARD, b"****")
NEITHER = NO_CARD.replace(EMAIL, b"****")


@pytest.fixture(scope="module")
def w(tmp_path_factory):
    """The administrators of both namespaces, and `bob`, who has every right of the importer but `unmask`."""
    with small_broker(tmp_path_factory.mktemp("broker")).unharmed() as broker:
        accounts = [make_tenant(broker, name).account() for name in ("shop", "partner")]
        with callers(broker, *accounts) as made:
            owner, importer = made.values()
            yield SimpleNamespace(broker=broker, owner=owner, importer=importer, bob=reader_of(importer))


def reader_of(namespace):
    every = [(Operation.ALL, kind, "*") for kind in (ResourceType.TOPIC, ResourceType.GROUP)]
    return namespace.new_user(*every, (Operation.ALL, ResourceType.CLUSTER, "kafka-cluster"))


def shared(w, *values, prefix="t"):
    """Returns a topic of the owner with these values, and its alias."""
    settings = {"cleanup_policy": "compact,delete"} if prefix.startswith("cache.") else {}
    topic = w.owner.kafka.create_topic(fresh(prefix), **settings)
    w.owner.kafka.produced(topic, *values, keys=[b"key"] * len(values))
    return topic, w.owner.share(topic, w.importer)


def rule(name, topic, kind="MaskField", **config):
    return {"name": name, "topics": [topic], "type": kind, "config": config}


def add_rule(caller, *arguments, **config):
    """Returns the warnings."""
    with admin_of(caller.broker, caller.account) as admin:
        return admin.add_data_rules([rule(*arguments, **config)])["warnings"]


def masked_by_both(w, prefix="t", **config):
    """The owner masks the card and the importer the address, each with a rule named after its topic."""
    topic, alias = shared(w, ORDER, prefix=prefix)
    add_rule(w.owner, f"owners-{topic}", topic, fields=["card"], **config)
    add_rule(w.importer, f"importers-{topic}", f"{alias[:-3]}*", fields=["email"], **config)
    return topic, alias


def test_importers_mask_applies_to_consumers_share_groups_http_and_caches(w):
    topic, alias = masked_by_both(w, "cache.t", key="clear")
    for reader, expected in (w.bob, NEITHER), (w.importer, NO_CARD):
        with subscribed(w.broker.connection(account=reader.account), fresh("g"), alias) as consumer:
            assert first(consumer) == (alias, expected)
        group = fresh("g")
        assert sharing.configure(w.importer.kafka, group, auto_offset_reset="earliest") == 0
        member = sharing.Sharer(reader.kafka, alias, group)
        member.wait()
        [entry] = member.answer.responses[0].partitions
        assert [each.value for each in read_all(entry.records)] == [expected]
        page = reader.do("GET", f"/rest/topics/{alias}/records?from=earliest")
        assert [each["value"].encode() for each in page["records"]] == [expected]
        assert reader.web.get(f"/v1/caches/{alias.removeprefix('cache.')}/key").text == expected
    assert w.owner.kafka.values(topic) == [ORDER]
    assert reader_of(w.owner).kafka.values(topic) == [NO_CARD]


def test_console_shows_the_importers_masks_and_views_an_import_as_another_reader(w):
    topic, alias = masked_by_both(w)
    admin, bob, text = Visitor(w.importer.web), Visitor(w.bob.web), EMAIL.decode()
    assert admin.found(alias, text=text) == [(0, 0)]
    assert not bob.found(alias, text=text) and not bob.found(alias, text=text, member="user:alice")
    [page] = admin.pages(alias, text=text, member=f"user:{w.bob.name}")
    assert (page["items"], page["reader"]["masks"]) == ([], [f"importers-{topic}"])
    for visitor in admin, bob:
        shown = visitor.get(f"/topics/{alias}/rules")
        listed = [(each["name"], each["fields"], each["masks_caller"]) for each in shown["items"]]
        assert shown["imported"] and listed == [(f"importers-{topic}", [["email"]], visitor is bob)]


def test_rules_test_tries_the_importers_masks_on_what_the_owner_gives(w):
    topic, alias = masked_by_both(w)

    def tried(caller, **trial):
        found = caller.do("POST", "/v1/rules/test", {"topic": alias, **trial})
        assert f"owners-{topic}" not in json.dumps(found)
        return found["masked_by"], found["records"][0]["seen"]["value"].encode()

    assert tried(w.importer, **{"as": f"user:{w.bob.name}"}) == ([f"importers-{topic}"], NEITHER)
    assert tried(w.importer, **{"as": "user:alice"}) == tried(w.importer, rules=[]) == ([], NO_CARD)
    assert tried(w.importer, rules=[rule("new", "*", fields=["email"])]) == (["new"], NEITHER)
    assert tried(w.bob, rules=[]) == ([], NEITHER)


def test_masks_route_and_scan_say_who_reads_an_import_masked(w):
    _, alias = shared(w, ORDER)
    add_rule(w.importer, alias, alias, fields=["email"])
    for caller in w.importer, w.bob:
        scan = caller.do("GET", f"/v1/rules/scan/{alias}")
        assert scan["masked"] == caller.do("GET", f"/v1/topics/{alias}/masks")["on_read"] == (caller is w.bob)
        assert ("email" in [each["pattern"] for each in scan["findings"]]) == (caller is w.importer)


def test_queue_on_an_import_waits_at_the_importers_mask_and_its_letters_hold_no_copy(w):
    _, alias = shared(w, ORDER)
    made = rivven_as(w.broker, w.importer.account, "queue", "create", alias, check=True)
    assert "is imported" in made.stderr
    [warning] = add_rule(w.importer, alias, alias, fields=["email"])
    assert f"reaches the queue {alias}" in warning
    member = sharing.Sharer(w.bob.kafka, alias)
    assert until(lambda: member.fetch() or worst(member.answer)) == DENIED
    assert copies(reject_all(w.importer.kafka, alias)) == ["masked"]


def test_importers_mask_reads_the_owners_schemas_and_warns_of_a_field_that_they_lack(w):
    topic, alias = shared(w, b"{}")
    with RegistryHttp(w.broker, w.owner.account) as registry:
        tagged = {"name": "email", "type": "string", "confluent:tags": ["PII"]}
        prefix = b"\0" + registry.register(f"{topic}-value", record(tagged)).to_bytes(4)
        registry.register("secret-value", record("emial"))
    offset = w.owner.kafka.produced(topic, prefix + b"\x06ann")
    warnings = add_rule(w.importer, alias, alias, tags=["PII"], fields=["emial"], subjects=["secret-value"])
    assert any("emial" in each for each in warnings)
    assert w.bob.kafka.values(alias, offset) == [prefix + b"\x08****"]


def test_no_mask_or_right_of_the_importer_shows_what_the_owner_hides(w):
    """In one pass with the owner's pattern, the importer's mask would show the last four digits."""
    topic, alias = shared(w, b'{"note":"paid with %s"}' % CARD)
    add_rule(w.owner, topic, topic, patterns=["credit_card"])
    add_rule(w.importer, topic, alias, fields=["note"], mask_patterns={"note": "x{last4}"})
    assert w.bob.kafka.values(alias) == [b'{"note":"x****"}']
    assert w.importer.kafka.values(alias) == [b'{"note":"paid with ****"}']


def test_export_lifts_only_the_owners_mask_although_the_importers_has_its_name(w):
    topic, alias = shared(w, ORDER)
    add_rule(w.owner, topic, topic, fields=["card"])
    add_rule(w.importer, topic, alias, fields=["email"])
    w.owner.do("POST", "/v1/exports", {"topic": topic, "to": w.importer.realm, "unmask": [topic]})
    assert w.bob.kafka.values(alias) == [ORDER.replace(EMAIL, b"****")]


def test_importers_mask_makes_the_importers_tokens_and_not_the_owners(w):
    topic, alias = shared(w, ORDER)
    w.importer.kafka.produced(own := w.importer.kafka.create_topic(), ORDER, keys=[b"key"])
    for caller, name in (w.owner, topic), (w.importer, alias), (w.importer, own):
        add_rule(caller, name, name, fields=["email"], mask_patterns={"email": "{token}"})
    w.owner.do("POST", "/v1/exports", {"topic": topic, "to": w.importer.realm, "unmask": [topic]})
    owners, imported, importers = (
        read_all(reader.kafka.fetch(name, 0).records)[0]
        for reader, name in ((reader_of(w.owner), topic), (w.bob, alias), (w.bob, own))
    )
    assert (imported.key, imported.value) == (importers.key, importers.value)
    assert imported.key != owners.key and imported.value != owners.value


def test_each_side_hears_only_of_its_own_rules(w):
    topic, alias = masked_by_both(w, "cache.t")
    refused = w.importer.web.get(f"/v1/caches/{alias.removeprefix('cache.')}/key")
    assert refused.status == 403 and b"owners-" not in refused.text
    offset = w.owner.kafka.produced(topic, b"no JSON", keys=[b"key"])

    def audited(action, side):
        wanted = action, f"{side}-{topic}"
        events = trail.wait_for(w.broker, lambda e: (e["action"], e.get("details", {}).get("rule")) == wanted)
        return {(each["tenant"], each["resource"]) for each in events}

    w.importer.kafka.fetch(alias, offset)
    assert audited("withhold", "owners") == {("shop", f"topic:{topic}")}
    w.owner.do("POST", "/v1/exports", {"topic": topic, "to": w.importer.realm, "unmask": [f"owners-{topic}"]})
    w.bob.kafka.fetch(alias, offset)
    assert (
        audited("withhold", "importers") == audited("unmask", "importers") == {("partner", f"topic:{alias}")}
    )
    for event in trail.events(w.broker):
        others = {"shop": "importers-", "partner": "owners-"}.get(event.get("tenant"))
        assert not others or others not in json.dumps(event)


def test_transform_gets_the_placeholder_of_a_record_that_the_owners_mask_withholds(w, monkeypatch):
    topic, alias = masked_by_both(w)
    offset, mark = w.owner.kafka.produced(topic, b"no JSON"), "0123456789abcdef"
    monkeypatch.setattr("tests.conformance.wire.CLIENT_ID", MARKED_READER + mark)
    [found] = read_all(w.bob.kafka.fetch(alias, offset).records)
    assert (found.value, list(found.headers)) == (None, [(WITHHELD_HEADER, mark.encode())])


# -- all that a namespace can set on a topic -----------------------------------------------------------------

APPLIES, REFUSED, WARNED = "it applies", "it is refused", "it does not apply, and a warning says so"


def is_taken(caller, method, path, body=None):
    answer = caller.web.ask(method, path, body)
    assert answer.status < 300 or answer.status in (403, 404), answer.text
    return answer.status < 300


def applies_if(has_effect):
    return APPLIES if has_effect else "it is accepted and ignored"


def data_rule(kind):
    def attempt(w, alias):
        warnings = add_rule(w.importer, alias, alias, kind.split()[0], **SAMPLES[kind])
        if any("is imported" in each for each in warnings) and w.bob.kafka.values(alias) == [ORDER]:
            return WARNED
        return applies_if(CARD not in w.bob.kafka.values(alias)[0])

    return attempt


def route(method, path, body=lambda _w, _alias: None):
    return lambda w, alias: is_taken(w.importer, method, path.format(alias), body(w, alias)) or REFUSED


def topic_settings(w, alias):
    return {alter(w.importer.kafka, 2, alias, name, "1") for name in KNOWN} != {DENIED} or REFUSED


def acl(w, alias):
    user = reader_of(w.importer)
    w.importer.kafka.allow(user.name, Operation.READ, ResourceType.TOPIC, alias, permission=Permission.DENY)
    return applies_if(user.kafka.fetch(alias, 0).error_code == DENIED)


def role(w, alias):
    user = w.importer.new_user()
    assert user.kafka.fetch(alias, 0).error_code == DENIED
    with admin_of(w.broker, w.importer.account) as admin:
        admin.create_role(alias, {f"topic:{alias}": ["consume"]})
        admin.grant(alias, f"user:{user.name}")
    return applies_if(user.kafka.values(alias) == [ORDER])


def scope_of_a_token(w, alias):
    def reads(scope):
        with admin_of(w.broker, w.importer.account) as admin:
            token = admin.create_token(fresh("token"), scope=[f"topic:{scope}:consume"])["token"]
        try:
            return bool(api_of(w.broker, token=token).get(f"/v1/topics/{alias}/masks"))
        except ClientFailed:
            return False

    return applies_if(reads(alias) and not reads("other"))


def quota(w, alias):
    w.importer.do("POST", "/v1/quotas", {"entity": {"topic": alias}, "values": {"consumer_byte_rate": 1}})
    path = f"/rest/topics/{alias}/records?from=earliest"
    return applies_if(429 in (w.bob.web.get(path).status for _ in range(3)))


def schema(w, alias):
    with RegistryHttp(w.broker, w.importer.account) as registry:
        return registry.register(f"{alias}-value", record("card")) != "E40301" or REFUSED


def erasure(w, alias):
    erasures.let_erase(api_of(w.broker, w.importer.account), w.importer.name)
    order = {"id": "0" * 32, "topics": [erasures.searched(w.importer.kafka, alias, CARD)]}
    return is_taken(w.importer, "POST", "/v1/erasures", order) or REFUSED


def queue(w, alias):
    assert sharing.configure(w.importer.kafka, alias, auto_offset_reset="earliest", jobs_enable="true") == 0
    return applies_if(sharing.Sharer(w.bob.kafka, alias).wait())


SETTABLE = {
    "DataRules": {kind: (data_rule(kind), APPLIES if kind == ON_READ else WARNED) for kind in SAMPLES},
    "Acls": {"ACL": (acl, APPLIES)},
    "Roles": {"role": (role, APPLIES)},
    "Tokens": {"scope of a token": (scope_of_a_token, APPLIES)},
    "QuotaFamily": {"quota": (quota, APPLIES)},
    "Subjects": {"schema": (schema, REFUSED)},
    "Sharing": {
        "export": (route("POST", "/v1/exports", lambda _w, alias: {"topic": alias, "to": "x/y"}), REFUSED)
    },
    "Topics": {
        "settings": (topic_settings, REFUSED),
        "partitions": (route("PATCH", "/v1/topics/{}", lambda *_: {"partitions": 2}), REFUSED),
        "deletion": (route("DELETE", "/v1/topics/{}"), REFUSED),
    },
    "GroupConfigs": {"queue": (queue, APPLIES)},
    "ErasureOrders": {"erasure": (erasure, REFUSED)},
}
"""By the kind of metadata that holds it: how to set each thing on an alias, and what must come of that."""

ELSEWHERE = {"Transforms": "tests/features/transforms/test_deployments.py has imports as inputs."}
NAME_NO_TOPIC = [
    "ScramCredentials",
    "UserSettingsFamily",
    "Revocations",
    "IdpIssuers",
    "Marks",
    "WasmModules",
]


def test_each_thing_that_a_namespace_sets_on_an_import_applies_or_is_refused_or_warned_of(w):
    assert {family.__name__ for family in NESTED} <= {*SETTABLE, *ELSEWHERE, *NAME_NO_TOPIC}
    assert set(SETTABLE["DataRules"]) == set(kinds_in_the_code())
    things = {name: thing for family in SETTABLE.values() for name, thing in family.items()}
    found = {name: attempt(w, shared(w, ORDER)[1]) for name, (attempt, _) in things.items()}
    assert found == {name: expected for name, (_, expected) in things.items()}
