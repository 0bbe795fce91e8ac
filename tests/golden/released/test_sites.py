"""Transactions, every kind of group, kept topics, dead letters, waiting jobs and erasure orders go on where a
released version left them: on one node that was killed, with two processes, and on three encrypted nodes.
So do logins and their rights. See `sites.py`."""

import pytest

from rivven.errors import ErrorCode as E
from rivven.protocol import messages as m
from rivven_client.admin.deleted_topics import deleted_topics, restore_topic
from tests.conformance.member import Member, described
from tests.conformance.sharing import ACCEPT, TAKES_LETTERS, Sharer
from tests.conformance.streaming import Thread
from tests.conformance.transactional import Transactional, committed_values, settled, stable_offset, worst
from tests.durability.transacting import read_by_librdkafka
from tests.features.dead_letters.queues import letters
from tests.golden.released import access, unfinished
from tests.golden.released.sites import KINDS, Site
from tests.shipped.command import RIVVEN, execute
from tests.shipped.earlier import (
    EIGHTH_RELEASE,
    ELEVENTH_RELEASE,
    FIFTH_RELEASE,
    FOURTH_RELEASE,
    NINTH_RELEASE,
    RELEASED,
    SECOND_RELEASE,
    SEVENTH_RELEASE,
    SIXTH_RELEASE,
    TENTH_RELEASE,
    THIRD_RELEASE,
    TWELFTH_RELEASE,
)
from tests.shipped.tenants import api_of
from tests.shipped.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


ARCHIVES = [
    pytest.param(
        (commit, kind),
        id=f"{commit}-{kind}",
        marks=[pytest.mark.cluster] * (kind != "one-killed") + [pytest.mark.nightly] * (commit != RELEASED),
    )
    for commit in (
        RELEASED,
        TWELFTH_RELEASE,
        ELEVENTH_RELEASE,
        TENTH_RELEASE,
        NINTH_RELEASE,
        EIGHTH_RELEASE,
        SEVENTH_RELEASE,
        SIXTH_RELEASE,
        FIFTH_RELEASE,
        FOURTH_RELEASE,
        THIRD_RELEASE,
        SECOND_RELEASE,
    )
    for kind in KINDS
]
since_409de0c4 = pytest.mark.parametrize("site", ARCHIVES[: -5 * len(KINDS)], indirect=True, scope="module")
since_f9bf25dd = pytest.mark.parametrize("site", ARCHIVES[: -4 * len(KINDS)], indirect=True, scope="module")
since_baa3ebb4 = pytest.mark.parametrize("site", ARCHIVES[: -3 * len(KINDS)], indirect=True, scope="module")
since_86ef8d14 = pytest.mark.parametrize("site", ARCHIVES[: -2 * len(KINDS)], indirect=True, scope="module")


@pytest.fixture(scope="module", params=ARCHIVES)
def site(request, tmp_path_factory):
    commit, kind = request.param
    site = Site(kind, tmp_path_factory.mktemp(kind))
    site.commit = commit
    with site.running(site.restore(commit)) as site.client:
        if site.cluster:
            site.cluster.wait_whole()
        yield site
        for broker in site.brokers:
            broker.end()
    for broker in site.brokers:
        execute([RIVVEN, "log", "verify", broker.data], check=True)
        if site.cluster:
            execute([RIVVEN, "audit", "verify", broker.data / "audit"], check=True)


