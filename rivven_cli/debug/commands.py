"""`rivven debug`: the support bundle, and the log levels of running nodes."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import click

from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import output_option, report_done, show_rows, warn
from rivven_cli.session import CliSession, pass_session
from rivven_cli.times import time_text
from rivven_cli.unit_options import Time
from rivven_client.admin import rest

_node_option = click.option(
    "--node",
    "nodes",
    type=click.IntRange(0),
    metavar="ID",
    multiple=True,
    help="Only this node; may be repeated.",
)
_logger_option = click.option(
    "--logger", "loggers", metavar="NAME", multiple=True, help="Only this logger; may be repeated."
)


@click.group()
def debug() -> None:
    """Write a support bundle; change log levels."""


@debug.command("bundle")
@click.option(
    "--file",
    type=click.Path(dir_okay=False, allow_dash=True),
    help="The new archive, or - for standard output. By default rivven-debug-TIME.tar.gz.",
)
@_node_option
@output_option
@pass_session
def bundle(session: CliSession, file: str | None, nodes: tuple[int, ...], output: str) -> None:
    """Write a support archive that covers all nodes.

    It contains versions, configuration, status, metrics, recent log lines and stalls, but no secrets and no
    records. It lists the nodes that did not respond.
    """
    from rivven_cli.debug.bundle import check_target, gather, write
    from rivven_cli.debug.nodes import DebugNodes

    now = datetime.now(UTC)
    file = file or f"rivven-debug-{now:%Y%m%dT%H%M%SZ}.tar.gz"
    check_target(file)
    summary, files = gather(DebugNodes(session, nodes), now)
    write(file, files, now)
    for node in summary["nodes"]:
        for problem in node["problems"]:
            warn(f"node {node['id']}: {problem}")
    if file != "-":
        caution = "It has no secrets or records, but names users, tenants, topics, groups and addresses."
        report_done(output, [f"wrote {file}", caution], {"file": file, **summary})


@debug.group("log-level")
def log_level() -> None:
    """List and alter the log levels of running nodes."""


@log_level.command("list")
@_node_option
@output_option
@pass_session
def list_(session: CliSession, nodes: tuple[int, ...], output: str) -> None:
    """List the loggers of each node with their levels."""
    _change_and_show_levels(session, nodes, None, (), output)


@log_level.command("alter")
@click.argument("level", type=click.Choice(("debug", "info", "warning", "error"), case_sensitive=False))
@_logger_option
@click.option(
    "--for",
    "duration_ms",
    type=Time("ms", 1, whole=True, bare=False),
    help="Revert after this time, such as 10m. By default the level lasts until a restart.",
)
@_node_option
@output_option
@pass_session
def alter(
    session: CliSession,
    level: str,
    loggers: tuple[str, ...],
    duration_ms: int | None,
    nodes: tuple[int, ...],
    output: str,
) -> None:
    """Set a log level, by default of the root logger on all nodes."""
    loggers = loggers or ("root",)
    _change_and_show_levels(
        session, nodes, {"level": level, "loggers": loggers, "duration_ms": duration_ms}, loggers, output
    )


@log_level.command("reset")
@_logger_option
@_node_option
@output_option
@pass_session
def reset(session: CliSession, loggers: tuple[str, ...], nodes: tuple[int, ...], output: str) -> None:
    """Reset changed log levels, by default of all loggers on all nodes."""
    _change_and_show_levels(session, nodes, {"level": None, "loggers": loggers}, loggers or ("root",), output)


def _change_and_show_levels(
    session: CliSession,
    nodes: tuple[int, ...],
    change: Mapping[str, Any] | None,
    shown: tuple[str, ...],
    output: str,
) -> None:
    """Changes a log level on the nodes if asked to, and prints the loggers in `shown`, or all.

    Fails if a node did not answer.
    """
    from rivven_cli.debug.nodes import DebugNodes

    found = DebugNodes(session, nodes)
    if change is None:
        answers, failures = found.ask(rest.log_levels)
    else:
        answers, failures = found.ask(lambda api, node: rest.change_log_levels(api, node, body=change))
    if not answers:
        raise next(iter(failures.values()))
    rows = [
        {"node": node, **logger, "falls_back": time_text(logger["falls_back_at_ms"])}
        for node, answer in answers.items()
        for logger in answer["loggers"]
        if not shown or logger["logger"] in shown
    ]
    show_rows(output, rows, ("node", "logger", "level", "falls_back", "about"))
    if failures:
        reason = "; ".join(f"node {node}: {failure.reason}" for node, failure in failures.items())
        raise CommandFailed(
            reason, "see `rivven cluster status`, or choose nodes with --node", Exit.UNREACHABLE
        )
