"""`rivven topic`: create, list, describe, alter, delete, restore, purge, trim, add-partitions and sharing."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any

import click

from rivven_cli.effects import change_each, confirm_effects, warn_of_effects, will_ask
from rivven_cli.exits import CommandFailed, from_client_failure
from rivven_cli.name_value_pairs import parse_name_values
from rivven_cli.output import (
    confirm,
    did_you_mean,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_one,
    show_rows,
    warn,
    with_name_field,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_cli.shell_completion import topics
from rivven_cli.times import time_text
from rivven_cli.unit_options import Instant, convert_setting_units, print_parsed_time
from rivven_client.admin import rest
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import ProfileError
from rivven_shared.effects.jobs import concerns_jobs, total_jobs
from rivven_shared.effects.retention import describe_creation

_OF_ONE_TOPIC = (FailureKind.EXISTS, FailureKind.INVALID, FailureKind.DENIED)

_to_option = click.option(
    "--to", required=True, metavar="TENANT/NAMESPACE", help="The namespace that reads it."
)
_id_option = click.option(
    "--id", "topic_id", metavar="ID", help="One of several deleted topics of this name; see list --deleted."
)


@click.group()
def topic() -> None:
    """Create, list, describe, alter, delete, restore and share topics."""


@topic.command("create")
@click.argument("name")
@click.argument("more", metavar="[NAME]...", nargs=-1)
@click.option(
    "--partitions",
    "-p",
    type=click.IntRange(1),
    help="Number of partitions; the broker's default if not given.",
)
@click.option(
    "--replication-factor",
    "-r",
    type=click.IntRange(1),
    help="Replicas of each; the broker's default if not given.",
)
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="NAME=VALUE",
    help="A setting, such as retention.ms=7d or segment.bytes=1GiB; repeatable.",
)
@click.option("--dry-run", "validate_only", is_flag=True, help="Only check whether it could be created.")
@output_option
@pass_session
def create(
    session: CliSession,
    name: str,
    more: tuple[str, ...],
    partitions: int | None,
    replication_factor: int | None,
    settings: tuple[str, ...],
    validate_only: bool,
    output: str,
) -> None:
    """Create topics with the same settings. If one fails, the others are still created."""
    from rivven_client.admin.topics import create_topic

    config = convert_setting_units(parse_name_values(settings, "--set"))
    made, failures = [], []
    for each in dict.fromkeys((name, *more)):
        try:
            create_topic(
                session.connection,
                each,
                partitions,
                config,
                validate_only=validate_only,
                copies=replication_factor,
            )
            made.append({"topic": each, "created": not validate_only})
            warn_of_effects(describe_creation(each, config))
        except ClientFailed as failure:
            failures.append(failure)
            if failure.kind not in _OF_ONE_TOPIC:
                break
    if more and output != "table":
        show_rows(output, made, ())
    else:
        for facts in made:
            report_done(
                output, f"topic {facts['topic']} {'could be created' if validate_only else 'created'}", facts
            )
    for earlier in failures[:-1]:
        warn(earlier.reason)
    if failures:
        raise failures[-1]


@topic.command("list")
@click.option("--internal", is_flag=True, help="Also topics whose name starts with __.")
@click.option("--deleted", is_flag=True, help="List only the deleted topics that can be restored.")
@output_option
@pass_session
def list_(session: CliSession, internal: bool, deleted: bool, output: str) -> None:
    """List topics."""
    if deleted:
        _list_deleted(session, output)
        return
    from rivven_client.admin.topics import list_topics

    found = list_topics(session.connection, internal=internal)
    show_rows(output, [asdict(topic) for topic in found], ("name", "partitions", "replicas"))


def _list_deleted(session: CliSession, output: str) -> None:
    from rivven_client.admin.deleted_topics import deleted_topics

    rows = [
        {**each, "deleted": time_text(each["deleted_ms"]), "until": time_text(each["until_ms"])}
        for each in deleted_topics(session.admin)
    ]
    show_rows(
        output,
        [with_name_field(row, "topic") for row in rows],
        ("topic", "id", "partitions", "deleted", "until"),
    )


@topic.command("describe")
@click.argument("name", shell_complete=topics)
@click.option("--all-settings", is_flag=True, help="Also settings that have the broker's default.")
@output_option
@pass_session
def describe(session: CliSession, name: str, all_settings: bool, output: str) -> None:
    """Show a topic's partitions, offsets and settings."""
    from rivven_client.admin.topics import describe_topic

    info = describe_topic(session.connection, name)
    settings = info.all_settings if all_settings else info.settings
    partitions: list[dict[str, Any]] = [asdict(part) for part in info.partitions]
    columns = ["partition", "leader", "replicas", "in_sync", "earliest", "latest"]
    if info.all_settings.get("remote.storage.enable") == "true":
        starts = _local_start_offsets(session, name)
        partitions = [part | {"local": starts.get(part["partition"], -1)} for part in partitions]
        columns.insert(-1, "local")
    if output != "table":
        show_one(
            output,
            {
                "name": info.name,
                "id": info.id,
                "partitions": _tuples_to_lists(partitions),
                "settings": settings,
            },
        )
        return
    show_one(
        output, {"name": info.name, "id": info.id, **{f"setting {key}": settings[key] for key in settings}}
    )
    click.echo()
    show_rows(output, partitions, columns)


