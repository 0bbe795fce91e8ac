"""`rivven erase reapply` on a broker whose disk was restored from a copy that is older than the erasures.

All tests share one restore, and each has its own topics.
"""

import asyncio
import json
from contextlib import chdir
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

import rivven_client
from rivven_cli.exits import Exit
from rivven_cli.main import run
from rivven_client import People, Refused
from tests.features.data_rules.masks import mask
from tests.features.erasure.desk import Desk, desk_in
from tests.features.erasure.restoring import (
    COMPACTED,
    ERASABLE,
    KEPT_FOR_EVER,
    SOME_TIME,
    certificate_after,
    copy_disk,
    keys_in,
    reasons,
    restore_disk,
    send_dated,
)
from tests.shipped.broker import ShippedBroker
from tests.shipped.command import execute
from tests.shipped.earlier import FIFTH_RELEASE, program_of
from tests.shipped.erasures import NO_WAIT, let_erase
from tests.shipped.on_disk import holding
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of, api_of, make_tenant

pytestmark = pytest.mark.slow

KEY = "--public-key erasure.pub"
PLAIN = ("story", "guarded", "masked", "renamed", "recreated", "twice", "awaited", "expired", "trimmed")


def ann_of(topic):
    return f"ann-of-{topic}"


def fill_before_the_backup(desk):
    for name in (*PLAIN, "anew", "batch"):
        desk.topic(name=name, settings=KEPT_FOR_EVER | ({} if name == "guarded" else ERASABLE))
    for name in (*PLAIN, "anew"):
        send_dated(desk, name, ("bob", 1), (ann_of(name), 2), ("eve", 3))
    send_dated(desk, "batch", ("bob", 1), (ann_of("batch"), 1))
    for name in ("state", "stale"):
        desk.topic(name=name, settings=COMPACTED)
        send_dated(desk, name, (ann_of(name), 1), ("bob", 2))


def erase_after_the_backup(desk):
    """Saves a certificate for each topic, under the topic's name."""
    admin = desk.admin
    admin.alter_topic("guarded", ERASABLE)
    assert run(desk.arguments("topic trim trimmed --offset 1 --yes")) == Exit.OK
    send_dated(desk, "story", (ann_of("story"), 4))
    send_dated(desk, "anew", (ann_of("anew"), 4), (ann_of("anew"), 5))
    send_dated(desk, "stale", (ann_of("stale"), 3), ("eve", 4))
    orders = {}
    for name in (*PLAIN, "anew", "batch", "state", "stale"):
        plan = desk.find(name, keys=[ann_of(name)])
        if name == "twice":  # Two requests of one person have found the same record.
            Path("twice-before.json").write_bytes(
                certificate_after(admin, admin.erase(replace(plan, ids=[]))[0])
            )
        plan.doubts.append("some records lack the field")
        [orders[name]] = admin.erase(plan, ticket=f"GDPR-{len(orders)}")
    for name, order in orders.items():
        Path(f"{name}.json").write_bytes(certificate_after(admin, order))
    Path("erasure.pub").write_text(admin.erasure_key())


@pytest.fixture(scope="module")
def desk(tmp_path_factory):
    with desk_in(tmp_path_factory.mktemp("reapply"), NO_WAIT | {"delete.topic.grace.ms": 3_600_000}) as desk:
        broker = desk.broker
        desk.papers = tmp_path_factory.mktemp("certificates")
        let_erase(api_of(broker), broker.admin.user)
        fill_before_the_backup(desk)
        desk.tenant = make_tenant(broker, "acme")
        let_erase(desk.tenant.api(), desk.tenant.user)
        with desk.tenant.admin() as own:
            own.create_topic("story", partitions=1, settings=KEPT_FOR_EVER | ERASABLE)
        producer = desk.new_producer(**desk.tenant.connection().librdkafka())
        desk.send("story", ("ann-of-acme", "v"), producer=producer, timestamp=SOME_TIME + 2)
        del producer
        copy_disk(broker)
        with chdir(desk.papers), desk.tenant.admin() as own:
            erase_after_the_backup(desk)
            [order] = own.erase(own.find_records(["story"], People(keys=["ann-of-acme"]), dead_letters=False))
            Path("acme.json").write_bytes(certificate_after(own, order))
        restore_disk(broker)
        yield desk


@pytest.fixture
def rivven(desk, capsys, monkeypatch):
    monkeypatch.chdir(desk.papers)
    return desk.typist(capsys)


