"""`rivven top`: live produce rates, consumer lag and connections, refreshed every few seconds."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from rivven.text import cell
from rivven_cli.live_sessions import LiveSessions
from rivven_cli.output import format_field, output_option, show_next, show_rows, warn
from rivven_cli.session import CliSession, pass_session
from rivven_cli.unit_options import Time
from rivven_client.failures import ClientFailed, NotAllowed

if TYPE_CHECKING:
    from rich.console import Group

TABLES = {
    "topics": ("topic", "partitions", "records_per_s", "end"),
    "groups": ("group", "state", "members", "records_per_s", "lag"),
    "connections": ("principal", "client_id", "address", "connections"),
}
_NUMBERS = {"partitions", "records_per_s", "end", "members", "lag", "connections"}
_AROUND_TABLES = 12
"""How many lines of the `rivven top` screen are taken by headings and blank lines."""

OUTAGE_S = 60.0
"""With --count, the command fails after an outage of this length, because a script waits for its end."""


@click.command()
@click.option(
    "--interval",
    type=Time("s", 0.2, 3600),
    default=2.0,
    show_default=True,
    help="The refresh interval.",
)
@click.option("--count", "-n", type=click.IntRange(1), help="Exit after this many refreshes.")
@click.option("--internal", is_flag=True, help="Also topics whose name starts with __.")
@output_option
@pass_session
def top(session: CliSession, interval: float, count: int | None, internal: bool, output: str) -> None:
    """Show the busiest topics, groups with their lag, and who is connected; q quits.

    Connections are shown only with Rivven's Admin API. With -o json each refresh is one line.
    """
    views = partial(_poll_views, session, interval, count, internal)
    if output != "table":
        for view in views(warn):
            show_next(output, view)
            sys.stdout.flush()
    elif sys.stdout.isatty():
        _show_live(views)
    else:
        for view in views(warn):
            _print(view)


def _poll_views(
    session: CliSession, interval: float, count: int | None, internal: bool, report: Callable[[str], None]
) -> Iterator[dict[str, Any]]:
    """Yields a view for each interval. Once the cluster has answered, an outage is only reported."""
    from rivven_client.admin.rates_and_lag import group_rates, sample_cluster, topic_rates

    before, shown = sample_cluster(session.connection, internal=internal), 0
    while count is None or shown < count:
        if _wait_for_quit_key(interval):
            return
        try:
            with session.connection.operation():
                now = sample_cluster(session.connection, internal=internal)
        except ClientFailed as failure:
            timed_out = count is not None and time.monotonic() - before.at > interval + OUTAGE_S
            if timed_out or isinstance(failure, NotAllowed):
                raise
            report(f"{failure.reason}; trying again")
            continue
        topics = [asdict(rate) for rate in topic_rates(before, now)]
        view: dict[str, Any] = {
            "cluster_id": now.cluster_id,
            "brokers": now.brokers,
            "records_per_s": sum(topic["records_per_s"] for topic in topics),
            "topics": topics,
            "groups": [asdict(rate) for rate in group_rates(before, now)],
        }
        yield view | _connections(session)
        before, shown = now, shown + 1


def _connections(session: CliSession) -> dict[str, Any]:
    """Returns connection counts by principal, client id and address, or the reason why they are unknown."""
    from rivven_client.admin.own_rights import is_allowed

    if not is_allowed(session.connection, "DESCRIBE", "cluster"):
        return {"connections": None, "connections_unknown": "you are not allowed to describe the cluster"}
    everywhere = LiveSessions(session)
    try:
        found = Counter(
            (live["principal"], live["client_id"] or "", live["address"]) for live in everywhere.fetch()
        )
        everywhere.require_complete()
    except ClientFailed as failure:
        return {"connections": None, "connections_unknown": failure.reason}
    names = TABLES["connections"]
    return {"connections": [dict(zip(names, (*who, many), strict=True)) for who, many in found.most_common()]}


def _print(view: dict[str, Any]) -> None:
    """Prints one refresh as plain tables, for output that is not a terminal."""
    click.echo(_headline(view))
    for name, columns in TABLES.items():
        click.echo()
        if view[name] is None:
            click.echo(f"{name}: {view['connections_unknown']}")
        else:
            show_rows("table", [_round_floats(row) for row in view[name]], columns)
    click.echo()


def _show_live(views: Callable[[Callable[[str], None]], Iterator[dict[str, Any]]]) -> None:
    from rich.console import Console
    from rich.live import Live
    from rich.text import Text

    console = Console()
    with _unbuffered_keyboard(), Live(console=console, screen=True, auto_refresh=False) as screen:
        screen.update("looking ...", refresh=True)
        try:
            for view in views(lambda reason: screen.update(Text(cell(reason)), refresh=True)):
                screen.update(
                    _render_view(view, max(3, (console.height - _AROUND_TABLES) // 3)), refresh=True
                )
        except KeyboardInterrupt:
            return  # Ctrl-C is the usual way to end the command.


def _render_view(view: dict[str, Any], rows_max: int) -> Group:
    from rich.console import Group
    from rich.table import Table
    from rich.text import Text

    parts: list[Any] = [Text(_headline(view), style="bold")]
    for name, columns in TABLES.items():
        if view[name] is None:
            parts.append(Text(f"\n{name}: {cell(view['connections_unknown'])}"))
            continue
        table = Table(title=f"\n{len(view[name])} {name}", title_justify="left", box=None)
        for column in columns:
            table.add_column(
                column.replace("_per_s", "/s").replace("_", " "),
                justify="right" if column in _NUMBERS else "left",
                no_wrap=True,
            )
        for row in view[name][:rows_max]:
            table.add_row(*(Text(cell(_text(format_field(column, row[column])))) for column in columns))
        parts.append(table)
    return Group(*parts)


def _headline(view: dict[str, Any]) -> str:
    brokers = f"{view['brokers']} broker{'s' if view['brokers'] != 1 else ''}"
    return f"{view['cluster_id']}: {brokers}, {view['records_per_s']:,.0f} records/s written"


def _text(value: Any) -> str:
    return f"{value:,.0f}" if isinstance(value, int | float) else str(value)


def _round_floats(row: dict[str, Any]) -> dict[str, Any]:
    return {name: round(value) if isinstance(value, float) else value for name, value in row.items()}


@contextmanager
def _unbuffered_keyboard() -> Iterator[None]:
    """Puts the terminal in cbreak mode, so that key presses arrive at once and are not echoed."""
    if not sys.stdin.isatty():
        yield
        return
    import termios
    import tty

    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)


def _wait_for_quit_key(seconds: float) -> bool:
    """Waits up to `seconds`, and returns whether the user pressed q."""
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        time.sleep(seconds)
        return False
    import select

    deadline = time.monotonic() + seconds
    while (left := deadline - time.monotonic()) > 0:
        if select.select([sys.stdin], [], [], left)[0] and sys.stdin.read(1) in ("q", "Q", ""):
            return True
    return False