def _local_start_offsets(session: CliSession, name: str) -> dict[int, int]:
    """Returns each partition's local log start offset from the Admin API, or `{}` if that is unavailable."""
    try:
        found = rest.topic_tiers(session.admin, name)
    except (ClientFailed, ProfileError) as failure:
        click.echo(f"The first local offsets are not known: {failure}", err=True)
        return {}
    return {part["partition"]: part["local"] for part in found["partitions"]}


def _count_or_auto(context: click.Context, option: click.Parameter, text: str | None) -> int | str | None:
    return text if text in (None, "auto") else click.IntRange(1)(text, option, context)


@topic.command("alter")
@click.argument("name", shell_complete=topics)
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="NAME=VALUE",
    help="Set a topic setting; repeatable.",
)
@click.option(
    "--unset", "removed", multiple=True, metavar="NAME", help="Reset to the broker's default; repeatable."
)
@click.option(
    "--replication-factor",
    "-r",
    "replicas",
    callback=_count_or_auto,
    metavar="N",
    help="Replicas of each partition, in a cluster. With auto, an internal topic follows the voters again.",
)
@yes_option
@dry_run_option
@output_option
@pass_session
def alter(
    session: CliSession,
    name: str,
    settings: tuple[str, ...],
    removed: tuple[str, ...],
    replicas: int | str | None,
    yes: bool,
    dry_run: bool,
    output: str,
) -> None:
    """Change a topic's settings or its replication factor. Other settings are unchanged.

    It warns if the topic would keep fewer records. On a terminal, it then asks before any are lost.
    """
    from rivven_cli.topic_effects import find_alteration_effects
    from rivven_client.admin import dry_runs
    from rivven_client.admin.topics import alter_topic

    changes = convert_setting_units(parse_name_values(settings, "--set"))
    if replicas is not None:
        if changes or removed:
            raise click.UsageError("--replication-factor cannot be combined with --set or --unset.")
        _alter_replicas(session, name, replicas, dry_run, output)
        return
    if not changes and not removed:
        raise click.UsageError("Nothing to change: give --set, --unset or --replication-factor.")
    if removed:
        _warn_of_unknown_settings(session, name, removed)
    effects = find_alteration_effects(session.connection, name, changes, removed)
    if dry_run:
        with _suggesting_settings(session, name):
            tried = dry_runs.alter_topic(session.connection, name, changes, removed)
        warn_of_effects(effects)
        of_jobs = {"lost_jobs": total_jobs(effects)["lost_jobs"]} if concerns_jobs(effects) else {}
        show_rows(output, [asdict(change) | of_jobs for change in tried], ("setting", "before", "after"))
        return
    with _suggesting_settings(session, name):
        if effects:  # Nobody is warned of a change that is then refused.
            alter_topic(session.connection, name, changes, removed, validate_only=True)
        confirm_effects(effects, f"Change {name}?", yes)
        alter_topic(session.connection, name, changes, removed)
    facts: dict[str, Any] = {"topic": name, "set": changes, "unset": list(removed)}
    if effects:
        facts["effects"] = [asdict(effect) for effect in effects]
    report_done(output, f"topic {name} changed", facts)