def reapplied(desk, rivven, line, code=Exit.OK):
    """Runs the command and the orders that it places, and returns its output."""
    facts = rivven(f"erase reapply {line} {KEY} --yes -o json", code)
    facts["new"] = [json.loads(certificate_after(desk.admin, order)) for order in facts["orders"]]
    return facts


def test_reapply_erases_restored_records_and_its_certificate_repeats_the_first_with_its_doubts(desk, rivven):
    ann, first = ann_of("story"), json.loads(Path("story.json").read_text())
    assert keys_in(desk, "story") == ["bob", ann, "eve"]
    assert "would erase 1 records at once" in rivven(f"erase reapply story.json {KEY} --dry-run")
    assert "Add --yes" in rivven(f"erase reapply story.json {KEY}", Exit.USAGE)
    assert not any(each["ticket"] == first["ticket"] for each in desk.admin.erasures())

    facts = reapplied(desk, rivven, "story.json")
    [row], [second] = facts["certificates"], facts["new"]
    assert (row["to_erase"], row["gone"], row["unproved"], facts["proved"]) == (1, 1, 0, True)
    assert keys_in(desk, "story") == ["bob", "eve"]
    assert not holding(desk.broker.directory, ann.encode())
    repeats, *kept = second["requester_states"]["doubts"]
    assert f"repeats the certificate {first['certificate_id']}" in repeats
    assert kept == first["requester_states"]["doubts"] and "some records lack the field" in kept
    assert second["requester_states"]["places"] == first["requester_states"]["places"]
    assert (second["ticket"], second["topics"][0]["partitions"][0]["searched_to"]) == (first["ticket"], 3)
    assert "nothing is ordered" in rivven(f"erase reapply story.json {KEY} --yes")


def test_reapply_leaves_strangers_at_offsets_given_out_anew_even_with_the_same_timestamp(desk, rivven):
    send_dated(desk, "anew", ("carl", 9), ("dora", 5))
    facts = reapplied(desk, rivven, "anew.json --no-writes-since-restore", Exit.UNFINISHED)
    assert reasons(facts) == {"other_record": [3], "written_anew": [4]}
    assert "anew-0 has records that are newer than a certificate" in facts["warnings"][0]
    assert keys_in(desk, "anew") == ["bob", "eve", "carl", "dora"]
    doubts = facts["new"][0]["requester_states"]["doubts"]
    assert sum("1 records of that certificate are not listed again" in each for each in doubts) == 2


def test_reapply_takes_a_timestamp_shared_in_a_batch_only_on_the_callers_statement(desk, rivven):
    printed = rivven(f"erase reapply batch.json {KEY} --yes", Exit.UNFINISHED)
    assert "unproved: batch-0@1: the timestamp matches" in printed and "--no-writes-since-restore" in printed
    assert len(keys_in(desk, "batch")) == 2
    [certificate] = reapplied(desk, rivven, "batch.json --no-writes-since-restore")["new"]
    assert "no record was written since the restore" in certificate["requester_states"]["doubts"][0]
    assert keys_in(desk, "batch") == ["bob"]


def test_reapply_of_a_folder_orders_nothing_if_one_certificate_does_not_verify(desk, rivven, tmp_path):
    genuine, before = Path("twice.json").read_text(), desk.admin.erasures()
    assert "no readable file" in rivven(f"erase reapply {tmp_path} {KEY} --yes", Exit.NOT_FOUND)
    (tmp_path / "a.json").write_text(genuine)
    changed = json.loads(genuine)
    changed["topics"][0]["partitions"][0]["offsets"] = [0]
    unsigned = {name: value for name, value in changed.items() if name != "signature"}
    for content, reason in (
        (json.dumps(changed), "was changed"),
        (json.dumps(unsigned), "not signed"),
        ("", "JSON"),
    ):
        (tmp_path / "b.json").write_text(content)
        printed = rivven(f"erase reapply {tmp_path} {KEY} --yes", Exit.REFUSED)
        assert "b.json" in printed and reason in printed

    other = Ed25519PrivateKey.generate().public_key()
    (key := tmp_path / "other.pub").write_bytes(
        other.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    )
    assert "was signed with key" in rivven(f"erase reapply twice.json --public-key {key} --yes", Exit.REFUSED)
    assert desk.admin.erasures() == before
    (tmp_path / "b.json").write_text(genuine)
    facts = rivven(f"erase reapply {tmp_path} twice.json --public-key {key} {KEY} --dry-run -o json")
    assert len(facts["certificates"]) == 1


