"""`rivven erase` from the search to the certificate, against the shipped broker."""

import io
import json
import sys
from base64 import b64encode
from hashlib import sha256
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from rivven_cli.exits import Exit
from rivven_client import People, Refused, Unavailable
from rivven_client.admin import rest
from rivven_client.admin.topics import alter_topic
from rivven_client.erasure import tombstones
from rivven_client.erasure.tombstones import TombstoneRun
from tests.conformance.client import fresh, now_ms
from tests.features.bridges.sites import Site
from tests.features.data_rules.masks import mask
from tests.features.erasure.desk import desk_in
from tests.shipped.on_disk import holding
from tests.shipped.registry import user_with
from tests.shipped.tenants import make_tenant, rivven_as

pytestmark = pytest.mark.slow

ERASABLE = {"erasure.enable": "true"}
COMPACTED = ERASABLE | {"cleanup.policy": "compact", "delete.retention.ms": "0"}


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    with desk_in(tmp_path_factory.mktemp("erase"), {"erasure.wait.ms": 0}) as desk:
        desk.admin.create_role("erasers", {"topic:*": ["erase"]})
        desk.admin.grant("erasers", f"user:{desk.broker.admin.user}")
        yield desk


@pytest.fixture
def rivven(desk, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return desk.typist(capsys)


def reaches(desk, order, state):
    desk.broker.until(lambda: desk.admin.erasure(order)["state"] == state)


def traces(desk, person):
    """The broker's files, logs and audit lines that have the identifier, or a common form of it."""
    forms = (
        person.encode(),
        b64encode(person.encode()).rstrip(b"="),
        sha256(person.encode()).hexdigest().encode(),
    )
    return [file for form in forms for file in holding(desk.broker.directory, form)]


def test_erase_command_from_search_to_certificate_leaves_no_trace_of_the_person(desk, rivven, monkeypatch):
    ann, topic = fresh("ann-the-customer"), desk.topic(partitions=2, settings=ERASABLE)
    desk.send(topic, {"who": ann}, {"who": "bob"}, (ann, "{}"), "no JSON", {"who": [ann]}, partition=0)
    desk.send(topic, {"who": "eve"}, partition=1)
    letters = desk.topic(name=f"dlq.{topic}", settings={"errors.deadletterqueue.group.enable": "true"})
    origin = {"__dlq.errors.topic": topic, "__dlq.errors.partition": "0", "__dlq.errors.offset": "0"}
    desk.send(letters, {"who": ann}, headers=origin)
    before, line = desk.stored(topic), f"erase {topic} --field who=@people --key @people --ticket GDPR-17"
    Path("people").write_bytes(f"{ann}\r\n\r\nnobody\r\n".encode("utf-16"))
    assert traces(desk, ann), "the control"

    assert "no such topic" in rivven(f"erase {topic} --key nobody {ann}", Exit.NOT_FOUND)
    assert f"first {topic}-0@3" in rivven(f"{line} --yes", Exit.REFUSED)
    line += " --undecodable keep"
    assert f" topic alter {letters} --set erasure.enable=true" in rivven(f"{line} --yes", Exit.REFUSED)
    desk.admin.alter_topic(letters, ERASABLE)
    assert "1 of 2 identifiers were found\n" in rivven(f"{line} --dry-run")
    assert "Erase 4 records at once?" in rivven(line, Exit.USAGE)
    assert "nothing is ordered" in rivven(f"erase {topic} --key nobody --yes")
    assert not any(each["ticket"] == "GDPR-17" for each in desk.admin.erasures())

    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(ann.encode())))
    [order] = [each["id"] for each in rivven(f"{line.replace('@people', '@-')} --yes -o json")["orders"]]
    reaches(desk, order, "complete")
    assert "complete" in rivven(f"erase describe {order} --wait") and order in rivven("erase list")
    assert desk.stored(topic) == [each for each in before if ann not in repr(each)]
    assert (len(desk.stored(topic)), desk.stored(letters), traces(desk, ann)) == (3, [], [])
    assert "nothing is ordered" in rivven(f"{line} --yes"), "a search reads across the gaps, also at the end"
    assert "needs no tombstones" in rivven(f"erase tombstones {order} --yes", Exit.REFUSED)

    rivven(f"erase certificate {order} erased.json")
    rivven(f"erase certificate {order} erased.json", Exit.EXISTS)
    Path("key").write_text(rivven("erase export-public-key"))
    content = Path("erased.json").read_bytes()
    assert (
        content == desk.admin.erasure_certificate(order)
        and desk.admin.erasure_key() == Path("key").read_text()
    )
    assert [each["offsets"] for each in json.loads(content)["topics"][0]["partitions"]] == [[0, 2, 4], []]
    ordered = rest.erasure_records(desk.admin.api, order)["topics"][0]["partitions"][0]["timestamps"]
    assert [each["timestamps"] for each in json.loads(content)["topics"][0]["partitions"]] == [ordered, []]
    assert "1 records that the search could not decode" in rivven("erase verify erased.json --public-key key")
    assert "rivven erase verify" in rivven(
        "keys verify-certificate erased.json --public-key key", Exit.REFUSED
    )
    Path("erased.json").write_bytes(content.replace(b"GDPR-17", b"GDPR-18"))
    assert "was changed" in rivven("erase verify erased.json --public-key key", Exit.REFUSED)


