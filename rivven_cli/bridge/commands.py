"""`rivven bridge`: mirrors topics and group offsets from another cluster."""

from __future__ import annotations

import sys
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from rivven_cli.bridge.consents import allow, consents, revoke
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_one,
    show_rows,
    warn,
    yes_option,
)
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import DURATION_MS
from rivven_client.admin import bridges, rest

if TYPE_CHECKING:
    from rivven_shared.admin_answers import BridgeInfo, PromotionEffectsInfo

_COLUMNS: Final = ("name", "state", "address", "into", "topics", "groups", "mirrors")
_PARTITION_COLUMNS: Final = ("topic", "partition", "leader", "end", "source_end", "lag", "stopped", "problem")


def _parse_patterns(
    _context: click.Context, _option: click.Parameter, given: tuple[str, ...]
) -> list[str] | None:
    return [word for each in given for word in map(str.strip, each.split(",")) if word] if given else None


def _with_mirror_count(found: BridgeInfo) -> dict[str, Any]:
    return {**found, "mirrors": len(found["mirrors"])}


_source_option = partial(
    click.option,
    "--from",
    "source",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    metavar="FILE",
    help="The source's address and credentials, as Java or librdkafka properties.",
)
_pattern_option = partial(click.option, multiple=True, metavar="PATTERN", callback=_parse_patterns)
_topics_option = partial(
    _pattern_option, "--topics", help="Names, or patterns such as 'orders*'; repeatable."
)
_groups_option = _pattern_option("--groups", help="The groups whose offsets are copied; repeatable.")


@click.group()
def bridge() -> None:
    """Copy topics with their offsets from another Rivven or from Apache Kafka."""


@bridge.command("create")
@click.argument("name")
@_source_option(required=True)
@_topics_option(required=True)
@_groups_option
@click.option(
    "--into", metavar="TENANT/NAMESPACE", help="The namespace for the mirror topics; by default the root."
)
@click.option("--source-region", metavar="REGION", help="The region of the source cluster.")
@dry_run_option
@output_option
@pass_session
def create(session: CliSession, /, source: Path, dry_run: bool, output: str, **given: Any) -> None:
    """Create the bridge NAME after testing the source. Its topics are read-only until promotion."""
    if session.admin.realm:
        raise click.UsageError("Only the operator creates bridges: name the namespace with --into.")
    body = {key: value for key, value in given.items() if value is not None}
    body |= {"properties": bridges.source_properties(source), "validate_only": dry_run}
    made = rest.create_bridge(session.admin, body=body)
    if made["note"]:
        warn(made["note"])
    what = f"the bridge {made['name']} from cluster {made['source_cluster']} at {made['address']}"
    report_done(output, f"{'would create' if dry_run else 'created'} {what}", made)


@bridge.command("alter")
@click.argument("name")
@_source_option()
@_topics_option()
@_groups_option
@output_option
@pass_session
def alter(session: CliSession, /, name: str, source: Path | None, output: str, **given: Any) -> None:
    """Replace the credentials, or the topic and group patterns, of the bridge NAME.

    Copying keeps its position.
    """
    given["properties"] = source and bridges.source_properties(source)
    if all(value is None for value in given.values()):
        raise click.UsageError("Give --from, --topics or --groups.")
    changed = rest.change_bridge(session.admin, name, body=given)
    if changed["note"]:
        warn(changed["note"])
    report_done(output, f"updated the bridge {name}", changed)


@bridge.command("list")
@output_option
@pass_session
def list_bridges(session: CliSession, output: str) -> None:
    """List the bridges into this cluster."""
    found = list(rest.list_bridges(session.admin))
    show_rows(output, [*map(_with_mirror_count, found)] if output == "table" else found, _COLUMNS)


@bridge.command("describe", short_help="Show the lag and the problems of the bridge NAME.")
@click.argument("name")
@output_option
@pass_session
def describe(session: CliSession, name: str, output: str) -> None:
    """Show the lag of each partition of the bridge NAME, and what a fail-over now would lose.

    After the promotion, show where each copy ended.
    """
    found = rest.get_bridge(session.admin, name)
    if output != "table":
        show_one(output, found)
        return
    shown = (
        *_COLUMNS,
        "source_cluster",
        "source_region",
        "copied_groups",
        "lag",
        "problem",
        "waiting",
        "note",
    )
    facts = _with_mirror_count(found)
    show_one(output, {key: facts[key] for key in shown if facts[key] != ""})
    if found["partitions"]:
        click.echo()
        show_rows(output, found["partitions"], _PARTITION_COLUMNS)
    if ends := found.get("copy_ends"):
        click.echo()
        rows = [
            {**each, "copy_end": "unknown" if each["offset"] is None else each["offset"]} for each in ends
        ]
        show_rows(output, rows, ("topic", "partition", "copy_end"))
    if gaps := [row | {"gap": gap} for row in found["partitions"] for gap in row.get("gaps", ())]:
        click.echo()
        show_rows(output, gaps, ("topic", "partition", "gap"))
    for kind, problems in (("topic", found["topic_problems"]), ("group", found["group_problems"])):
        if rows := [{kind: key, "problem": text} for key, text in problems.items()]:
            click.echo()
            show_rows(output, rows, (kind, "problem"))
    if found["state"] != "promoted":  # Then the note tells.
        for warning in found.get("loss_summary", found.get("queue_warnings", ())):
            warn(warning)