def test_reapply_reads_subfolders_counts_the_certificates_and_names_what_it_passes_over(rivven, tmp_path):
    (year := tmp_path / "2026" / "12").mkdir(parents=True)
    (tmp_path / "a.json").write_text(Path("twice.json").read_text())
    (year / "B.JSON").write_text(Path("awaited.json").read_text())
    (year / "c.json.bak").write_text(Path("masked.json").read_text())
    (year / "loop").symlink_to(tmp_path)
    line = f"erase reapply {tmp_path} {KEY} --dry-run"
    printed = rivven(line)
    assert "read 2 certificates" in printed and f"passed over: {year / 'c.json.bak'}" in printed
    assert rivven(f"{line} -o json")["passed_over"] == [str(year / "c.json.bak"), str(year / "loop")]


def test_reapply_needs_the_topics_consent_and_the_right_to_erase_and_then_orders_nothing(desk, rivven):
    line, before = f"erase reapply awaited.json guarded.json {KEY}", desk.admin.erasures()
    assert " topic alter guarded --set erasure.enable=true" in rivven(f"{line} --yes", Exit.REFUSED)
    assert "an order would be refused" in rivven(f"{line} --dry-run")
    desk.admin.alter_topic("guarded", ERASABLE)
    reader = user_with(desk.broker, {"topic:*": ["consume"]})
    assert "erase" in rivven(f"erase reapply guarded.json {KEY} --yes", Exit.DENIED, reader)
    assert desk.admin.erasures() == before


def test_reapply_refuses_a_topic_that_the_caller_reads_masked(desk, rivven):
    desk.admin.add_data_rules([mask("masked")])
    officer = user_with(desk.broker, {"topic:masked": ["consume", "erase"]})
    assert "unmask" in rivven(f"erase reapply masked.json {KEY} --yes", Exit.DENIED, officer)


def test_reapply_follows_a_topics_id_to_another_name_and_spares_a_new_topic_of_the_old_name(desk, rivven):
    for name in ("renamed", "recreated"):
        desk.admin.delete_topic(name)
    desk.admin.restore_topic("renamed", new_name="elsewhere")
    desk.topic(name="recreated", settings=KEPT_FOR_EVER | ERASABLE)
    producer = desk.new_producer()
    for key, after_ms in ("carl", 1), ("dora", 2):
        desk.send("recreated", (key, "v"), producer=producer, timestamp=SOME_TIME + after_ms)
    facts = reapplied(desk, rivven, "renamed.json recreated.json", Exit.UNFINISHED)
    assert reasons(facts) == {"topic_not_found": [1]}
    assert (keys_in(desk, "elsewhere"), keys_in(desk, "recreated")) == (["bob", "eve"], ["carl", "dora"])


def test_reapply_twice_places_one_order_and_a_compacted_topic_gets_its_tombstones(desk, rivven):
    printed = rivven(f"erase reapply state.json {KEY} --yes")
    order = printed.split(" erase tombstones ")[1].split()[0]
    again = rivven(f"erase reapply state.json {KEY} --yes -o json")
    assert (again["orders"], again["open_orders"], again["certificates"][0]["ordered"]) == ([], [order], 1)
    certificate_after(desk.admin, {"id": order})
    assert keys_in(desk, "state") == ["bob"]
    assert not holding(desk.broker.directory, ann_of("state").encode())


def test_record_that_two_certificates_list_is_ordered_for_the_older_one_only(desk, rivven):
    rows = rivven(f"erase reapply twice.json twice-before.json {KEY} --dry-run -o json")["certificates"]
    counts = [(row["file"], row["to_erase"], row["ordered"]) for row in rows]
    assert counts == [("twice-before.json", 1, 0), ("twice.json", 0, 1)]


def test_reapply_reports_a_compacted_key_whose_newest_value_the_backup_lacks(desk, rivven):
    facts = rivven(f"erase reapply stale.json {KEY} --dry-run -o json", Exit.UNFINISHED)
    assert reasons(facts) == {"older_value": [2]}


def test_reapply_removes_an_expired_record_from_its_file_once(desk, rivven):
    rivven("topic trim expired --offset 2 --yes")
    ann = ann_of("expired").encode()
    assert holding(desk.broker.data / "partitions", ann)
    assert reapplied(desk, rivven, "expired.json")["certificates"][0]["expired"] == 1
    assert not holding(desk.broker.directory, ann)
    assert reapplied(desk, rivven, "expired.json")["orders"] == []


