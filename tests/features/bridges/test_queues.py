"""A work queue that a bridge moves: its settings, its progress, its delays and its dead letters."""

from __future__ import annotations

import json
import shutil

import pytest

from rivven.cluster.metadata.group_configs import DEAD_LETTER_TOPIC, JOBS
from rivven.cluster.metadata.mirrors.bridges import QUEUES_LEVEL
from rivven_cli.exits import Exit
from rivven_client import Reject, sync
from rivven_client.failures import ClientFailed
from rivven_client.queues import create_queue
from tests.features.bridges.sites import Site
from tests.shipped.broker import ShippedBroker
from tests.shipped.cluster import ShippedCluster
from tests.shipped.connection import Account
from tests.shipped.earlier import RELEASED, program_of
from tests.shipped.ports import free_port
from tests.shipped.tenants import admin_of, make_tenant, rivven_as
from tests.shipped.workers import login_of, working

WEEK_S = 7 * 86_400


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("source")) as broker:
        yield Site(broker)


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with ShippedBroker(tmp_path_factory.mktemp("target")) as broker:
        yield Site(broker)


def login(site):
    own = {"auth": (site.account.user, site.account.password)} if site.account else {}
    return login_of(site.node) | own


def create(site, name, **options):
    with admin_of(site.node, site.account) as admin:
        create_queue(admin.connection, name, partitions=1, **options)


def send(site, name, *jobs, **options):
    with sync.Producer(**login(site)) as producer:
        for job in jobs:
            producer.send(name, job.encode(), **options)


def work_until(site, name, last):
    """Runs one job at a time until the job `last`, and returns those that have started."""
    started = []

    def handler(job):
        started.append(job.value.decode())
        if job.value.startswith(b"bad"):
            raise Reject

    with working(name, handler, concurrency=1, **login(site)):
        site.until(lambda: last in started)
    return started


def used_queue(site, name, **options):
    """Makes a queue with finished jobs on both sides of a delayed one, and with one that waits."""
    create(site, name, **options)
    send(site, name, "before")
    send(site, name, "next-week", delay=WEEK_S)
    send(site, name, "behind")
    assert work_until(site, name, "behind") == ["before", "behind"]
    send(site, name, "waiting")


def settings(site, group):
    with admin_of(site.node, site.account) as admin:
        return admin.group_settings(group)


def lag(site, group):
    try:
        with admin_of(site.node, site.account) as admin:
            return sum(each.lag or 0 for each in admin.group(group).offsets)
    except ClientFailed:
        return None


def bridge(target, source, name, **more):
    target.bridge(name, source, [name, f"dlq.{name}"], [name], **more)
    target.caught_up(name)


@pytest.mark.slow
def test_moved_queue_keeps_its_settings_progress_delays_and_dead_letters(source, target):
    used_queue(source, "mail", of_group={"share.delivery.count.limit": "7", "share.jobs.masked": "refuse"})
    bridge(target, source, "mail")

    said = target.rivven("bridge", "promote", "mail")

    assert "again" not in said
    assert settings(target, "mail") == settings(source, "mail")
    send(target, "mail", "bad", "new")
    assert work_until(target, "mail", "new") == ["waiting", "bad", "new"]
    assert target.read("dlq.mail", 1) == [(0, "bad")]
    assert lag(target, "mail") == 1
    create(target, "mail")


@pytest.mark.nightly
def test_promoter_who_may_not_write_dead_letters_is_refused_and_a_repeat_adopts_them(source, target):
    used_queue(source, "rights")
    bridge(target, source, "rights")
    target.until(lambda: lag(target, "rights") == 2)
    made = json.loads(
        rivven_as(target.node, None, "user", "create", "mover", "--generate", "-o", "json").stdout
    )
    mover = Account("mover", made["password"])
    rights = ["--resource", "cluster", "--action", "alter", "--allow"]
    target.rivven("acl", "create", "--principal", "user:mover", *rights)

    for flags in (["--dry-run"], []):
        refused = rivven_as(target.node, mover, "bridge", "promote", "rights", *flags)
        assert refused.returncode and "rights (dlq.rights)" in refused.stderr, refused.stderr
    target.rivven("bridge", "promote", "rights", "--dry-run")
    assert target.status("rights")["state"] == "following"

    forced = rivven_as(target.node, mover, "bridge", "promote", "rights", "--force")
    assert forced.returncode == 0 and "dead letters wait" in forced.stderr, forced.stderr
    send(target, "rights", "bad", "new")
    assert work_until(target, "rights", "new") == ["waiting", "bad", "new"]
    assert lag(target, "rights") == 2
    target.rivven("bridge", "promote", "rights")
    assert target.read("dlq.rights", 1) == [(0, "bad")]


@pytest.mark.nightly
def test_group_outside_the_consent_does_not_follow_and_only_its_topic_is_named(source, target):
    used_queue(source, "closed")
    file = source.allow("closed", ["closed"], ["other"]).librdkafka_file(
        target.node.directory / "c.properties"
    )
    target.rivven("bridge", "create", "closed", "--from", file, "--topics", "closed", "--groups", "*")
    target.caught_up("closed")

    said = target.rivven("bridge", "promote", "closed", "--dry-run")

    assert "outside the source's consent" in said and "finished jobs run again" in said
    assert target.rivven("bridge", "promote", "closed").count("outside the source's consent") == 1
    assert settings(target, "closed") == {}