def test_open_transactions_of_a_release_can_be_ended_and_aborted_ones_stay_hidden(site, monkeypatch):
    # The broker refuses records that are over an hour ahead of its clock, which is that of the archive.
    monkeypatch.setattr("tests.conformance.client.now_ms", lambda: site.notes["ended_ns"] // 1_000_000)
    client, producers = site.client, []
    until(lambda: committed_values(client, "ledger") == [b"committed 1", b"committed 2"])
    assert client.values("ledger", partition=1) == [b"elsewhere"]
    for protocol, (name, (*who, sequence)) in enumerate(site.notes["producers"].items(), 1):
        producers.append(producer := Transactional(client, name, protocol, who))
        producer.sequences["ledger", *who] = sequence
        assert producer.described().transaction_state == "Ongoing"
        assert client.committed(name, "ledger").committed_offset == 0
        assert producer.send("ledger", b"later %d" % protocol) == 0
    assert producers[0].end(commit=False) == producers[1].end() == 0
    assert [stable_offset(client, producer.name, "ledger") for producer in producers] == [0, 2]
    expected = [b"committed 1", b"committed 2", b"open 2", b"later 2"]
    until(lambda: committed_values(client, "ledger") == expected)
    assert read_by_librdkafka(site.connections[0], ["ledger"]) == {"ledger": expected}


def test_classic_member_keeps_its_generation_and_assignment_after_an_upgrade(site):
    who = site.notes["groups"]["classic"]
    assert worst(settled(site.client, 3, m.HeartbeatRequest(**who))) == 0
    assert bytes(settled(site.client, 3, m.SyncGroupRequest(**who)).assignment) == b"all of it"
    entry = site.client.committed("idle", "classic")
    assert (entry.committed_offset, entry.metadata) == (5, "half way")


def test_consumer_keeps_its_epoch_and_partitions_after_an_upgrade(site):
    member = Member(site.client, "consumer", "consumer", instance_id="static")
    member.id, member.epoch = site.notes["groups"]["consumer"]
    assert member.beat() == 0 and member.epoch == site.notes["groups"]["consumer"][1]
    [row] = described(site.client, "consumer").members
    assert [sorted(each.partitions) for each in row.assignment.topic_partitions] == [[0, 1]]
    assert (
        Member(site.client, "consumer", "consumer", instance_id="static").join() == E.UNRELEASED_INSTANCE_ID
    )
    assert site.client.committed("consumer", "consumer").committed_offset == 7


def test_streams_thread_keeps_its_epoch_and_tasks_after_an_upgrade(site):
    thread = Thread(site.client, "streams")
    thread.id, thread.epoch = site.notes["groups"]["streams"]
    assert thread.beat() == 0 and thread.epoch == site.notes["groups"]["streams"][1]
    [row] = thread.described().members
    assert [sorted(each.partitions) for each in row.assignment.active_tasks] == [[0, 1]]
    assert site.client.committed("streams", "streams").committed_offset == 7


def test_share_group_delivers_only_unaccepted_records_after_an_upgrade(site):
    sharer = Sharer(site.client, "share")
    with site.leader_of(site.client, "share") as client:
        sharer.connect(client)
        assert sharer.wait() == [(b"released", 2), (b"released too", 2)]
        assert sharer.acknowledge((1, 1, ACCEPT), (3, 3, ACCEPT)) == 0
    assert sharer.progress(site.client) == (4, 0)


@since_86ef8d14
def test_topic_soft_deleted_by_a_released_version_is_restored_beside_a_new_topic_of_its_name(site):
    api, client = api_of(site.brokers[0]), site.client
    kept = [each["topic"] for each in deleted_topics(api)]
    assert kept == ["kept"]
    warnings = restore_topic(api, "kept", "returned", None).get("warnings", [])
    lacks_past_readers = any("only today's permissions" in warning for warning in warnings)
    assert lacks_past_readers == (site.commit == FOURTH_RELEASE)
    until(lambda: client.values("returned") == [b"read", b"not read yet"])
    until(lambda: client.committed("keeper", "returned").committed_offset == 1)
    assert client.values("kept") == [b"successor"]
    assert client.committed("keeper", "kept").committed_offset == -1


@since_86ef8d14
def test_dead_letters_left_unwritten_by_a_released_version_are_written_once_their_topic_exists(site):
    client = site.client
    sharer = Sharer(client, "jobs")
    assert sharer.progress() == (0, 2)
    client.create_topic("dlq.jobs", **TAKES_LETTERS)
    until(lambda: sharer.progress() == (3, 0))
    assert {
        (each["value"], each["count"], "rejected" in each["message"]) for each in letters(client, "jobs")
    } == {
        (b"rejected", "1", True),
        (b"given up", "2", False),
    }


@since_baa3ebb4
def test_delayed_and_retrying_jobs_of_a_release_are_delivered_when_due(site):
    with site.leader_of(site.client, "later") as leader:
        unfinished.assert_waiting_jobs_go_on(site.client, leader, "later", api_of(site.brokers[0]))


@since_f9bf25dd
def test_users_and_tokens_of_a_release_keep_their_rights_and_revoked_ones_stay_out(site):
    access.assert_unchanged(site.brokers[-1], site.issuer, site.notes["access"])


@since_409de0c4
def test_denied_networks_and_groups_revoked_names_and_replaced_passwords_of_a_release_stay_out(site):
    access.assert_still_restricted(site.brokers[-1], site.issuer, site.notes["access"])


@since_baa3ebb4
def test_erasure_certificates_and_pending_erasure_orders_survive_an_upgrade(site):
    unfinished.assert_erasures_go_on(api_of(site.brokers[0]), site.notes["erasures"])
    assert site.client.values("people") == [b"stays", b"stays too"]
    for segment in site.directory.glob("node-*/broker-data/**/*.log"):
        assert unfinished.ERASED_AFTER_UPGRADE not in segment.read_bytes()
