"""`rivven group`: list, describe, alter, delete, redrive. `group_reset` has reset-offsets."""

from __future__ import annotations

import signal
import time
from contextlib import closing, suppress
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any, Final, cast, get_args

import click

from rivven.text import visible
from rivven_cli.commands.group_reset import reset_offsets
from rivven_cli.effects import change_each, warn_of_effects, will_ask
from rivven_cli.every_node import EveryNode
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.name_value_pairs import parse_name_values
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    show_one,
    show_rows,
    warn,
    with_name_field,
    yes_option,
)
from rivven_cli.pasted_commands import add_typed_options
from rivven_cli.progress import Progress
from rivven_cli.session import CliSession, pass_session
from rivven_cli.shell_completion import groups
from rivven_cli.shell_completion import topics as topics_known
from rivven_cli.times import time_text
from rivven_cli.unit_options import convert_setting_units
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.durations import duration_text
from rivven_shared.effects.effect import Effect
from rivven_shared.effects.jobs import JobQuery, concerns_jobs, total_jobs
from rivven_shared.effects.offsets import describe_group_deletion

if TYPE_CHECKING:
    from rivven_client.admin.groups import GroupInfo, OffsetInfo
    from rivven_client.admin.lag import LagReport
    from rivven_shared.admin_answers import LagRow
    from rivven_shared.lag_causes import Cause

_Row = dict[str, Any]

DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"
_OFFSET_COLUMNS: Final = ("topic", "partition", "committed", "end", "lag")

streams_option = click.option(
    "--streams", is_flag=True, help="Only streams groups; describe then shows their tasks."
)


@click.group()
def group() -> None:
    """Manage consumer, share and streams groups."""


@group.command("list")
@streams_option
@output_option
@pass_session
def list_(session: CliSession, streams: bool, output: str) -> None:
    """List groups."""
    from rivven_client.admin.groups import list_groups, share_and_streams_groups
    from rivven_client.jobs.redrive_groups import purpose_of_share_group

    nodes = EveryNode(session, "streams-groups")
    if streams:
        states = {
            row["group"]: row["state"].lower()
            for own in nodes.listings(rest.list_streams_groups).values()
            for row in own
        }
        rows = [{"group": name, "state": states[name], "kind": "streams"} for name in sorted(states)]
    else:
        found = list_groups(session.connection)
        try:
            found += share_and_streams_groups(session.connection)
        except ClientFailed as failure:
            warn(f"share and streams groups are not listed: {failure.reason}")
        rows = [asdict(each) for each in sorted(found, key=lambda each: each.group)]
    columns = ["group", "state", "kind"]
    for row in rows:
        if row["kind"] == "share" and (purpose := purpose_of_share_group(row["group"])):
            row["purpose"] = purpose
    columns += ["purpose"] if any("purpose" in row for row in rows) else []
    show_rows(output, [with_name_field(row, "group") for row in rows], columns)
    nodes.report_missing_nodes()


@group.command("describe")
@click.argument("name", shell_complete=groups)
@streams_option
@click.option("--all-settings", is_flag=True, help="Also settings that have the broker's default.")
@output_option
@pass_session
def describe(session: CliSession, name: str, streams: bool, all_settings: bool, output: str) -> None:
    """Show a group's settings, members and lag with its causes, or the states of a share group's records."""
    from rivven_client.admin.groups import group_settings
    from rivven_client.admin.lag import LagReport
    from rivven_client.admin.own_rights import sees_group_settings
    from rivven_shared.lag_causes import total_lag

    settings = None
    try:
        if all_settings or sees_group_settings(session.connection, name):
            own, everything = group_settings(session.connection, name)
            settings = everything if all_settings else own
    except ClientFailed as failure:  # Settings need a right of their own, and an older Kafka has none.
        if all_settings or failure.kind not in (FailureKind.DENIED, FailureKind.INVALID):
            raise
    try:
        facts, members, report = (_describe_streams_group if streams else _describe_group)(session, name)
    except ClientFailed as failure:
        if failure.kind is not FailureKind.NOT_FOUND:
            raise
        _warn_of_denied_consumers(session, name)
        if not settings:
            raise
        warn(f"only settings are shown: {failure.reason}")
        facts, members, report = {"group": name, "state": None}, [], LagReport([], [], [])
    facts["lag"] = total_lag([row["lag"] for row in report.partitions])
    if output != "table":
        explanation = {"causes": list(map(asdict, report.causes)), "unchecked": report.unchecked}
        offsets = list(map(_with_integer_commit, report.partitions))
        parts = {"settings": settings, "members": members, "offsets": offsets}
        show_one(output, {**facts, "name": name, **parts, **explanation})
        return
    jobs = facts.pop("jobs", None)
    show_one(output, facts | {f"setting {key}": value for key, value in (settings or {}).items()})
    if jobs:
        _show_jobs(jobs)
    if members:
        click.echo()
        show_rows(output, members, tuple(members[0]))
    if facts.get("kind") != "share":
        _show_lag(report)
    elif report.partitions:
        click.echo()
        show_rows(output, report.partitions, _OFFSET_COLUMNS)


