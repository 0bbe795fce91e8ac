"""The size of a shipped broker's audit trail: its bound, floods, compression, and searches far back."""

from __future__ import annotations

import json
import os
import random
import re
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rivven.errors import ErrorCode
from rivven.protocol import messages as m
from rivven.protocol.api import ApiKey
from rivven.types import Operation, ResourceType
from rivven_cli.audit.remote import RemoteSearch, remote_events
from tests.conformance.client import Client, batch
from tests.shipped.broker import RIVVEN, ShippedBroker
from tests.shipped.command import execute
from tests.shipped.earlier import FIFTH_RELEASE, program_of
from tests.shipped.file_systems import fill, small_ext4
from tests.shipped.registry import user_with
from tests.shipped.tenants import admin_of, api_of, make_tenant, rivven_as
from tests.shipped.trail import grow, log_of, rivven_audit

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

MIB = 1 << 20
SMALL_FILES = {"rotation": {"max_bytes": 65_536}}


def describe(client: Client, hundreds: int, padding: int = 0) -> None:
    """Asks about topics of ever new names, each of which is a first use."""
    for _ in range(hundreds):
        names = [random.randbytes(8 + padding // 2).hex() for _ in range(100)]
        topics = [m.MetadataRequest.MetadataRequestTopic(name=name) for name in names]
        client.call(ApiKey.METADATA, 9, m.MetadataRequest(topics=topics, allow_auto_topic_creation=False))


def closed(broker: ShippedBroker) -> list[Path]:
    return sorted(log_of(broker).parent.glob("audit.log.0*"))


def is_compressed(broker: ShippedBroker) -> bool:
    return {path.suffix for path in closed(broker)} == {".gz"}


def space(broker: ShippedBroker) -> dict[str, Any]:
    api = api_of(broker)
    broker.until(lambda: api.get("/v1/audit/head")["space"])
    found: dict[str, Any] = api.get("/v1/audit/head")["space"]
    return found


def shown(output: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in output.splitlines()]


def released_broker(directory: Path, **extra: object) -> ShippedBroker:
    """A broker whose directory and trail 0.5.0 begins."""
    broker = ShippedBroker(directory / "node", extra=extra)
    broker.program = program_of(FIFTH_RELEASE, directory)
    command = [broker.program, "server", "init", "--config", broker.config_path, "--admin", broker.admin.user]
    password = json.loads(execute([*command, "-o", "json"], check=True, timeout=120).stdout)["password"]
    broker.admin = type(broker.admin)(broker.admin.user, password)
    return broker


def test_new_audit_trail_is_bounded_compressed_and_readable_by_every_reader(own_directory: Path) -> None:
    with ShippedBroker(own_directory, extra={"audit": SMALL_FILES}) as broker:
        volume = os.statvfs(own_directory)
        assert space(broker)["bound_bytes"] == volume.f_blocks * volume.f_frsize // 10
        assert broker.metric("rivven_audit_limit_bytes") == pytest.approx(space(broker)["bound_bytes"])
        with Client(broker.connection()) as client:
            client.produced(client.create_topic("payments"), b"one")
            describe(client, 5)
        broker.until(lambda: is_compressed(broker))
        asked = "--type", "topic_create", "--result", "success", "-o", "json"
        (event,) = shown(rivven_as(broker, None, "audit", "search", "--remote", *asked, check=True).stdout)
        report = json.loads(rivven_as(broker, None, "audit", "report", "--json", check=True).stdout)
        assert [(row["topic"], row["wrote"]) for row in report["topics"]] == [("payments", 1)]
    directory = log_of(broker).parent
    for command in "search", "tail", "export":
        assert shown(rivven_audit(command, directory, "--since", "1h", *asked)) == [event]
    assert json.loads(rivven_audit("verify", directory, "-o", "json"))["first_sequence"] == 0
    assert json.loads(rivven_audit("report", directory, "--json"))["topics"][0]["topic"] == "payments"


def test_event_flood_evicts_no_other_users_events_from_a_size_limited_audit_trail(
    own_directory: Path,
) -> None:
    with ShippedBroker(own_directory, extra={"audit": {"retention": {"max_bytes": "16MiB"}}}) as broker:
        assert space(broker)["bound_bytes"] == 16 * MIB
        with Client(broker.connection()) as admin:
            topic, reader = admin.create_topic(), admin.create_user()
            admin.allow(reader.user, Operation.READ, ResourceType.TOPIC, topic)
            describe(admin, 150, padding=200)
            with Client(broker.connection(account=reader)) as client:
                client.fetch(topic, 0)
                client.fetch("secrets", 0)
        assert broker.metric("rivven_audit_coarse_total") > 5_000
    directory = log_of(broker).parent
    assert sum(path.stat().st_size for path in directory.iterdir()) < 3 * MIB
    of_reader = shown(rivven_audit("search", directory, "--principal", f"user:{reader.user}", "-o", "json"))
    uses = {(event["resource"], event["result"]) for event in of_reader if event["action"] == "consume"}
    assert uses == {(f"topic:{topic}", "allowed"), ("topic:secrets", "denied")}
    described = shown(rivven_audit("export", directory, "--action", "describe", "--resource", "topic:*"))
    dropped = json.loads(rivven_audit("verify", directory, "-o", "json"))["dropped_events"]
    assert sum(event["details"]["count"] for event in described) + dropped >= 15_000


def delete_until_refused(client: Client) -> int:
    """Asks to delete topics of ever new names. Returns how many were tried before the refusal."""
    for tried in range(0, 20_000, 100):
        request = m.DeleteTopicsRequest(topic_names=[random.randbytes(100).hex() for _ in range(100)])
        answer = client.call(ApiKey.DELETE_TOPICS, 5, request)
        if answer.responses[0].error_code == ErrorCode.POLICY_VIOLATION:
            return tried
    raise AssertionError("the user is never refused")


def test_flood_of_denied_changes_is_audited_as_counts_and_a_restart_does_not_reset_the_users_limit(
    own_directory: Path,
) -> None:
    with ShippedBroker(own_directory, extra={"audit": {"retention": {"max_bytes": "16MiB"}}}) as broker:
        space(broker)
        with Client(broker.connection()) as admin:
            eve = admin.create_user()
        with Client(broker.connection(account=eve)) as client:
            assert delete_until_refused(client) > 0
            # Each compressed file leaves a little more room than was estimated.
            assert sum(delete_until_refused(client) for _ in range(20)) <= 500
        assert 1 <= broker.logged().count("share of the audit trail") <= 2
        broker.restart()
        stored = space(broker)["stored_bytes"]
        with Client(broker.connection(account=eve)) as client:
            assert delete_until_refused(client) <= 300
        with Client(broker.connection()) as admin:
            admin.create_topic()
    assert stored < 4 * MIB
    asked = "--principal", f"user:{eve.user}", "--result", "denied", "--reason", "*room for", "-o", "json"
    counts = shown(rivven_audit("search", log_of(broker).parent, *asked))
    assert sum(event["details"]["count"] for event in counts) >= 2_200


def test_restart_does_not_reset_a_tenants_audit_write_limit(own_directory: Path) -> None:
    with ShippedBroker(own_directory) as broker:
        tenant = make_tenant(broker, "acme", audit_bytes=32 * MIB)
        with Client(tenant.connection()) as client:
            first = delete_until_refused(client)
        broker.restart()
        broker.restart()  # A run in which the tenant is idle must keep its shares too.
        with Client(tenant.connection()) as client:
            assert delete_until_refused(client) < first // 2


def test_tenant_audit_flood_is_aggregated_into_counts_and_earlier_events_stay_searchable(
    own_directory: Path,
) -> None:
    with ShippedBroker(own_directory) as broker:
        tenant = make_tenant(broker, "acme", audit_bytes=32 * MIB)
        with Client(tenant.connection()) as client:
            client.create_topic("payments")
            for _ in range(10):  # The pauses let the trail's queue drain.
                describe(client, 10)
                tenant.api(None).get("/v1/audit/coverage")
        assert tenant.api(None).get("/v1/audit/lines")["end"] < 7_000
        account = tenant.account(None)
        for way in (["--remote"], []):
            search = "audit", "search", *way, "-o", "json", "--type", "topic_create", "--result", "success"
            done = rivven_as(broker, account, *search, "--since", "1h", check=True)
            assert ([event["resource"] for event in shown(done.stdout)], done.stderr) == (
                ["topic:payments"],
                "",
            )
            assert rivven_as(broker, account, *search, "--since", "2099-01-01", check=True).stdout == ""
        assert tenant.api(None).get("/v1/audit/lines", {"since": "2099"})["items"] == []
        report = json.loads(rivven_as(broker, account, "audit", "report", "--json", check=True).stdout)
        assert any("user:alice were counted together" in gap["reason"] for gap in report["gaps"])


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_tenant_audit_report_shows_a_gap_for_lines_removed_by_the_size_limit(own_directory: Path) -> None:
    settings = {"log.retention.check.interval.ms": 200}
    with ShippedBroker(own_directory, settings=settings) as broker:
        tenant = make_tenant(broker, "acme", audit_bytes=1 << 30)
        api = tenant.api(None)
        for _ in range(6):  # A restart renews the user's allowance for a minute.
            with Client(tenant.connection()) as client:
                for _ in range(16):
                    describe(client, 10, padding=200)
                    api.get("/v1/audit/coverage")
            broker.restart()
        account = tenant.account(None)
        rivven_as(broker, None, "tenant", "alter", "acme", "--audit-bytes", "32MiB", check=True)
        broker.until(lambda: api.get("/v1/audit/lines")["start"])
        broker.restart()  # Otherwise it would take a minute.
        api.get("/v1/audit/coverage")
        verified = json.loads(rivven_as(broker, account, "audit", "verify", "-o", "json", check=True).stdout)
        assert "by audit_bytes" in verified["removed"]
        report = rivven_as(broker, account, "audit", "report", "--since", "1h", "--json", check=True)
        assert "removed by audit_bytes" in json.loads(report.stdout)["gaps"][0]["reason"]


def test_remote_audit_search_covers_the_entire_since_period_also_in_a_trail_of_0_5_0(
    own_directory: Path,
) -> None:
    search = "audit", "search", "--remote", "--since", "1h", "-o", "json"
    # A bracket keeps the node from skipping lines unparsed, so that the search takes several pages.
    creation = "--type", "[t]opic_create", "--result", "[s]uccess"
    with released_broker(own_directory) as broker:
        with Client(broker.connection()) as client:
            client.create_topic("payments")
            for _ in range(9):
                describe(client, 10)
                api_of(broker).get("/v1/audit/head")
        assert log_of(broker).stat().st_size > 4.2 * MIB

        broker.program = RIVVEN
        broker.restart()
        done = rivven_as(broker, None, *search, *creation)
        assert ([event["resource"] for event in shown(done.stdout)], done.stderr) == (["topic:payments"], "")
        done = rivven_as(broker, None, *search, "--limit", "1500", check=True)
        assert len(shown(done.stdout)) == 1_500 and "only the newest 1500 are shown" in done.stderr
        with admin_of(broker) as admin:
            events = admin.audit(since=datetime.now(UTC) - timedelta(hours=1))
        assert [event["sequence"] for event in events] == list(range(len(events)))


def test_audit_trail_of_0_5_0_gets_no_bound_and_is_compressed_only_on_request(own_directory: Path) -> None:
    with released_broker(own_directory, audit=SMALL_FILES) as broker:
        released, directory = broker.program, log_of(broker).parent
        for broker.program in released, RIVVEN, RIVVEN:
            broker.restart()
            with Client(broker.connection()) as client:
                describe(client, 3)
        assert (space(broker)["bound_bytes"], space(broker)["compressed"]) == (None, False)
        assert broker.stop() == 0
        verify = "verify", directory, "-o", "json"
        before = json.loads(rivven_audit(*verify))
        assert before["first_sequence"] == 0 and before["files"] == len(closed(broker)) + 1 > 3

        broker.change(audit={"rotation": {"compress": True}})
        broker.start()
        broker.until(lambda: is_compressed(broker))
    assert json.loads(rivven_audit(*verify, "--head", before["head"]))["first_sequence"] == 0


def test_remote_audit_search_without_a_start_time_reports_how_far_back_it_looked(
    own_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with ShippedBroker(own_directory) as broker:
        with Client(broker.connection()) as client:
            client.create_topic("payments")
        assert broker.stop() == 0
        grow(broker, 6, MIB)
        broker.start()
        # No time at all, so that the search gives up after its first page on any machine.
        session: Any = SimpleNamespace(admin=api_of(broker), timeout_s=0.0)
        creation = {"event_type": "[t]opic_create", "result": "[s]uccess"}
        assert list(remote_events(session, (), RemoteSearch(creation, 10))) == []
        assert re.search(r"may be missing: it was searched only back to \d{4}-", capsys.readouterr().err)
        (event,) = remote_events(session, (), RemoteSearch(creation | {"since": "1h"}, 10))
        assert (event["resource"], capsys.readouterr().err) == ("topic:payments", "")


def size_unless_removed(path: Path) -> int:
    """The broker may remove a file at any moment after it was listed."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def test_audit_trail_that_fills_the_disk_causes_a_warning_and_a_size_limit_frees_space(
    own_directory: Path,
) -> None:
    unbounded = {"retention": {"max_bytes": None}, "rotation": {"compress": False}}
    with ShippedBroker(own_directory, extra={"audit": unbounded}) as broker:
        assert space(broker)["warning"] == ""
        assert broker.stop() == 0
        grow(broker, 20, MIB)
        oldest = closed(broker)[0]
        size = oldest.stat().st_size
        os.truncate(oldest, shutil.disk_usage(own_directory).free // 30)  # sparse
        broker.start()
        assert "would fill its volume in" in space(broker)["warning"]
        assert broker.metric("rivven_audit_space_low") == 1
        broker.until(lambda: broker.logs("set audit.retention.max_bytes"))
        # An administrator's doctor would search the gigabytes of the sparse file for tokens.
        observer = user_with(broker, {"cluster": ["describe"]})
        assert "would fill its volume in" in rivven_as(broker, observer, "doctor").stdout
        assert broker.stop() == 0
        os.truncate(oldest, size)

        broker.change(audit=unbounded | {"retention": {"max_bytes": "16MiB"}})
        broker.start()
        broker.until(lambda: sum(map(size_unless_removed, closed(broker))) < 15 * MIB)
        report = json.loads(rivven_as(broker, None, "audit", "report", "--since", "1h", "--json").stdout)
        assert "removed by audit.retention.max_bytes" in report["gaps"][0]["reason"]
    verified = json.loads(rivven_audit("verify", log_of(broker).parent, "-o", "json"))
    assert verified["intact"] and "by audit.retention.max_bytes" in verified["removed"]


def test_audit_size_limit_frees_a_completely_full_disk(own_directory: Path) -> None:
    broker = ShippedBroker(own_directory, settings={"log.dir.reserve.bytes": 0})
    with small_ext4(own_directory / "disk", 64) as disk:
        broker.data = disk / "data"
        broker.change(data_dir=str(broker.data))
        with broker:
            with Client(broker.connection()) as client:
                topic = client.create_topic()
            assert broker.stop() == 0
            grow(broker, 36, MIB)
            log_of(broker).touch()
            fill(disk / "other")
            broker.change(audit={"retention": {"max_bytes": "16MiB"}})
            broker.start()
            broker.until(lambda: shutil.disk_usage(disk).free > 16 * MIB)
            with Client(broker.connection()) as client:
                broker.until(lambda: not client.produce(topic, batch(b"one")).error_code)
        assert (
            "max_bytes" in json.loads(rivven_audit("verify", log_of(broker).parent, "-o", "json"))["removed"]
        )
