"""`rivven doctor`: tries each step that a client needs until one fails, and shows the broker's findings.

It works with any Kafka cluster. It deletes its test topic, and reports a topic that it could not delete.
"""

from __future__ import annotations

import time
import uuid
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from rivven_cli.doctor.codes import (
    ADVERTISED_UNUSABLE,
    CLIENT_CLOCK_DIFFERS,
    LEADERS_MISSING,
    LOGIN_FAILED,
    RECORD_FAILED,
    TEST_TOPIC_LEFT,
    passed,
    skipped,
)
from rivven_cli.doctor.health import health_findings
from rivven_cli.doctor.network import ServerAddress, check_server, parse_servers, speaks_tls
from rivven_cli.doctor.other_cluster import other_cluster_findings, refused_login_findings
from rivven_cli.doctor.profile_addresses import outdated_profile_findings
from rivven_cli.doctor.report import CheckReport
from rivven_cli.error_hints import login_hint
from rivven_cli.exits import from_client_failure
from rivven_cli.output import output_option
from rivven_cli.refused_records import explain_policy_violation
from rivven_cli.session import CliSession, pass_session
from rivven_cli.shell_completion import topics
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.findings import Finding
from rivven_shared.shared_addresses import SHARED_ADDRESS_CURE, shared_addresses

if TYPE_CHECKING:
    from rivven_client.connection import Connection

CLOCKS_APART_MS = 1_000
"""The clock skew above which tokens, certificates and offset look-ups by time begin to go wrong."""

_CURES = {
    "certificate required": "the broker requires a client certificate: set ssl.certificate.location",
    "alert unknown ca": "the broker does not trust the CA of the client certificate",
    "alert certificate": "the broker refuses the client certificate; see it with `rivven tls inspect`",
    "mechanisms:": "set sasl.mechanism to one of those that the broker supports, or let it offer this one",
}
"""Advice for a refused login, keyed by words in librdkafka's error."""


@click.command()
@click.option(
    "--topic",
    metavar="NAME",
    shell_complete=topics,
    help="Write the test record to this topic, where it stays.",
)
@output_option
@pass_session
def doctor(session: CliSession, topic: str | None, output: str) -> int:
    """Diagnose why a client does not work, and show how to fix it.

    It checks the host name, port, TLS, authentication, metadata, the advertised brokers, the round trip of a
    record, and the clocks. The record goes to a temporary topic, or to --topic. It also checks the
    permissions for the file's group.id and transactional.id, without disturbing the clients that use them.

    Then it has the broker run all its health checks, also the costly ones, and says whether the cluster is
    healthy. That needs Describe on the cluster, and the Admin API in the profile or --admin-url. Without the
    Admin API, it only looks for ACLs that match nothing.
    """
    connection = session.connection
    ids, profile = session.client_ids(), connection.profile
    # With the client's transactional id, the test record would fence that client.
    settings = {name: value for name, value in profile.settings.items() if name not in ids}
    connection.profile = replace(profile, settings=settings)
    report = CheckReport(output)
    reached = _check_bootstrap_servers(connection, report)
    if not reached:
        return report.end()
    advertised = _check_cluster(connection, report)
    is_usable = bool(advertised)
    if is_usable and not session.servers:
        for finding in outdated_profile_findings(profile, advertised, reached):
            report.add(finding)
    if is_usable:
        _check_test_record(session, topic, report)
    if is_usable and ids:
        from rivven_cli.doctor.client_ids import id_findings

        for finding in id_findings(connection, ids):
            report.add(finding)
    # The broker may know why an advertised address fails. But a refused login is not repeated there.
    if is_usable or (profile.admin_url and not report.has(LOGIN_FAILED)):
        for finding in health_findings(session):
            report.add(finding)
    return report.end()


def _check_bootstrap_servers(connection: Connection, report: CheckReport) -> list[ServerAddress]:
    """Checks the profile's bootstrap servers, and returns those that can be reached."""
    reached = []
    for server in parse_servers(connection.profile.servers):
        found = [
            report.add(finding)
            for finding in check_server(server, connection.profile.settings, connection.timeout_s)
        ]
        if not found[-1].exit_code:
            reached.append(server)
    return reached