def _warn_of_unknown_settings(session: CliSession, name: str, removed: tuple[str, ...]) -> None:
    """Warns of names that are not among the topic's settings. The broker lets a client unset any name."""
    known = _setting_names(session, name)
    for setting in removed:
        if known and setting not in known:
            suggestion = did_you_mean(setting, known)
            warn(f"warning: --unset {setting} changes nothing: the topic has no such setting{suggestion}")


@contextmanager
def _suggesting_settings(session: CliSession, name: str) -> Iterator[None]:
    """Adds the nearest setting's name to the broker's refusal of an unknown one."""
    try:
        yield
    except ClientFailed as failure:
        refused = re.search(r"(\S+) is not a topic setting", failure.reason)
        if refused is None:
            raise
        hint = f"check the setting's name{did_you_mean(refused[1], _setting_names(session, name))}"
        raise CommandFailed(failure.reason, hint, from_client_failure(failure).code) from None


def _setting_names(session: CliSession, name: str) -> list[str]:
    """Returns the names of a topic's settings, or none if they cannot be read."""
    from rivven_client.admin.own_rights import visible_settings

    try:
        return list(visible_settings(session.connection, name))
    except ClientFailed:  # The change itself reports a missing topic or right.
        return []


def _alter_replicas(session: CliSession, name: str, replicas: int | str, dry_run: bool, output: str) -> None:
    body = {"replicas": replicas, "dry_run": dry_run}
    moves = rest.change_replicas(session.admin_with_timeout(120), name, body=body)["items"]
    if dry_run:
        show_rows(output, moves, ("partition", "before", "after"))
        return
    message = f"{len(moves)} partitions of {name} change their replicas; see `rivven cluster status --wait`"
    if replicas == "auto":
        message = f"the replicas of {name} follow the number of voters; see `rivven cluster status --wait`"
    report_done(output, message, {"topic": name, "replicas": replicas, "moves": moves})


@topic.command("delete")
@click.argument("names", nargs=-1, required=True, shell_complete=topics)
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(session: CliSession, names: tuple[str, ...], yes: bool, dry_run: bool, output: str) -> None:
    """Delete topics with all their records. It warns of their readers and exports.

    It checks all the topics first, and deletes none if one would be refused.
    """
    from rivven_cli import topic_restore
    from rivven_cli.topic_effects import find_deletion_effects, preview_deletion
    from rivven_client.admin import dry_runs
    from rivven_client.admin.topics import delete_topic

    names = tuple(dict.fromkeys(names))
    if dry_run:
        found = {name: dry_runs.delete_topic(session.connection, name) for name in names}
        warn_of_effects(find_deletion_effects(session.connection, names, counted=False))
        rows = [
            {"topic": name, "partitions": counts[0], "records": counts[1]} for name, counts in found.items()
        ]
        show_rows(output, rows, ("topic", "partitions", "records"))
        return
    preview_deletion(session, names, yes=yes)
    confirm(f"Delete {', '.join(names)} with all records?", yes)
    earlier = topic_restore.soft_deleted_topics(session, names)

    def report(deleted: list[str]) -> None:
        now = None if earlier is None else topic_restore.soft_deleted_topics(session, tuple(deleted))
        restorable = [row for row in now or () if row not in (earlier or ())]
        facts = {"deleted": deleted, **({"kept": restorable} if restorable else {})}
        report_done(
            output, [f"deleted {', '.join(deleted)}", *map(topic_restore.how_to_undo, restorable)], facts
        )

    change_each(names, lambda name: delete_topic(session.connection, name), report)
    report(list(names))


@topic.command("restore")
@click.argument("name")
@click.option("--as", "new_name", metavar="NEW", help="Its new name; the old one if not given.")
@_id_option
@click.option(
    "--allow-new-readers",
    is_flag=True,
    help="Restore even if somebody gains access by it. For administrators.",
)
@dry_run_option
@output_option
@pass_session
def restore(
    session: CliSession, /, name: str, new_name: str | None, topic_id: str | None, **options: Any
) -> None:
    """Restore a deleted topic during its grace period, with its records, settings and group offsets."""
    from rivven_cli import topic_restore

    topic_restore.restore(session, name, new_name, topic_id, **options)