@bridge.command("pause")
@click.argument("name")
@output_option
@pass_session
def pause(session: CliSession, name: str, output: str) -> None:
    """Pause the bridge NAME until it is resumed. Its topics stay readable."""
    report_done(output, f"paused the bridge {name}", rest.pause_bridge(session.admin, name))


@bridge.command("resume")
@click.argument("name")
@_pattern_option(
    "--accept-gaps", help="Topics whose stopped partitions continue although records are missing; repeatable."
)
@output_option
@pass_session
def resume(session: CliSession, name: str, accept_gaps: list[str] | None, output: str) -> None:
    """Resume the bridge NAME, and retry its stopped partitions."""
    resumed = bridges.resume(session.admin, name, accept_gaps or ())
    if resumed["note"]:
        warn(resumed["note"])
    report_done(output, f"resumed the bridge {name}", resumed)


@bridge.command("export")
@_source_option(required=True)
@click.option("-o", "--output", type=click.Choice(("yaml", "json"), case_sensitive=False), default="yaml")
@pass_session
def export(session: CliSession, source: Path, output: str) -> None:
    """Print the ACLs and quotas of a source as a file for `rivven apply`."""
    found = bridges.source_access(session.admin, source)
    for warning in found.pop("warnings"):
        warn(warning)
    show_one(output, found)


@bridge.command("promote")
@click.argument("name")
@click.option(
    "--force",
    is_flag=True,
    help="Do not wait for the source. Records that are not yet copied will be missing here.",
)
@click.option(
    "--within",
    "wait_ms",
    type=DURATION_MS,
    default="10m",
    show_default=True,
    help="How long to wait for the promotion.",
)
@yes_option
@dry_run_option
@output_option
@pass_session
def promote(
    session: CliSession, name: str, force: bool, wait_ms: int, yes: bool, dry_run: bool, output: str
) -> None:
    """Make the topics of the bridge NAME writable once everything is copied.

    Stop the source's producers first. The command begins with what would be lost or left behind.
    """
    effects = bridges.preview_promotion(session.admin, name, force)
    shown = effects["loss_summary"]
    notices = [*shown, *_dead_letter_notices(effects)]
    if effects["losses"] is None:
        warn(
            "there is no full list of what is lost or left behind before all nodes and the level are upgraded"
        )
    for notice in notices:
        warn(notice)
    if dry_run:
        warn("no bridge copies users, roles, ACLs or quotas: check that this cluster has them")
        rest.promote_bridge(session.admin.dry_run(), name, force)
        lag = rest.get_bridge(session.admin, name)["lag"]
        report_dry_run(
            output,
            f"promote the bridge {name}, whose lag is {'unknown' if lag is None else lag}",
            {"name": name, "lag": lag, **effects},
        )
        return
    if notices and sys.stdin.isatty():  # A script goes on, since the source may be about to vanish.
        confirm(f"Promote the bridge {name}?", yes)
    tell = cache(lambda text: warn(text) if text and output == "table" else None)
    found = bridges.promote(session.admin, name, force, wait_ms / 1000, tell)
    for notice in _dead_letter_notices(found):
        if notice not in notices:  # The source has changed meanwhile.
            warn(notice)
    note = found["note"]  # It has all that was lost in fact. Only what is new in it is printed.
    for warning in shown:
        note = note.replace(f"{warning}; ", "").removesuffix(warning).removesuffix("; ")
    if note:
        warn(note)
    facts = found | {"queue_warnings": effects["queue_warnings"]}
    report_done(output, f"promoted the bridge {name}: its topics take producers", facts)


def _dead_letter_notices(effects: PromotionEffectsInfo) -> list[str]:
    return [
        f"the share group {group} will write its dead letters to {topic} with your rights"
        for group, topic in sorted(effects["dead_letter_topics"].items())
    ]


@bridge.command("delete")
@click.argument("name")
@yes_option
@dry_run_option
@output_option
@pass_session
def delete(session: CliSession, name: str, yes: bool, dry_run: bool, output: str) -> None:
    """Delete the bridge NAME. Its mirrors become ordinary topics, with the records that they have."""
    found = next((each for each in rest.list_bridges(session.admin) if each["name"] == name), None)
    if found and found["state"] != "promoted":
        _warn_of_deletion(session, found)
    if dry_run:
        rest.delete_bridge(session.admin.dry_run(), name)
        report_dry_run(
            output, f"delete the bridge {name}, and make its mirrors ordinary topics", {"name": name}
        )
        return
    confirm(f"Delete the bridge {name}? Its mirrors stay, take producers, and never follow again.", yes)
    bridges.delete(session.admin, name, session.timeout_s)
    report_done(output, f"deleted the bridge {name}; its topics stay", {"name": name})


def _warn_of_deletion(session: CliSession, found: BridgeInfo) -> None:
    """A bridge that is deleted before its promotion loses what a forced promotion does."""
    for warning in rest.get_bridge(session.admin, found["name"]).get("loss_summary", ()):
        warn(warning)
    if found["groups"]:
        warn(
            "queues, if the bridge copies any, keep the progress that was copied last: jobs that were"
            " finished since then run again, and dead letters wait; `promote` avoids both"
        )


for _command in (allow, consents, revoke):
    bridge.add_command(_command)