def _check_cluster(connection: Connection, report: CheckReport) -> list[ServerAddress]:
    """Log in, ask for the metadata, and look whether the brokers it names can be reached from here.

    Returns their addresses, or none if a step has failed.
    """
    settings = connection.profile.settings
    mechanism = settings.get("sasl.mechanism", settings.get("sasl.mechanisms"))
    who = settings.get("sasl.username", mechanism) if mechanism else None
    try:
        metadata = connection.call(connection.admin().list_topics)
    except ClientFailed as failure:
        # librdkafka drops the bootstrap address once it knows advertised ones, often before our response.
        named = [server for address in sorted(connection.unreached) for server in parse_servers(address)]
        usable = [_check_advertised_address(connection, server, report) for server in named]
        if all(usable):
            login = f"{who} with {mechanism}" if who else "without a user"
            for finding in refused_login_findings(connection, failure) or [
                _login_failure_finding(connection, failure, login)
            ]:
                report.add(finding)
        return []
    if who:
        report.add(passed("login", f"{who} with {mechanism}", "accepted"))
    brokers = {key: ServerAddress(each.host or "", each.port or 0) for key, each in metadata.brokers.items()}
    text = f"{len(brokers)} broker{'s' if len(brokers) != 1 else ''}, {len(metadata.topics)} topics"
    report.add(passed("metadata", "cluster", text))
    offline = sum(part.leader < 0 for topic in metadata.topics.values() for part in topic.partitions.values())
    if offline:
        report.add(LEADERS_MISSING.finding(f"{offline} without a leader", subject="partitions"))
    shared = shared_addresses({key: [str(server)] for key, server in brokers.items()})
    # Every address is tried and reported, also after one has failed.
    usable = [
        _check_advertised_address(connection, server, report) for server in sorted(set(brokers.values()))
    ]
    for each in shared:
        report.add(
            ADVERTISED_UNUSABLE.finding(each.problem, subject=each.address, remedy=SHARED_ADDRESS_CURE)
        )
    if not all(usable) or shared:
        return []
    foreign = list(other_cluster_findings(connection, metadata.cluster_id, sorted(brokers.values())))
    for finding in foreign:
        report.add(finding)
    return [] if foreign else list(brokers.values())


def _check_advertised_address(connection: Connection, server: ServerAddress, report: CheckReport) -> bool:
    """Returns whether an advertised broker address works. Clients switch to it after bootstrap."""
    if server in parse_servers(connection.profile.servers):
        return True
    last = [*check_server(server, connection.profile.settings, connection.timeout_s)][-1]
    if not last.exit_code:
        report.add(replace(last, area="broker", subject=str(server)))
        return True
    remedy = _advertised_address_hint(server, last)
    unusable = ADVERTISED_UNUSABLE.finding(last.text, subject=str(server), remedy=remedy)
    report.add(replace(unusable, exit_code=last.exit_code))
    return False


def _advertised_address_hint(server: ServerAddress, failed: Finding) -> str:
    """Explains where an address comes from that nobody has typed, and names the setting."""
    cure = (
        "the bootstrap server answers, but advertises this address to clients: set the advertised listeners"
        " (Rivven's listeners[].advertised) to a host and port that clients can reach"
    )
    if server.is_loopback:
        cure += (
            f". {server.host} is the client's own machine or container, so a broker in a container must"
            " advertise its name to other containers, and its published port to the host"
        )
    return f"{cure}. If the address is right: {failed.remedy}"


def _login_failure_finding(connection: Connection, failure: ClientFailed, who: str) -> Finding:
    protocol = connection.profile.settings.get("security.protocol", "PLAINTEXT").upper()
    cure = next((cure for words, cure in _CURES.items() if words in failure.reason), "")
    if cure:
        return LOGIN_FAILED.finding(failure.reason, subject=who, remedy=cure)
    cure = failure.hint or (
        login_hint(connection.profile) if failure.kind is FailureKind.AUTHENTICATION else failure.kind.value
    )
    if failure.kind in (FailureKind.UNREACHABLE, FailureKind.TIMEOUT):
        cure = f"check that this listener uses security.protocol={protocol}"
        if not protocol.startswith("SASL_"):
            cure += f"; if it requires SASL, set SASL_{protocol}"
        first = parse_servers(connection.profile.servers)[0]
        if not protocol.endswith("SSL") and speaks_tls(first, connection.timeout_s):
            cure = "this port speaks TLS: set security.protocol=SASL_SSL, or SSL without a user"
    finding = LOGIN_FAILED.finding(failure.reason, subject=who, remedy=cure)
    return replace(finding, exit_code=from_client_failure(failure).code)


def _check_test_record(session: CliSession, topic: str | None, report: CheckReport) -> None:
    """Produces and consumes one test record, in `topic` or else in a temporary topic."""
    from rivven_client.admin.own_rights import is_allowed
    from rivven_client.admin.topics import create_topic, partition_numbers

    connection = session.connection
    if topic is not None:
        try:
            partition_numbers(connection, topic)  # This look-up does not auto-create the topic.
        except ClientFailed as failure:
            report.add(_failure_finding(topic, failure, is_named=True))
            return
        _round_trip(session, topic, report, is_named=True)
        return
    made = f"rivven-doctor-{uuid.uuid4().hex[:12]}"
    try:
        if not is_allowed(connection, "create", f"topic:{made}"):
            raise ClientFailed("the user may not create a temporary topic", FailureKind.DENIED)
        create_topic(connection, made, 1, {"message.timestamp.type": "LogAppendTime"}, validate_only=False)
    except ClientFailed as failure:
        report.add(_failure_finding("produce and consume test", failure, is_named=False))
        return
    try:
        _round_trip(session, made, report, is_named=False)
    finally:
        _remove(connection, made, report)