@topic.command("purge")
@click.argument("name")
@_id_option
@yes_option
@dry_run_option
@output_option
@pass_session
def purge(
    session: CliSession, name: str, topic_id: str | None, yes: bool, dry_run: bool, output: str
) -> None:
    """Permanently remove the deleted topics of this name. A current topic of that name is not affected."""
    from rivven_client.admin.deleted_topics import purge_topic

    if dry_run:
        rest.purge_topic(session.admin.dry_run(), name, topic_id)
        report_dry_run(output, f"purge the deleted topic {name}", {"topic": name})
        return
    confirm(f"Purge the deleted topic {name}? It cannot be restored afterwards.", yes)
    report_done(output, f"purged {name}", {"topic": name, "ids": purge_topic(session.admin, name, topic_id)})


@topic.command("trim")
@click.argument("name", shell_complete=topics)
@click.option("--offset", type=click.IntRange(0), metavar="N", help="Delete the records before this offset.")
@click.option(
    "--before",
    type=Instant(),
    help="Delete the records before a time: 7d (ago), or 2026-01-31T12:00, in UTC unless a zone follows.",
)
@click.option("--all", "everything", is_flag=True, help="Delete all current records.")
@click.option(
    "--partition",
    "-p",
    "partitions",
    type=click.IntRange(0),
    multiple=True,
    metavar="N",
    help="Only this partition; repeatable.",
)
@yes_option
@dry_run_option
@output_option
@pass_session
def trim(
    session: CliSession,
    name: str,
    offset: int | None,
    before: int | None,
    everything: bool,
    partitions: tuple[int, ...],
    yes: bool,
    dry_run: bool,
    output: str,
) -> None:
    """Delete the oldest records of a topic, and show the first offset of each partition before and after."""
    from rivven_cli.topic_effects import find_trim_effects, preview_trimmed_jobs
    from rivven_client.admin import delete_records, dry_runs

    if sum((offset is not None, before is not None, everything)) != 1:
        raise click.UsageError("Give exactly one of --offset, --before and --all.")
    if before is not None:
        print_parsed_time("--before", before, future="even the newest records go")
    plan = delete_records.plan_trim(session.connection, name, partitions, offset, before)
    if before is not None and all(each.after == each.before for each in plan):
        warn(f"the range is empty: {name} begins with no record before that time")
    if dry_run or will_ask(yes):
        dry_runs.trim_topic(session.connection, name)
        _require_delete_on_the_topic(session, name)
    jobs = preview_trimmed_jobs(session.connection, name, plan)
    warn_of_effects(find_trim_effects(session.connection, name, plan, jobs))
    if not dry_run:
        confirm(f"Delete up to {sum(each.after - each.before for each in plan)} records of {name}?", yes)
        delete_records.trim(session.connection, name, plan)
    rows = [asdict(each) for each in plan]
    if jobs.queues:
        rows = [row | {"lost_jobs": jobs.count_lost(row["partition"])} for row in rows]
    show_rows(output, rows, ("partition", "before", "after"))


def _require_delete_on_the_topic(session: CliSession, name: str) -> None:
    """Kafka's authorized operations also count Delete on the cluster, which deletes no single records."""
    if not session.connection.profile.admin_url:
        return
    try:
        answer = rest.explain(session.admin, query={"action": "DELETE", "resource": f"topic:{name}"})
    except ClientFailed:  # The command itself works without the Admin API.
        return
    [decided] = answer["operations"]
    granting = {each["engine"] for each in decided["verdicts"] if each["verdict"] == "allow"} - {"scope"}
    if decided["allowed"] and not granting:
        raise ClientFailed(f"{name}: not authorised to delete its records", FailureKind.DENIED)