def test_erase_command_reports_a_missing_right_or_setting_before_searching(desk, rivven):
    topic = desk.topic(("ann", "v"))
    printed = rivven(f"erase {topic} --key ann --yes", Exit.REFUSED)
    assert "--set erasure.enable=true" in printed and "SEARCHED" not in printed
    reader = user_with(desk.broker, {f"topic:{topic}": ["consume"]})
    printed = rivven(f"erase {topic} --key ann --yes", Exit.DENIED, reader)
    assert f"topic:{topic}:erase" in printed and "SEARCHED" not in printed
    printed = rivven(f"erase {topic} --key ann --dry-run", account=reader)
    assert "would be refused" in printed and "would erase 1 records" in printed


def test_erase_command_writes_tombstones_only_for_listed_keys_with_matching_values(desk, rivven, monkeypatch):
    ann = fresh("ann-the-customer")
    topic, hers, his = desk.topic(settings=COMPACTED), {"who": ann}, {"who": "bob"}
    desk.send(topic, (ann, his), *((key, hers) for key in (ann, "aborted", "sold", "again")), ("bob", his))
    planned = rivven(f"erase {topic} --field who={ann} --yes")
    assert "hold the key until they are compacted away" in planned
    order = planned.split(" erase tombstones ")[1].split()[0]
    reaches(desk, order, "needs_tombstones")
    assert "erase tombstones" in rivven(f"erase describe {order} --wait", Exit.UNFINISHED)
    desk.send(topic, ("sold", his), ("again", hers), ("unlisted", {"who": "eve"}))

    producer, connection = desk.transaction(topic, ("aborted", his)), desk.admin.connection
    with monkeypatch.context() as patch, pytest.raises(Unavailable, match="open transaction"):
        patch.setattr(tombstones, "time", SimpleNamespace(monotonic=count(0, 1000).__next__))
        TombstoneRun(connection, order).check()
    producer.abort_transaction(60)

    [row] = rivven(f"erase tombstones {order} --dry-run -o json")["topics"]
    assert (row["due"], row["newer"]) == (2, [[0, 6], [0, 7]])
    assert "2 keys have a newer value" in rivven(f"erase tombstones {order}", Exit.USAGE)
    assert all(value is not None for *_, value in desk.stored(topic))

    interrupted = TombstoneRun(connection, order, People(fields={"who": [ann, "eve"]}))
    interrupted.check()
    interrupted._validate_with_broker, interrupted._body = lambda: None, lambda: 1 / 0
    with pytest.raises(ZeroDivisionError):
        interrupted.write()
    [row] = rivven(f"erase tombstones {order} --yes -o json")["topics"]
    assert (row["written"], row["tombstones"], row["newer"]) == (0, 3, [[0, 6]])
    reaches(desk, order, "complete")
    assert [key for _, _, key, _ in desk.stored(topic)] == [b"bob", b"sold", b"unlisted"]
    assert traces(desk, ann) == []