@pytest.mark.nightly
def test_group_that_reads_another_topic_at_the_target_keeps_what_it_has(source, target):
    used_queue(source, "twin")
    create(target, "local", group="twin")
    send(target, "local", "own")
    sync.Worker("local", group="twin", handler=lambda _job: None, **login(target)).run(until_empty=True)
    before = settings(target, "twin")
    bridge(target, source, "twin")

    said = target.rivven("bridge", "promote", "twin")

    assert "twin (it is in use here)" in said and "finished jobs run again" in said
    assert settings(target, "twin") == before and lag(target, "twin") == 0


@pytest.mark.nightly
def test_queue_moves_between_tenants_and_its_letters_wait_for_a_user_of_the_tenant(source, target):
    theirs = Site(source.served, make_tenant(source.served, "east").account())
    # The tenant's user has the operator's name, and must not become the writer by that.
    ours = Site(target.served, make_tenant(target.served, "west", admin=target.node.admin.user).account())
    used_queue(theirs, "shop")
    create(source, "of-the-root")
    target.bridge("shop", theirs, ["*"], into="west/prod")
    target.caught_up("shop")

    assert "dead letters wait" in target.rivven("bridge", "promote", "shop", "--dry-run")
    assert target.rivven("bridge", "promote", "shop").count("dead letters wait") == 1

    assert settings(ours, "of-the-root") == settings(target, "shop") == {}
    send(ours, "shop", "bad", "new")
    assert work_until(ours, "shop", "new") == ["waiting", "bad", "new"]
    assert lag(ours, "shop") == 2
    with admin_of(ours.node, ours.account) as admin:
        admin.alter_group("shop", {DEAD_LETTER_TOPIC: "dlq.shop"})
    assert ours.read("dlq.shop", 1) == [(0, "bad")]


@pytest.mark.nightly
def test_forced_promotion_without_the_source_has_the_state_that_was_copied_last(target, tmp_path):
    with ShippedBroker(tmp_path) as broker:
        gone = Site(broker)
        used_queue(gone, "lost")
        bridge(target, gone, "lost")
        target.until(lambda: lag(target, "lost") == 2)

    target.rivven("bridge", "promote", "lost", code=Exit.REFUSED)
    assert "finished since then run again" in target.rivven("bridge", "promote", "lost", "--force")

    send(target, "lost", "bad", "new")
    assert work_until(target, "lost", "new") == ["waiting", "bad", "new"]
    assert target.read("dlq.lost", 1) == [(0, "bad")]


@pytest.mark.nightly
def test_queue_of_the_last_release_is_named_as_running_again_and_keeps_its_delays(target, tmp_path):
    broker = ShippedBroker(tmp_path / "source")
    broker.program = program_of(RELEASED, tmp_path)
    with broker:
        old = Site(broker)
        used_queue(old, "old")
        bridge(target, old, "old")

        said = target.rivven("bridge", "promote", "old", "--dry-run")
        assert "cannot tell" in said and "finished jobs run again" in said
        target.rivven("bridge", "promote", "old")

    assert settings(target, "old") == {JOBS: "true"}
    create(target, "old")
    assert work_until(target, "old", "waiting") == ["before", "behind", "waiting"]


@pytest.mark.nightly
def test_progress_in_a_topic_that_the_source_made_anew_finishes_no_job_of_the_mirror(source, target):
    create(source, "anew")
    send(source, "anew", "first", "second")
    bridge(target, source, "anew")
    with admin_of(source.node) as admin:
        admin.delete_topic("anew")
    create(source, "anew")
    send(source, "anew", "other")
    work_until(source, "anew", "other")
    target.until_status("anew", lambda status: any(each["stopped"] for each in status["partitions"]))

    target.rivven("bridge", "promote", "anew", "--force")

    assert work_until(target, "anew", "second") == ["first", "second"]


@pytest.mark.nightly
def test_forcing_a_paused_bridge_skips_no_job_if_the_source_was_truncated_meanwhile(target, tmp_path):
    listener = {"name": "sasl_ssl", "bind": f"127.0.0.1:{free_port()}", "protocol": "sasl_ssl"}
    with ShippedBroker(tmp_path / "source", extra={"listeners": [listener]}) as broker:
        restored = Site(broker)
        create(restored, "cut")
        bridge(target, restored, "cut")
        broker.stop()
        shutil.copytree(broker.data, tmp_path / "older")
        broker.start()
        send(restored, "cut", "first", "second")
        target.read("cut", 2)
        target.until(lambda: lag(target, "cut") == 2)
        target.rivven("bridge", "pause", "cut")
        broker.stop()
        shutil.rmtree(broker.data)
        shutil.copytree(tmp_path / "older", broker.data)
        broker.start()
        send(restored, "cut", "other")
        work_until(restored, "cut", "other")

        said = target.rivven("bridge", "promote", "cut", "--force")

    assert work_until(target, "cut", "second") == ["first", "second"]
    assert "finished since then run again" in said


@pytest.mark.nightly
@pytest.mark.cluster
def test_target_below_the_level_keeps_the_settings_of_its_own_group_and_copies_others(source, tmp_path):
    cluster = ShippedCluster(tmp_path, 1)
    cluster.patch(1, f"from rivven.cluster.metadata import nodes\nnodes.LEVELS = (1, {QUEUES_LEVEL - 1})\n")
    for name in ("low-namesake", "low-new"):
        create(source, name, of_group={"share.delivery.count.limit": "2"})
    with cluster:
        older = Site(cluster)
        create(older, "local", group="low-namesake")
        before = settings(older, "low-namesake")
        older.bridge("low", source, ["low-*", "dlq.low-*"], ["low-*"])
        older.caught_up("low")

        assert "rivven cluster upgrade" in older.rivven("bridge", "promote", "low")

        assert settings(older, "low-namesake") == before
        assert settings(older, "low-new") == settings(source, "low-new")