def _with_integer_commit(row: LagRow) -> LagRow:
    """Scripts rely on `committed` being an integer, so a missing commit is -1 as in Kafka's protocol."""
    from rivven_shared.lag import NO_COMMIT

    return row | {"committed": NO_COMMIT} if row["committed"] is None else row


def _show_lag(report: LagReport) -> None:
    if report.partitions:
        click.echo()
        rows = [{**row, **_format_times(row)} for row in report.partitions]
        show_rows("table", rows, (*_OFFSET_COLUMNS, "behind", "last_commit", "member"))
    paragraphs = [_format_cause(cause) for cause in report.causes]
    if not paragraphs and any(row["seconds_behind"] for row in report.partitions):
        paragraphs.append(
            ["No cause was found. If the lag keeps growing, the consumers are too slow or too few."]
        )
    if report.unchecked:
        paragraphs.append(report.unchecked)
    for lines in paragraphs:
        click.echo("\n" + "\n".join(map(visible, lines)))


def _format_times(row: LagRow) -> _Row:
    seconds, at_ms = row["seconds_behind"], row["committed_at_ms"]
    last_commit = "never" if row["committed"] is None else None
    if at_ms is not None:
        last_commit = f"{duration_text(max(0, time.time_ns() // 1_000_000 - at_ms))} ago"
    return {"behind": None if seconds is None else duration_text(seconds * 1000), "last_commit": last_commit}


def _format_cause(cause: Cause) -> list[str]:
    lines = [f"Cause: {cause.text}", f"  {cause.advice}"]
    return [*lines, add_typed_options(f"    {cause.command}")] if cause.command else lines


def _warn_of_denied_consumers(session: CliSession, name: str) -> None:
    """Names the denials that keep a group from coming to exist, if the Admin API knows of any."""
    from rivven_client.admin.lag import fetch_lag_report

    with suppress(ClientFailed):
        for cause in fetch_lag_report(session.discover_admin_of_connection(), name).causes:
            warn(f"{cause.text} {cause.advice} {cause.command}")


def _show_jobs(jobs: _Row) -> None:
    click.echo()
    due = {}
    if (due_ms := jobs["next_due_ms"]) is not None:
        due["next due"] = time_text(due_ms)
    lost = ["lost"] if jobs["lost"] else []
    states = "waiting", "delayed", "running", "retrying", "dead", "unwritten", *lost
    show_rows("table", [jobs | due], (*states, *due))
    if lost:
        warn(f"warning: jobs were removed from their topic before they ran, as by retention: {jobs['lost']}")
    if jobs["masked_reason"]:
        warn(f"warning: {jobs['masked_reason']}")
    if jobs["unwritten_reason"]:
        warn(f"warning: dead letters cannot be written: {jobs['unwritten_reason']}")
    if jobs["full"]:
        warn("warning: the group has no room for more delayed or retrying jobs, which holds up new ones")