def test_reapply_reports_records_that_were_deleted_before_the_search_and_are_back(desk, rivven):
    [row] = reapplied(desk, rivven, "trimmed.json", Exit.UNFINISHED)["certificates"]
    assert row["unsearched"] == [{"topic": "trimmed", "partition": 0, "start": 0, "end": 1}]
    assert keys_in(desk, "trimmed") == ["bob", "eve"]


def test_tenants_certificate_applies_only_in_its_own_namespace(desk, rivven):
    assert "the namespace acme/prod" in rivven(f"erase reapply acme.json {KEY} --yes", Exit.UNFINISHED)
    line = f"erase reapply acme.json twice.json {KEY} --yes -o json"
    facts = rivven(line, Exit.UNFINISHED, desk.tenant.account())
    assert reasons(facts) == {"topic_not_found": [1]}
    with desk.tenant.admin() as own:
        [order] = facts["orders"]
        certificate_after(own, order)
    assert not holding(desk.broker.directory, b"ann-of-acme")
    assert ann_of("twice") in keys_in(desk, "twice")


def test_python_calls_reapply_a_certificate_and_a_repeated_call_adds_no_order(desk):
    key, file, broker = (desk.papers / "erasure.pub").read_text(), desk.papers / "awaited.json", desk.broker
    with pytest.raises(Refused, match="not PEM"):
        desk.admin.find_certified_records([file], public_key="no key")

    async def reapply():
        async with rivven_client.Admin(
            servers=broker.connection().bootstrap,
            auth=(broker.admin.user, broker.admin.password),
            tls=rivven_client.TLS(ca=broker.pki.ca),
            admin_url=broker.admin_url(),
            timeout_s=60,
        ) as admin:
            plan = await admin.find_certified_records([file], public_key=key)
            return plan, await admin.erase_again(plan)

    plan, [order] = asyncio.run(reapply())
    assert (plan.records, plan.proved) == (1, True)
    assert [each["id"] for each in desk.admin.erase_again(plan)] == [order["id"]]
    certificate_after(desk.admin, order)
    assert desk.admin.erase_again(desk.admin.find_certified_records([str(file)], public_key=key)) == []


@pytest.mark.nightly
def test_certificate_of_0_5_0_is_reapplied_by_the_brokers_clock_or_a_statement(tmp_path, capsys):
    broker = ShippedBroker(tmp_path / "broker", settings=NO_WAIT)
    present, broker.program = broker.program, program_of(FIFTH_RELEASE, tmp_path)
    names = ("dated", "stamped", "written")
    with chdir(tmp_path), broker.unharmed(), admin_of(broker) as admin:
        desk = Desk(broker, admin)
        let_erase(api_of(broker), broker.admin.user)
        for name in names:
            kind = {"message.timestamp.type": "LogAppendTime"} if name == "stamped" else {}
            desk.topic(name=name, settings=KEPT_FOR_EVER | ERASABLE | kind)
            send_dated(desk, name, ("bob", 1), *([] if name == "written" else [("ann", 2)]))
        copy_disk(broker)
        send_dated(desk, "written", ("ann", 2))
        login = broker.connection().librdkafka_file(tmp_path / "login.properties")
        released = [broker.program, "--command-config", login, "--admin-url", broker.admin_url()]
        done = execute([*released, "erase", *names, "--key", "ann", "--yes", "-o", "json"], check=True)
        [order] = json.loads(done.stdout)["orders"]
        Path("old.json").write_bytes(certificate_after(admin, order))
        Path("erasure.pub").write_text(admin.erasure_key())
        assert "timestamps" not in Path("old.json").read_text()
        broker.program = present
        restore_disk(broker)
        desk.send("written", ("carl", "v"))

        rivven = desk.typist(capsys)
        facts = reapplied(desk, rivven, "old.json", Exit.UNFINISHED)
        assert (facts["records"], reasons(facts)) == (1, {"no_timestamp": [1], "written_anew": [1]})
        facts = reapplied(desk, rivven, "old.json --no-writes-since-restore", Exit.UNFINISHED)
        assert (facts["records"], reasons(facts)) == (1, {"written_anew": [1]})
        assert [keys_in(desk, name) for name in names] == [["bob"], ["bob"], ["bob", "carl"]]
        del desk.producer
