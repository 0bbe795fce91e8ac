"""`rivven doctor`: checks each step that a client needs, in order, until one fails.

It works with any Kafka cluster. It deletes its test topic, and reports a topic that it could not delete.
"""

from __future__ import annotations

import time
import uuid
from dataclasses import replace
from functools import cache, partial
from itertools import chain
from typing import TYPE_CHECKING

import click

from rivven_cli.doctor.audit_trail import space_findings, trail_findings
from rivven_cli.doctor.backup import backup_findings
from rivven_cli.doctor.data_rules import check_data_rules
from rivven_cli.doctor.disk import disk_findings
from rivven_cli.doctor.expiries import expiry_findings
from rivven_cli.doctor.findings import FAILED, SKIPPED, WARNING, CheckFinding, CheckReport
from rivven_cli.doctor.network import ServerAddress, check_server, parse_servers, speaks_tls
from rivven_cli.doctor.other_cluster import other_cluster_findings, refused_login_findings
from rivven_cli.doctor.restarts import restart_findings
from rivven_cli.doctor.revocations import check_revocations
from rivven_cli.doctor.rules import check_rules
from rivven_cli.doctor.tokens import token_findings
from rivven_cli.doctor.transforms import transform_findings
from rivven_cli.error_hints import login_hint
from rivven_cli.exits import Exit, from_client_failure
from rivven_cli.output import output_option
from rivven_cli.refused_records import explain_policy_violation
from rivven_cli.session import CliSession, pass_session
from rivven_cli.shell_completion import topics
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.shared_addresses import SHARED_ADDRESS_CURE, shared_addresses

if TYPE_CHECKING:
    from rivven_client.admin.nodes import NodeFinder
    from rivven_client.connection import Connection

CLOCKS_APART_MS = 1_000
"""The clock skew above which tokens, certificates and offset look-ups by time begin to go wrong."""