@group.command("alter")
@click.argument("name", shell_complete=groups)
@click.option("--set", "settings", multiple=True, metavar="NAME=VALUE", help="Set a setting; repeatable.")
@click.option(
    "--unset", "removed", multiple=True, metavar="NAME", help="Reset to the broker's default; repeatable."
)
@dry_run_option
@output_option
@pass_session
def alter(
    session: CliSession,
    name: str,
    settings: tuple[str, ...],
    removed: tuple[str, ...],
    dry_run: bool,
    output: str,
) -> None:
    """Change a group's settings, even before it exists. Other settings are unchanged."""
    from rivven_client.admin.groups import alter_group, group_settings

    changes = convert_setting_units(parse_name_values(settings, "--set"))
    if not changes and not removed:
        raise click.UsageError("Nothing to change: give --set or --unset.")
    alter_group(session.connection, name, changes, removed, validate_only=dry_run)
    if topic := changes.get(DEAD_LETTER_TOPIC):
        _warn_if_unusable(session, topic)
    if dry_run:
        _, now = group_settings(session.connection, name)
        rows = [
            {"setting": key, "before": now.get(key), "after": changes.get(key)}
            for key in (*changes, *removed)
        ]
        show_rows(output, rows, ("setting", "before", "after"))
        return
    report_done(output, f"group {name} changed", {"group": name, "set": changes, "unset": list(removed)})


def _warn_if_unusable(session: CliSession, topic: str) -> None:
    """Warns if a share group could not write dead letters to this topic.

    The broker accepts any topic name, as Kafka does. Broker settings that the user may not read count as
    defaults.
    """
    from confluent_kafka.admin import ConfigResource

    from rivven_client.admin.own_rights import is_allowed
    from rivven_client.admin.topics import cluster_info, topic_settings

    connection, stem, broker = session.connection, "errors.deadletterqueue.", {}
    with suppress(ClientFailed):
        if is_allowed(connection, "DESCRIBE_CONFIGS", "cluster"):
            node = ConfigResource(ConfigResource.Type.BROKER, str(cluster_info(connection).controller))
            entries = connection.read(lambda admin: admin.describe_configs([node])[node])
            broker = {key: entry.value for key, entry in entries.items()}
    if not topic.startswith(prefix := broker.get(f"{stem}topic.name.prefix", "dlq.") or ""):
        warn(f"warning: dead letters wait while the broker requires their topic to begin with {prefix!r}")
    if not is_allowed(connection, "DESCRIBE_CONFIGS", f"topic:{topic}"):
        return
    try:
        if topic_settings(connection, topic)[1].get(f"{stem}group.enable") != "true":
            warn(f"warning: dead letters wait until {topic} has {stem}group.enable=true")
    except ClientFailed as failure:
        if failure.kind is FailureKind.NOT_FOUND and broker.get(f"{stem}auto.create.topics.enable") != "true":
            warn(f"warning: dead letters wait until {topic} is created with {stem}group.enable=true")


group.add_command(reset_offsets)


@group.command("delete")
@click.argument("names", nargs=-1, required=True, shell_complete=groups)
@click.option("--force", is_flag=True, help="Also a group that remembers which dead letters were sent back.")
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(
    session: CliSession, names: tuple[str, ...], force: bool, yes: bool, dry_run: bool, output: str
) -> None:
    """Delete groups that have no members, with their offsets.

    It checks all the groups first, and deletes none if one would be refused.
    """
    from rivven_client.admin.groups import delete_group

    checked = {name: _check_deletion(session, name, dry_run=dry_run) for name in dict.fromkeys(names)}
    for why in filter(None, (_why_keep(session, name, info) for name, info in checked.items())):
        if not force:
            hint = "trim its dead-letter topic first, or add --force"
            raise CommandFailed(f"nothing was deleted: {why}", hint, Exit.REFUSED)
        warn(f"warning: {why}")
    known = {name: info for name, info in checked.items() if info is not None}
    effects = {name: _describe_deletion(session, info) for name, info in known.items()}
    warn_of_effects([effect for own in effects.values() for effect in own])
    if dry_run:
        rows = [
            {"group": name, "offsets": len(_committed_offsets(info))}
            | (total_jobs(effects[name]) if concerns_jobs(effects[name]) else {})
            for name, info in known.items()
        ]
        show_rows(output, rows, ("group", "offsets"))
        return
    unknown = [name for name in checked if name not in known]
    if unknown and will_ask(yes):
        warn(f"warning: {', '.join(unknown)} cannot be inspected, so what would be lost is unknown")
    confirm(f"Delete {', '.join(checked)} with all committed offsets?", yes)

    def report(deleted: list[str]) -> None:
        report_done(output, f"deleted {', '.join(deleted)}", {"deleted": deleted})

    # Those that could not be checked go first, so that a refusal of one leaves the others.
    change_each([*unknown, *known], lambda name: delete_group(session.connection, name), report)
    report(list(checked))