@pytest.mark.nightly
def test_repeated_erase_command_recognises_tombstones_whose_records_were_compacted_away(desk):
    topic = desk.topic(("ann", "v"), ("bob", "v"), settings=COMPACTED | {"delete.retention.ms": "3600000"})
    [order] = desk.admin.erase(desk.find(topic, keys=["ann"]))
    reaches(desk, order["id"], "needs_tombstones")
    assert desk.admin.write_tombstones(order["id"])["topics"][0]["written"] == 1
    desk.broker.until(lambda: len(desk.stored(topic)) == 2)
    [row] = desk.admin.write_tombstones(order["id"])["topics"]
    assert (row["written"], row["tombstones"], row["gone"]) == (0, 1, 0)
    assert desk.admin.cancel_erasure(order["id"], abandon=True)["state"] == "failed"


@pytest.mark.nightly
def test_erase_command_writes_no_tombstone_through_a_mask_that_changes_keys(desk):
    # The broker refuses this state, unless the record seems younger than the mask.
    topic = desk.topic(settings=ERASABLE)
    desk.send(topic, ("ann", {"card": "1"}), timestamp=now_ms() + 1_800_000)
    desk.admin.add_data_rules([mask(topic, fresh("m"), when="write")])
    alter_topic(desk.admin.connection, topic, COMPACTED, ())
    plan = desk.find(topic, keys=["ann"])
    assert any("its producer must write the tombstones" in each for each in plan.warnings)
    [order] = desk.admin.erase(plan)
    reaches(desk, order["id"], "needs_tombstones")
    with pytest.raises(Refused, match="mask on write"):
        desk.admin.write_tombstones(order["id"])
    assert len(desk.stored(topic)) == 1


@pytest.mark.nightly
def test_erase_command_removes_a_cache_entry_in_a_tenants_namespace(desk):
    account = make_tenant(desk.broker, "acme", ("prod",)).account("prod")

    def typed(line):
        ended = rivven_as(desk.broker, account, *line.split())
        assert ended.returncode == 0, ended.stderr
        return ended.stdout

    typed("cache create logins --ttl 1h --partitions 1")
    typed("cache put logins ann v")
    typed("topic alter cache.logins --set erasure.enable=true --set delete.retention.ms=0")
    typed(
        f"role create erasers --permission topic:cache.logins:erase --grant user:{account.user.split('@')[0]}"
    )
    [order] = json.loads(typed("erase cache.logins --key ann --yes -o json"))["orders"]
    desk.broker.until(lambda: "needs_tombstones" in typed("erase list"))
    assert "wrote 1 tombstones" in typed(f"erase tombstones {order['id']} --yes")
    desk.broker.until(lambda: "complete" in typed("erase list"))
    assert order["id"] not in str(desk.admin.erasures())


@pytest.mark.nightly
def test_erase_command_writes_no_tombstone_to_a_recreated_topic_and_continues_with_others(desk, rivven):
    first, second = (desk.topic(("ann", "v"), settings=COMPACTED) for _ in range(2))
    order = rivven(f"erase {first} {second} --key ann --yes -o json")["orders"][0]["id"]
    reaches(desk, order, "needs_tombstones")
    desk.admin.delete_topic(first)
    desk.topic(name=first, settings=COMPACTED)
    desk.send(first, ("ann", "new"), producer=desk.new_producer())
    assert f"{first} was deleted" in rivven(f"erase tombstones {order} --yes")
    reaches(desk, order, "complete")
    assert (desk.stored(first), desk.stored(second)) == ([(0, 0, b"ann", b"new")], [])


@pytest.mark.nightly
def test_mirror_gets_erasure_tombstones_from_its_source_topic(desk, rivven, tmp_path):
    with desk_in(tmp_path / "source") as source:
        topic = source.topic(("ann", "v"), ("bob", "v"), name="far", settings={"cleanup.policy": "compact"})
        Site(desk.broker).bridge("west", Site(source.broker), [topic])
        Site(desk.broker).caught_up("west")
        desk.admin.alter_topic(topic, ERASABLE)
        planned = rivven(f"erase {topic} --key ann --yes -o json")
        assert planned["copies"] == ["the source of the mirror far, behind the bridge west"]
        order = planned["orders"][0]["id"]
        reaches(desk, order, "needs_tombstones")
        assert "erase there" in rivven(f"erase tombstones {order} --yes", Exit.REFUSED)
        source.send(topic, ("ann", None))
        desk.broker.until(lambda: desk.stored(topic)[-1][3] is None)
        [row] = rivven(f"erase tombstones {order} --yes -o json")["topics"]
        assert (row["written"], row["tombstones"]) == (0, 1)
        rivven("bridge delete west --yes")