_CURES = {
    "certificate required": "the broker wants a client certificate: set ssl.certificate.location",
    "alert unknown ca": "the broker does not trust the authority of the client certificate",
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

    For an administrator it also shows each node's sync latency, reports when a disk is the bottleneck, and
    searches the audit trail for valid tokens. Each node also checks whether it would start again, and whether
    it runs the configuration in its file. With a backup in a bucket, it says whether a restore would succeed.
    These checks are left out unless the profile or --admin-url names the Admin API.
    """
    connection = session.connection
    ids, profile = session.client_ids(), connection.profile
    # With the client's transactional id, the test record would fence that client.
    settings = {name: value for name, value in profile.settings.items() if name not in ids}
    connection.profile = replace(profile, settings=settings)
    report = CheckReport(output)
    if _check_bootstrap_servers(connection, report) and _check_cluster(connection, report):
        _check_test_record(session, topic, report)
        if ids:
            from rivven_cli.doctor.client_ids import id_findings

            for finding in id_findings(connection, ids):
                report.add(finding)
        check_rules(session, report)
        check_revocations(session, report)
        check_data_rules(session, report)
        nodes = cache(partial(_find_nodes, session))
        for finding in chain(
            token_findings(session),
            transform_findings(session),
            expiry_findings(session),
            disk_findings(session, nodes),
            space_findings(session, nodes),
            trail_findings(session, nodes),
            backup_findings(session),
            restart_findings(session),
        ):
            report.add(finding)
    return report.end()


def _find_nodes(session: CliSession) -> NodeFinder:
    from rivven_client.admin import rest
    from rivven_client.admin.nodes import NodeFinder

    return NodeFinder(session.admin, rest.cluster_status(session.admin))


def _check_bootstrap_servers(connection: Connection, report: CheckReport) -> bool:
    """Checks the profile's bootstrap servers, and returns whether at least one can be reached."""
    usable = False
    for server in parse_servers(connection.profile.servers):
        found = [
            report.add(finding)
            for finding in check_server(server, connection.profile.settings, connection.timeout_s)
        ]
        usable = usable or found[-1].result != FAILED
    return usable


def _check_cluster(connection: Connection, report: CheckReport) -> bool:
    """Log in, ask for the metadata, and look whether the brokers it names can be reached from here."""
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
        return False
    if who:
        report.add(CheckFinding("login", f"{who} with {mechanism}", found="accepted"))
    brokers = {key: ServerAddress(each.host or "", each.port or 0) for key, each in metadata.brokers.items()}
    text = f"{len(brokers)} broker{'s' if len(brokers) != 1 else ''}, {len(metadata.topics)} topics"
    report.add(CheckFinding("metadata", "cluster", found=text))
    offline = sum(part.leader < 0 for topic in metadata.topics.values() for part in topic.partitions.values())
    if offline:
        report.add(
            CheckFinding(
                "metadata", "partitions", WARNING, f"{offline} without a leader", "start their brokers"
            )
        )
    shared = shared_addresses({key: [str(server)] for key, server in brokers.items()})
    # Every address is tried and reported, also after one has failed.
    usable = [
        _check_advertised_address(connection, server, report) for server in sorted(set(brokers.values()))
    ]
    for each in shared:
        report.add(
            CheckFinding("broker", each.address, FAILED, each.problem, SHARED_ADDRESS_CURE, Exit.UNREACHABLE)
        )
    if not all(usable) or shared:
        return False
    foreign = list(other_cluster_findings(connection, metadata.cluster_id, sorted(brokers.values())))
    for finding in foreign:
        report.add(finding)
    return not foreign


def _check_advertised_address(connection: Connection, server: ServerAddress, report: CheckReport) -> bool:
    """Returns whether an advertised broker address works. Clients switch to it after bootstrap."""
    if server in parse_servers(connection.profile.servers):
        return True
    last = [*check_server(server, connection.profile.settings, connection.timeout_s)][-1]
    if last.result != FAILED:
        report.add(CheckFinding("broker", str(server), last.result, last.found, last.cure))
        return True
    report.add(
        CheckFinding(
            "broker", str(server), FAILED, last.found, _advertised_address_hint(server, last), last.code
        )
    )
    return False


def _advertised_address_hint(server: ServerAddress, failed: CheckFinding) -> str:
    """Explains where an address comes from that nobody has typed, and names the setting."""
    cure = (
        "the bootstrap server answers, but sends clients on to this address: set the advertised listeners"
        " (Rivven's listeners[].advertised) to a host and port that clients can reach"
    )
    if server.is_loopback:
        cure += (
            f". {server.host} is the client's own machine or container, so a broker in a container must"
            " advertise its name to other containers, and its published port to the host"
        )
    return f"{cure}. If the address is right: {failed.cure}"


def _login_failure_finding(connection: Connection, failure: ClientFailed, who: str) -> CheckFinding:
    protocol = connection.profile.settings.get("security.protocol", "PLAINTEXT").upper()
    cure = next((cure for words, cure in _CURES.items() if words in failure.reason), "")
    if cure:
        return CheckFinding("login", who, FAILED, failure.reason, cure, Exit.AUTHENTICATION)
    cure = failure.hint or (
        login_hint(connection.profile) if failure.kind is FailureKind.AUTHENTICATION else failure.kind.value
    )
    if failure.kind in (FailureKind.UNREACHABLE, FailureKind.TIMEOUT):
        cure = f"is security.protocol={protocol} what this port speaks?"
        if not protocol.startswith("SASL_"):
            cure += f" With a login it is SASL_{protocol}"
        first = parse_servers(connection.profile.servers)[0]
        if not protocol.endswith("SSL") and speaks_tls(first, connection.timeout_s):
            cure = "this port speaks TLS: set security.protocol=SASL_SSL, or SSL without a user"
    return CheckFinding("login", who, FAILED, failure.reason, cure, from_client_failure(failure).code)


def _check_test_record(session: CliSession, topic: str | None, report: CheckReport) -> None:
    """Produces and consumes one test record, in `topic` or else in a temporary topic."""
    from rivven_client.admin.own_rights import is_allowed
    from rivven_client.admin.topics import create_topic, partition_numbers

    connection = session.connection
    if topic is not None:
        try:
            partition_numbers(connection, topic)  # This look-up does not auto-create the topic.
        except ClientFailed as failure:
            report.add(_failure_finding(topic, failure, FAILED))
            return
        _round_trip(session, topic, report, refusal=FAILED)
        return
    made = f"rivven-doctor-{uuid.uuid4().hex[:12]}"
    try:
        if not is_allowed(connection, "create", f"topic:{made}"):
            raise ClientFailed("the user may not create a topic for the test", FailureKind.DENIED)
        create_topic(connection, made, 1, {"message.timestamp.type": "LogAppendTime"}, validate_only=False)
    except ClientFailed as failure:
        report.add(_failure_finding("a topic for a test", failure, SKIPPED))
        return
    try:
        _round_trip(session, made, report, refusal=SKIPPED)
    finally:
        _remove(connection, made, report)


def _remove(connection: Connection, topic: str, report: CheckReport) -> None:
    from rivven_client.admin.topics import delete_topic

    try:
        delete_topic(connection, topic)
    except ClientFailed as failure:
        report.add(CheckFinding("record", f"removing {topic}", WARNING, failure.reason, "delete this topic"))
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
        report.add(CheckFinding("record", f"purging {topic}", WARNING, failure.reason, fix))


def _round_trip(session: CliSession, topic: str, report: CheckReport, refusal: str) -> None:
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
        report.add(_failure_finding(f"to {topic} and back", explained, refusal))
        return
    if received is None or received.value != value:
        cure = "does something delete or change records there?"
        report.add(
            CheckFinding("record", f"to {topic} and back", FAILED, "another came back", cure, Exit.FAILED)
        )
        return
    report.add(CheckFinding("record", f"to {topic} and back", found="the same"))
    report.add(_check_clock(connection, topic, received.timestamp_ms, before, after))


def _failure_finding(tried: str, failure: ClientFailed, refusal: str) -> CheckFinding:
    """Turns a failure to produce or consume the test record into a check result.

    If access was denied, the result is `refusal`, which is FAILED only when the user named the topic with
    --topic.
    """
    if failure.kind is FailureKind.DENIED:
        needed = "the user needs produce and consume on this topic; `rivven authz describe` lists its rights"
        cure = needed if refusal == FAILED else "name one for the test with --topic"
        return CheckFinding("record", tried, refusal, failure.reason, cure, Exit.DENIED)
    failed = from_client_failure(failure)
    return CheckFinding("record", tried, FAILED, failure.reason, failed.hint, failed.code)


def _check_clock(connection: Connection, topic: str, stamp: int, before: int, after: int) -> CheckFinding:
    """Checks the broker's clock: `stamp` is its time for a record sent between `before` and `after`."""
    from rivven_client.admin.own_rights import visible_settings

    try:
        by = visible_settings(connection, topic).get("message.timestamp.type")
    except ClientFailed:
        by = None
    if by != "LogAppendTime":
        return CheckFinding("clock", "the broker's", SKIPPED, f"{topic} keeps the times of its producers")
    apart = stamp - min(max(stamp, before), after)
    if abs(apart) < CLOCKS_APART_MS:
        return CheckFinding("clock", "the broker's", found="as here, to the second")
    text = f"{abs(apart) / 1000:.1f} s {'ahead of' if apart > 0 else 'behind'} this machine's"
    return CheckFinding("clock", "the broker's", WARNING, text, "set both by NTP")


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