def _check_deletion(session: CliSession, name: str, *, dry_run: bool) -> GroupInfo | None:
    """Returns a group that can be deleted, or None if only the attempt can tell. Raises ClientFailed."""
    from rivven_client.admin.group_checks import Unchecked, check_deletion

    try:
        return check_deletion(session.connection, name)
    except Unchecked as unchecked:
        if dry_run:
            raise unchecked.failure from None
        return None


def _why_keep(session: CliSession, name: str, info: GroupInfo | None) -> str:
    """Returns why a group is deleted only by force, or "". Without `info`, its name decides."""
    from rivven_client.admin.topics import offset_bounds
    from rivven_client.jobs.redrive_groups import LetterPosition, purpose_of_share_group, why_keep_share_group

    if not purpose_of_share_group(name) or (info is not None and info.kind != "share"):
        return ""
    offsets, positions = _committed_offsets(info) if info else [], []
    for topic in sorted({each.topic for each in offsets}):
        own = [each for each in offsets if each.topic == topic]
        starts, _ = offset_bounds(session.connection, topic, [each.partition for each in own])
        positions += [
            LetterPosition(each.committed, starts.get(each.partition), each.end, each.lag) for each in own
        ]
    return why_keep_share_group(name, positions)


def _committed_offsets(info: GroupInfo) -> list[OffsetInfo]:
    return [each for each in info.offsets if each.committed >= 0]


def _describe_deletion(session: CliSession, info: GroupInfo) -> list[Effect]:
    from rivven_client.admin.job_previews import preview_jobs
    from rivven_shared.lag_causes import total_lag

    offsets, lag = len(_committed_offsets(info)), total_lag([each.lag for each in info.offsets])
    is_share = info.kind == "share"
    topics = sorted({each.topic for each in info.offsets}) if is_share else []
    jobs = {
        topic: preview_jobs(session.connection, topic, JobQuery("deletion", info.group)) for topic in topics
    }
    return describe_group_deletion(info.group, offsets, lag, is_share=is_share, jobs=jobs)


@group.command("redrive")
@click.argument("name", shell_complete=groups)
@click.option(
    "--topic", required=True, shell_complete=topics_known, metavar="NAME", help="The topic of the records."
)
@click.option("--from", "source", metavar="TOPIC", help="The dead-letter topic; the group's if not given.")
@click.option(
    "--skip",
    is_flag=True,
    help="Permanently skip dead letters that are doubtful (see --force) or cannot be sent back.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Also send doubtful dead letters: those whose record differs, or may have been erased.",
)
@yes_option
@dry_run_option
@output_option
@pass_session
def redrive(
    session: CliSession,
    name: str,
    topic: str,
    source: str | None,
    skip: bool,
    force: bool,
    yes: bool,
    dry_run: bool,
    output: str,
) -> None:
    """Send a share group's dead letters back to their topic. It resumes where the last run ended."""
    from rivven_client.admin.groups import group_settings
    from rivven_client.jobs.redrive import Redrive, Result, Stuck

    source = source or group_settings(session.connection, name)[1].get(DEAD_LETTER_TOPIC)
    if not source:
        raise CommandFailed(
            f"group {name} has no {DEAD_LETTER_TOPIC}", "name one with --from", Exit.NOT_FOUND
        )
    letters = Redrive(session.connection, name, topic, source, force=force, skip=skip)
    for note in letters.deletion_notes:
        warn(note)
    if letters.waiting and not dry_run:
        confirm(f"Send up to {letters.waiting} letters of {source} to {topic}, for all its readers?", yes)
    stops = _deferred_stops()
    counts = dict.fromkeys(get_args(Result), 0)
    try:
        with Progress("letters") as progress, closing(letters.run(dry_run=dry_run)) as outcomes:
            for number, each in enumerate(outcomes, 1):
                counts[each.result] += 1
                if each.reason:
                    progress.end()
                    warn(f"offset {each.offset} of {source}-{each.partition} is not sent: {each.reason}")
                if each.doubt:
                    progress.end()
                    warn(f"offset {each.offset} of {source}-{each.partition} is forced: {each.doubt}")
                progress.update(number, letters.waiting)
                if stops:
                    raise click.Abort
    except Stuck as stuck:
        hint = "--skip passes over such letters, and --force sends doubtful ones"
        raise CommandFailed(stuck.reason, hint, Exit.NOT_FOUND if counts["gone"] else Exit.REFUSED) from None
    finally:
        show_one(output, {"group": name, "from": source, "topic": topic, "dry_run": dry_run, **counts})
    if counts["gone"]:
        raise CommandFailed(
            f"the original records of {counts['gone']} dead letters no longer exist", code=Exit.NOT_FOUND
        )


