"""Which records name a person, and how a plan becomes orders."""

import json
from array import array
from decimal import Decimal
from types import SimpleNamespace
from uuid import UUID

import pytest

from rivven_client import ClientFailed, FailureKind, OutcomeUnknown, People
from rivven_client.erasure.calls import submit_orders
from rivven_client.erasure.decoding import SubjectDecoder, Unsearchable
from rivven_client.erasure.matching import RecordMatcher
from rivven_client.erasure.plan import ErasureFindings
from rivven_client.erasure.search_results import PartitionMatches, TopicMatches
from rivven_client.failures import WrongArgument
from rivven_client.formats.schema_ids import encode_schema_id
from rivven_client.records import UNREADABLE

ID = UUID("c0ffee00-89ab-cdef-0123-456789abcdef")


def matches(key=None, value=None, carried=(), **people):
    """Records without schemas need no connection."""
    return RecordMatcher(None, "t", People(**people), None, "").matches(key, value, carried)


@pytest.mark.parametrize(
    ("path", "yes", "no"),
    [
        ("id", '{"id": 4711}', '{"id": 47110, "x": 4711}'),
        ("id", '{"id": "4711"}', '{"id": "04711"}'),
        ("id", '{"id": 4.711e3}', '{"id": 4711.5}'),
        ("id", '{"id": "\\u0034711"}', '{"id": 4711e999999999}'),
        ("id", '{"id": 4711, "id": 1}', '{"id": null, "ids": 4711}'),
        ("id", '[{"id": [1, 4711], "x": NaN}]', "4711"),
        ("id", '{"id": {"long": 4711}}', '{"id": {"visits": 4711}}'),
        ("a.id", '{"a": [{"id": 1}, {"id": 4711}]}', '{"b": {"a": {"id": 4711}}}'),
        ("a.id", '{"a.id": 4711}', '{"a": 4711}'),
        ("a.id", '{"a": "{\\"id\\": 4711}"}', '{"a": "{4711"}'),
        ("$.a[*].id", '{"a": [{"id": 4711}]}', '{"a": [{"x": 4711}]}'),
        ("/a/*/id", '{"a": {"x": {"id": 4711}}}', '{"a": {"id": 4711}}'),
        ("a.~", '{"a": {"4711": 1}}', '{"a": {"1": 4711}}'),
        (".", '"4711"', '{"id": 4711}'),
    ],
)
def test_erasure_matches_json_fields_in_every_text_encoding(path, yes, no):
    for encoding in "utf-8", "utf-8-sig", "utf-16":
        assert matches(value=yes.encode(encoding), fields={path: [4711]})
        assert not matches(value=no.encode(encoding), fields={path: ["4711"]})


def test_erasure_matches_numbers_exactly():
    large = 2**70 + 1
    assert matches(value=b'{"id": %d}' % large, fields={"id": [large]})
    assert not matches(value=b'{"id": %d}' % (large - 1), fields={"id": [large]})
    [place] = People(keys=[1, 2**53, ID, "Zoe\u0308", "None"]).places
    assert all(map(place.named_by, (1.0, Decimal("1.00"), 2**53, ID, str(ID).upper(), "Zoë")))
    assert not any(map(place.named_by, (True, None, float(2**53), float("nan"), "zoë", "", b"")))


def test_erasure_matches_keys_and_headers_in_text_and_binary_form():
    for content in (
        b"4711",
        b'"4711"',
        (4711).to_bytes(8),
        (4711).to_bytes(4),
        ID.bytes,
        (-5).to_bytes(8, signed=True),
    ):
        assert matches(content, keys=[4711, ID, -5])
        assert matches(carried=[("who", content), ("who", b"1")], headers={"who": [4711, ID, -5]})
    assert matches(b'{"schema": {}, "payload": {"id": 4711}}', keys=[4711])
    assert not any(
        matches(key, b"4711", keys=[4711]) for key in (None, b"", b" ", b"47110", b'{"a": 4711, "b": 1}')
    )


def test_erasure_search_raises_on_unsearchable_data_unless_another_part_of_the_record_matches():
    for value in b"4711;Ann", b'{"id": "\xff"}', b"[" * 100_000:
        with pytest.raises(Unsearchable):
            matches(value=value, fields={"id": [4711]})
        assert matches(b"4711", value, keys=[4711], fields={"id": [4711]})
    with pytest.raises(Unsearchable, match="header"):
        matches(carried=UNREADABLE, headers={"who": [4711]})
    with pytest.raises(Unsearchable, match="binary number"):
        matches(b"4611", keys=[int.from_bytes(b"4611")])


