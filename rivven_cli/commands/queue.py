"""`rivven queue`: create a work queue."""

from __future__ import annotations

from dataclasses import asdict

import click

from rivven_cli.name_value_pairs import parse_name_values
from rivven_cli.output import dry_run_option, output_option, report_done, warn
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import convert_setting_units


@click.group()
def queue() -> None:
    """Create a work queue."""


@queue.command("create")
@click.argument("name")
@click.option("--group", metavar="NAME", help="The workers' share group; the queue's name if not given.")
@click.option("--partitions", "-p", type=click.IntRange(1), help="The broker's default if not given.")
@click.option(
    "--replication-factor",
    "-r",
    type=click.IntRange(1),
    help="Replicas of both topics; the broker's default if not given.",
)
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="NAME=VALUE",
    help="A setting of the topic NAME, such as retention.ms=90d; repeatable.",
)
@click.option(
    "--refuse-masked",
    is_flag=True,
    help="Also hold back the jobs of a topic that is masked on write (share.jobs.masked=refuse).",
)
@dry_run_option
@output_option
@pass_session
def create(
    session: CliSession,
    name: str,
    group: str | None,
    partitions: int | None,
    replication_factor: int | None,
    settings: tuple[str, ...],
    refuse_masked: bool,
    dry_run: bool,
    output: str,
) -> None:
    """Create the topic NAME, its dead-letter topic and a group's settings. It adds only what is missing."""
    from rivven_client.jobs.group import MASKED
    from rivven_client.jobs.queues import create_queue

    report = create_queue(
        session.connection,
        name,
        group=group,
        partitions=partitions,
        copies=replication_factor,
        settings=convert_setting_units(parse_name_values(settings, "--set")),
        of_group={MASKED: "refuse"} if refuse_masked else None,
        dry_run=dry_run,
    )
    create, change = ("would create", "would set") if dry_run else ("created", "set")
    lines = [f"{create} topic {topic}" for topic in report.new_topics]
    lines += [
        f"{change} {key}={value} for group {report.group}" for key, value in report.new_group_settings.items()
    ]
    report_done(
        output, lines or f"queue {name} exists already", {"name": name, **asdict(report), "dry_run": dry_run}
    )
    if report.not_applied:
        warn(f"warning: {name} keeps its own {', '.join(report.not_applied)}; see `rivven topic alter`")
    for text in report.warnings:
        warn(f"warning: {text}")