def _deferred_stops() -> list[int]:
    """Collects Ctrl-C and SIGTERM, so that a redrive stops between two dead letters.

    A second signal ends it at once.
    """
    stops: list[int] = []

    def on_signal(number: int, _frame: object) -> None:
        stops.append(number)
        signal.signal(number, signal.SIG_DFL)

    signal.signal(signal.SIGINT, on_signal)
    signal.signal(signal.SIGTERM, on_signal)
    return stops


def _describe_group(session: CliSession, name: str) -> tuple[_Row, list[_Row], LagReport]:
    from rivven_client.admin.groups import describe_group
    from rivven_client.admin.lag import LagReport

    info = describe_group(session.connection, name)
    facts = {key: getattr(info, key) for key in ("group", "kind", "state", "assignor", "coordinator")}
    if info.kind == "share":
        facts["jobs"] = info.jobs and asdict(info.jobs)
        return facts, _member_rows(info), LagReport(cast("list[LagRow]", _offset_rows(info.offsets)), [], [])
    return facts, _member_rows(info), _explain_lag(session, info)


def _describe_streams_group(session: CliSession, name: str) -> tuple[_Row, list[_Row], LagReport]:
    from rivven_client.admin.groups import describe_group, offsets_with_ends

    found = EveryNode(session, "streams-groups").ask_responsible_node(
        lambda admin: rest.get_streams_group(admin, name)
    )
    members: list[_Row] = [
        {**member, "active": _task_names(member["active"]), "standby": _task_names(member["standby"])}
        for member in found["members"]
    ]
    facts = {"group": name, "state": found["state"].lower()}
    offsets = offsets_with_ends(session.connection, name, subscribes=True)
    info = replace(describe_group(session.connection, name), offsets=offsets)
    return facts, members, _explain_lag(session, info)


def _task_names(tasks: dict[str, list[int]]) -> list[str]:
    return [f"{key}_{index}" for key, own in sorted(tasks.items()) for index in own]


def _explain_lag(session: CliSession, info: GroupInfo) -> LagReport:
    """Returns a group's lag and its causes. Each row also has the metadata of its commit."""
    from rivven_client.admin.lag import explain_lag

    report = explain_lag(session.connection, info, session.discover_admin_of_connection)
    metadata = {(offset.topic, offset.partition): offset.metadata for offset in info.offsets}
    rows = [
        {**row, "metadata": metadata.get((row["topic"], row["partition"]), "")} for row in report.partitions
    ]
    return replace(report, partitions=cast("list[LagRow]", rows))


def _member_rows(info: GroupInfo) -> list[dict[str, Any]]:
    return [
        {
            "member": member.member,
            "client": member.client,
            "host": member.host,
            "partitions": [f"{topic}-{partition}" for topic, partition in member.partitions],
        }
        for member in info.members
    ]


def _offset_rows(offsets: tuple[OffsetInfo, ...]) -> list[dict[str, Any]]:
    return [
        {
            "topic": offset.topic,
            "partition": offset.partition,
            "committed": offset.committed,
            "end": offset.end if offset.end >= 0 else None,
            "lag": offset.lag,
            "metadata": offset.metadata,
        }
        for offset in offsets
    ]