@pytest.mark.parametrize("flaw", [{"precision": None}, {"precision": "9"}, {"scale": 127}])
def test_erasure_search_does_not_pass_over_a_wrongly_declared_decimal(flaw, monkeypatch):
    def search(**declared):
        kind = {"type": "bytes", "logicalType": "decimal", "precision": 9} | declared
        schema = {"type": "record", "name": "Order", "fields": [{"name": "id", "type": kind}]}
        monkeypatch.setattr(SubjectDecoder, "_fetch", lambda *_: ("AVRO", json.dumps(schema), []))
        return matches(value=encode_schema_id(7) + b"\4" + (4711).to_bytes(2), fields={"id": [4711]})

    monkeypatch.setattr(SubjectDecoder, "_versions", [])
    monkeypatch.setattr(SubjectDecoder, "expects", lambda *_: True)
    assert search()
    with pytest.raises(Unsearchable, match="cannot be read with schema 7"):
        search(**flaw)


@pytest.mark.parametrize(
    "people", [{}, {"keys": "4711"}, {"keys": [""]}, {"fields": {"id": []}}, {"keys": [None]}]
)
def test_erasure_selector_without_any_identifier_is_refused(people):
    with pytest.raises(WrongArgument):
        People(**people)


def test_erasure_ticket_containing_a_persons_identifier_is_refused():
    people = People(keys=[7, "Ann@example.com", ID])
    people.check_ticket("GDPR-17")
    for ticket in "GDPR-7", "for ann@EXAMPLE.com", ID.hex:
        with pytest.raises(WrongArgument):
            people.check_ticket(ticket)


@pytest.mark.parametrize(
    ("identifier", "ticket"),
    [
        ("ann.lee@example.com", "ann.lee%40example.com"),
        ("ann.lee@example.com", "https://desk/?next=%2Fu%2Fann%252Elee%2540example.com"),
        ("ann.lee@example.com", "ann.lee&#64;example.com"),
        ("ann.lee@example.com", "ann.lee\uff20example.com"),
        ("Zoë Day", "q=Zo%C3%AB+Day"),
        ("+491701234567", "call of +49 170 1234567"),
        ("4711", "customer 4.711"),
    ],
)
def test_erasure_ticket_with_an_escaped_or_regrouped_identifier_is_refused(identifier, ticket):
    people = People(keys=[identifier])
    people.check_ticket("GDPR-17, 100% done & filed 2026-01-17")
    with pytest.raises(WrongArgument, match="the ticket contains an identifier"):
        people.check_ticket(ticket)


def plan_of(topics, partitions, count):
    numbers = array("q", range(2**62, 2**62 + count))
    parts = {n: PartitionMatches(2**62, 2**63 - 1) for n in range(partitions)}
    parts[0] = PartitionMatches(2**62, 2**63 - 1, numbers, numbers)
    found = [TopicMatches(f"t{n}", str(ID), False, parts) for n in range(topics)]
    return ErasureFindings(People(keys=["ann"]), "stop", found, copies=["a copy"] * 60)


@pytest.mark.parametrize(
    ("size", "orders"), [((1, 3, 20_000), 1), ((2, 3, 15_000), 2), ((101, 1, 1), 2), ((1, 5_001, 20_000), 5)]
)
def test_erasure_plan_is_split_into_orders_within_the_brokers_limits_without_loss(size, orders):
    plan = plan_of(*size)
    bodies, listed, covered = list(plan.bodies("")), [], set()
    for body in bodies:
        parts = [(topic["topic"], part) for topic in body["topics"] for part in topic["partitions"]]
        own = [(name, offset) for name, part in parts for offset in part["offsets"]]
        assert len(own) <= 20_000 and len(parts) <= 5_000 and len(body["topics"]) <= 100
        assert len(json.dumps(body)) < 1 << 20 and len(body["copies"]) == 50
        listed += own
        covered |= {(name, part["partition"]) for name, part in parts}
    assert (len(bodies), len(listed), len(set(listed))) == (orders, plan.records, plan.records)
    assert len(covered) == size[0] * size[1]
    assert [body["id"] for body in plan.bodies("")] == [body["id"] for body in bodies]


def test_erasure_order_is_retried_after_a_lost_answer_and_a_refusal_lists_placed_orders():
    plan, sent = plan_of(101, 1, 1), []

    def post(_path, body):
        sent.append(body["id"])
        if len(sent) != 2:
            raise OutcomeUnknown("silence") if len(sent) == 1 else ClientFailed("no room", FailureKind.BUSY)
        return {"id": body["id"], "records": 100}

    with pytest.raises(ClientFailed, match="no room; only 100 of 101 records are ordered") as failed:
        list(submit_orders(SimpleNamespace(post=post), plan, ""))
    assert sent[0] == sent[1] != sent[2] and sent[0] in failed.value.reason