@topic.command("add-partitions")
@click.argument("name", shell_complete=topics)
@click.argument("total", type=click.IntRange(1))
@yes_option
@dry_run_option
@output_option
@pass_session
def add_partitions(session: CliSession, name: str, total: int, yes: bool, dry_run: bool, output: str) -> None:
    """Raise the number of partitions to TOTAL. Keys may then go to other partitions than before.

    It warns if a cache or a compacted topic has records. On a terminal, it then asks.
    """
    from rivven_cli.topic_effects import find_growth_effects
    from rivven_client.admin import dry_runs
    from rivven_client.admin.topics import add_partitions as add

    effects = find_growth_effects(session.connection, name)
    if dry_run:
        now = dry_runs.add_partitions(session.connection, name, total)
        warn_of_effects(effects)
        facts = {"topic": name, "before": now, "after": total}
        report_done(output, f"topic {name} would have {total} partitions instead of {now}", facts)
        return
    if effects:  # Nobody is warned of a change that is then refused.
        dry_runs.add_partitions(session.connection, name, total)
    confirm_effects(effects, f"Add partitions to {name}?", yes)
    add(session.connection, name, total)
    report_done(output, f"topic {name} has {total} partitions", {"topic": name, "partitions": total})


@topic.command("export")
@click.argument("name", shell_complete=topics)
@_to_option
@click.option(
    "--unmask",
    multiple=True,
    metavar="RULE",
    help="A rule that does not mask the topic for that namespace. You need the unmask permission on it.",
)
@output_option
@pass_session
def export(session: CliSession, name: str, to: str, unmask: tuple[str, ...], output: str) -> None:
    """Let another namespace import a topic and read it."""
    body = {"topic": name, "to": to} | ({"unmask": list(unmask)} if unmask else {})
    made = rest.create_export(session.admin, body=body)
    report_done(output, f"topic {name} is exported to {to}", session.with_unconfirmed_nodes(output, made))


@topic.command("unexport")
@click.argument("name", shell_complete=topics)
@_to_option
@dry_run_option
@output_option
@pass_session
def unexport(session: CliSession, name: str, to: str, dry_run: bool, output: str) -> None:
    """Stop sharing a topic with another namespace."""
    from rivven_client.admin.topic_sharing import withdraw_export

    if dry_run:
        withdraw_export(session.admin.dry_run(), name, to)
        report_dry_run(output, f"withdraw the export of {name} to {to}", {"topic": name, "to": to})
        return
    withdraw_export(session.admin, name, to)
    facts = session.with_unconfirmed_nodes(output, {"topic": name, "to": to})
    report_done(output, f"the export of {name} to {to} is withdrawn", facts)


@topic.command("exports")
@output_option
@pass_session
def exports(session: CliSession, output: str) -> None:
    """List the topics that this namespace exports."""
    show_rows(output, list(rest.list_exports(session.admin)), ("topic", "to", "unmask"))


@topic.command("import")
@click.argument("source", metavar="TENANT/NAMESPACE/TOPIC")
@click.option("--as", "alias", metavar="NAME", help="Its name here; the owner's name if not given.")
@output_option
@pass_session
def import_(session: CliSession, source: str, alias: str | None, output: str) -> None:
    """Import a topic that another namespace has exported to this one."""
    made = rest.create_import(session.admin, source, alias)
    report_done(output, f"{source} is imported as {made['alias']}", made)


@topic.command("unimport")
@click.argument("name", shell_complete=topics)
@dry_run_option
@output_option
@pass_session
def unimport(session: CliSession, name: str, dry_run: bool, output: str) -> None:
    """Remove an imported topic from this namespace. The topic stays with its owner."""
    if dry_run:
        rest.delete_import(session.admin.dry_run(), name)
        report_dry_run(output, f"withdraw the import {name}", {"alias": name})
        return
    rest.delete_import(session.admin, name)
    report_done(
        output, f"the import {name} is withdrawn", session.with_unconfirmed_nodes(output, {"alias": name})
    )


@topic.command("imports")
@output_option
@pass_session
def imports(session: CliSession, output: str) -> None:
    """List the topics that this namespace imports."""
    show_rows(output, list(rest.list_imports(session.admin)), ("alias", "source", "readable"))


def _tuples_to_lists(partitions: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [
        {key: list(value) if isinstance(value, tuple) else value for key, value in p.items()}
        for p in partitions
    ]