def _remove(connection: Connection, topic: str, report: CheckReport) -> None:
    from rivven_client.admin.topics import delete_topic

    try:
        delete_topic(connection, topic)
    except ClientFailed as failure:
        report.add(TEST_TOPIC_LEFT.finding(failure.reason, subject=f"removing {topic}"))
    else:
        _purge_if_kept(connection, topic, report)


def _purge_if_kept(connection: Connection, topic: str, report: CheckReport) -> None:
    """Purges the deleted test topic, which a grace period would keep among those that can be restored."""
    from rivven_client.admin.deleted_topics import deleted_topics, purge_topic
    from rivven_client.admin.discovery import with_admin_url
    from rivven_client.admin.http import AdminApi

    timeout_s = connection.timeout_s / 3
    try:
        api = AdminApi(with_admin_url(connection.profile, timeout_s), timeout_s)
        if all(row["topic"] != topic for row in deleted_topics(api)):
            return
    except ClientFailed:  # Only the Admin API lists and purges deleted topics, and a broker may have none.
        return
    try:
        purge_topic(api, topic, None)
    except ClientFailed as failure:
        fix = f"run `rivven topic purge {topic}`"
        report.add(TEST_TOPIC_LEFT.finding(failure.reason, subject=f"purging {topic}", remedy=fix))


def _round_trip(session: CliSession, topic: str, report: CheckReport, *, is_named: bool) -> None:
    from rivven_client.consumer.record_reader import RecordReader, Start
    from rivven_client.producer.record_writer import RecordWriter

    connection = session.connection
    value = f"rivven doctor {uuid.uuid4()}".encode()
    try:
        writer = RecordWriter(connection, topic)
        before = _now_ms()
        writer.write(value, None, ())
        writer.close()
        after = _now_ms()
        assert writer.last is not None
        partition, offset = writer.last
        start = Start("offset", offset)
        reader = RecordReader(connection, [topic], start=start, partition=partition, to_the_end=True)
        try:
            received = next(iter(reader), None)
        finally:
            reader.close()
    except ClientFailed as failure:
        explained = (
            explain_policy_violation(session, failure) if failure.code == "POLICY_VIOLATION" else failure
        )
        report.add(_failure_finding(f"round trip through {topic}", explained, is_named=is_named))
        return
    if received is None or received.value != value:
        cure = "does something delete or change records there?"
        report.add(
            RECORD_FAILED.finding(
                "the consumed record differs from the produced one",
                subject=f"round trip through {topic}",
                remedy=cure,
            )
        )
        return
    report.add(passed("record", f"round trip through {topic}", "produced and consumed"))
    report.add(_check_clock(connection, topic, received.timestamp_ms, before, after))


def _failure_finding(tried: str, failure: ClientFailed, *, is_named: bool) -> Finding:
    """Turns a failure to produce or consume the test record into a finding.

    A denial fails the command only if the user has named the topic with --topic.
    """
    failed = from_client_failure(failure)
    cure = failed.hint
    if failure.kind is FailureKind.DENIED:
        if not is_named:
            return skipped("record", tried, failure.reason, "pass an existing topic with --topic")
        cure = (
            "the user needs produce and consume on this topic; `rivven authz describe` lists its permissions"
        )
    return replace(RECORD_FAILED.finding(failure.reason, subject=tried, remedy=cure), exit_code=failed.code)


def _check_clock(connection: Connection, topic: str, stamp: int, before: int, after: int) -> Finding:
    """Checks the broker's clock: `stamp` is its time for a record sent between `before` and `after`."""
    from rivven_client.admin.own_rights import visible_settings

    try:
        by = visible_settings(connection, topic).get("message.timestamp.type")
    except ClientFailed:
        by = None
    if by != "LogAppendTime":
        return skipped(
            "clock",
            "the broker's clock",
            f"{topic} uses producer timestamps (CreateTime), so the clocks cannot be compared",
        )
    apart = stamp - min(max(stamp, before), after)
    if abs(apart) < CLOCKS_APART_MS:
        return passed("clock", "the broker's clock", "within one second of this machine's clock")
    text = f"{abs(apart) / 1000:.1f} s {'ahead of' if apart > 0 else 'behind'} this machine's"
    return CLIENT_CLOCK_DIFFERS.finding(text, subject="the broker's clock")


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
