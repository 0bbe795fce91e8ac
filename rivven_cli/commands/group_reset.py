"""`rivven group reset-offsets`: chooses the partitions, shows what the group skips or reads again, and asks.

Everything is planned and checked before the first offset is set. The dry run stops only before the question.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass
from io import BufferedIOBase
from typing import TYPE_CHECKING, Any

import click

from rivven_cli.effects import warn_of_effects, will_ask
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.output import confirm, output_option, show_rows, warn, yes_option
from rivven_cli.session import CliSession, pass_session
from rivven_cli.shell_completion import groups
from rivven_cli.shell_completion import topics as topics_known
from rivven_cli.unit_options import Instant, print_parsed_time
from rivven_shared.effects.effect import format_count
from rivven_shared.effects.jobs import AffectedJobs, JobPreview, JobQuery
from rivven_shared.effects.offsets import OffsetMove, describe_reset, find_moved_jobs

if TYPE_CHECKING:
    from rivven_client.connection import Connection
    from rivven_client.types import PartitionByName

    Offsets = Mapping[PartitionByName, int]

_COLUMNS = ("topic", "partition", "from", "to", "skips", "repeats")
_TARGETS = "--to-earliest, --to-latest, --to-offset, --to-time, --shift-by, --from-file, --to-current"


@dataclass(frozen=True)
class _TopicChoice:
    """The value of one --topic. Without `partitions` it stands for all of them."""

    name: str
    partitions: tuple[int, ...] = ()

    def __str__(self) -> str:
        """The hint after a denial names the topic by this."""
        return self.name


def _parse_topics(_ctx: click.Context, _option: click.Parameter, texts: Sequence[str]) -> list[_TopicChoice]:
    choices = []
    for text in texts:
        name, colon, numbers = text.partition(":")
        if colon and not (name and re.fullmatch(r"[0-9]{1,10}(, ?[0-9]{1,10})*", numbers)):
            raise click.BadParameter(f"write NAME, or NAME:0,1 for some partitions, not {text!r}.")
        choices.append(_TopicChoice(name, tuple(map(int, numbers.split(","))) if colon else ()))
    return choices


@click.command("reset-offsets")
@click.argument("name", shell_complete=groups)
@click.option(
    "--topic",
    "topics",
    multiple=True,
    shell_complete=topics_known,
    callback=_parse_topics,
    metavar="NAME[:0,1]",
    help="A topic, or some of its partitions; repeatable. All with committed offsets if not given.",
)
@click.option(
    "--partition",
    "-p",
    "partitions",
    type=click.IntRange(0),
    multiple=True,
    help="Only this one; repeatable.",
)
@click.option("--to-earliest", is_flag=True, help="To the oldest record.")
@click.option("--to-latest", is_flag=True, help="To the end.")
@click.option("--to-offset", type=click.IntRange(0), metavar="OFFSET")
@click.option(
    "--to-time",
    type=Instant(),
    help="To a time: 15m (ago), or 2026-01-31T12:00, in UTC unless a zone follows.",
)
@click.option("--shift-by", type=int, metavar="N", help="Forwards, or with a negative number backwards.")
@click.option(
    "--from-file",
    type=click.File("rb"),
    metavar="FILE",
    help="To the offsets in a CSV file of --export, or of kafka-consumer-groups.",
)
@click.option("--to-current", is_flag=True, help="Change nothing. With --export, it saves the offsets.")
@click.option("--export", is_flag=True, help="Print the new offsets as CSV for --from-file.")
@click.option("--share", is_flag=True, help="If the group does not exist, create it as a share group.")
@click.option("--dry-run", is_flag=True, help="Only show what would be set.")
@yes_option
@output_option
@pass_session
def reset_offsets(
    session: CliSession,
    /,
    name: str,
    topics: Sequence[_TopicChoice],
    partitions: tuple[int, ...],
    export: bool,
    share: bool,
    dry_run: bool,
    yes: bool,
    output: str,
    **targets: Any,
) -> None:
    """Set the offsets of a group that has no members."""
    given = {key: value for key, value in targets.items() if value is not None and value is not False}
    if len(given) != 1:
        raise click.UsageError(f"Give exactly one of {_TARGETS}.")
    if export and output != "table":
        raise click.UsageError("--export prints CSV, and cannot be combined with --output.")
    if partitions and any(topic.partitions for topic in topics):
        raise click.UsageError("Name partitions either with --partition or as --topic NAME:0,1.")
    ((option, value),) = given.items()
    saved = _read_file(value, name) if option == "from_file" else None
    from rivven_client.admin.group_checks import check_reset
    from rivven_client.admin.groups import commit_offsets, positions, set_start_offsets

    connection, output = session.connection, "csv" if export else output
    current, is_share = positions(connection, name)
    current = {at: offset for at, offset in current.items() if offset >= 0}
    choices = _complete_choices(name, topics, partitions, saved or current)
    if option == "to_current":
        _show_current(name, _choose_partitions(connection, choices), current, output)
        return
    if saved is not None:
        moves = _plan_from_file(connection, choices, saved, current)
    else:
        moves = _plan_to_target(connection, name, choices, option, value, current)
    offsets = {(move.topic, move.partition): move.target for move in moves}
    if check_reset(connection, name, offsets, share=share) is None:
        warn(f"warning: there is no group {name} yet; setting its offsets creates it")
    jobs = _preview_jobs(connection, name, moves) if is_share else {}
    counts = {move: find_moved_jobs(name, move, jobs) for move in moves}
    is_asked = will_ask(yes) and not dry_run
    if is_asked:
        with redirect_stdout(sys.stderr):  # The question goes there too.
            _show_moves(moves, "table", counts)
    warn_of_effects(describe_reset(name, moves, jobs))
    if not dry_run:
        confirm(f"Set {format_count(len(moves), 'offset')} of group {name}?", yes)
        (set_start_offsets if share or is_share else commit_offsets)(connection, name, offsets)
    if is_asked and output == "table" and sys.stdout.isatty():
        click.echo(f"{format_count(len(moves), 'offset')} set")
    else:
        _show_moves(moves, output, counts)


def _read_file(file: BufferedIOBase, group: str) -> Offsets:
    from rivven_cli.offsets_file import read_offsets

    return read_offsets(file, click.format_filename(getattr(file, "name", "standard input")), group)


def _complete_choices(
    group: str, topics: Sequence[_TopicChoice], partitions: tuple[int, ...], known: Offsets
) -> list[_TopicChoice]:
    """Applies --partition to the topics. Without --topic, those are the topics of the `known` offsets."""
    if not topics:
        topics = [_TopicChoice(name) for name in sorted({name for name, _ in known})]
        if partitions and len(topics) > 1:
            names = ", ".join(map(str, topics))
            raise click.UsageError(f"--partition needs --topic, because there are offsets in {names}.")
    if not topics:
        raise CommandFailed(
            f"group {group} has no committed offsets", "name a topic with --topic", Exit.NOT_FOUND
        )
    return [_TopicChoice(topic.name, topic.partitions or partitions) for topic in topics]


def _choose_partitions(connection: Connection, choices: Iterable[_TopicChoice]) -> list[PartitionByName]:
    """Returns the chosen partitions in order. Raises CommandFailed or ClientFailed if one does not exist."""
    from rivven_client.admin.topics import partition_numbers

    chosen: set[PartitionByName] = set()
    for topic in choices:
        numbers = partition_numbers(connection, topic.name)
        if missing := set(topic.partitions).difference(numbers):
            hint = f"its last partition is {numbers[-1]}"
            raise CommandFailed(f"{topic.name} has no partition {min(missing)}", hint, Exit.NOT_FOUND)
        chosen.update((topic.name, number) for number in topic.partitions or numbers)
    return sorted(chosen)


def _keep_known(choices: Iterable[_TopicChoice], known: Offsets, owner: str) -> list[PartitionByName]:
    """Returns the chosen partitions that have a `known` offset.

    Raises CommandFailed for a topic without any, and for a partition without one that was named.
    """
    kept: set[PartitionByName] = set()
    for topic in choices:
        numbers = {number for name, number in known if name == topic.name}
        missing = set(topic.partitions) - numbers
        if missing or not numbers:
            where = f"{topic.name}-{min(missing)}" if missing else topic.name
            raise CommandFailed(f"{owner} has no offset in {where}", "check the names", Exit.NOT_FOUND)
        kept.update((topic.name, number) for number in topic.partitions or numbers)
    return sorted(kept)


def _plan_from_file(
    connection: Connection, choices: Sequence[_TopicChoice], saved: Offsets, current: Offsets
) -> list[OffsetMove]:
    from rivven_client.admin.groups import group_by_topic, plan_moves

    wanted = {at: saved[at] for at in _keep_known(choices, saved, "the file")}
    named = [_TopicChoice(name, tuple(numbers)) for name, numbers in group_by_topic(wanted).items()]
    return plan_moves(connection, _choose_partitions(connection, named), "offset", wanted, current)


def _plan_to_target(
    connection: Connection,
    group: str,
    choices: Sequence[_TopicChoice],
    option: str,
    value: int,
    current: Offsets,
) -> list[OffsetMove]:
    from rivven_client.admin.groups import plan_moves

    to = "shift" if option == "shift_by" else option.removeprefix("to_")
    chosen = _choose_partitions(connection, choices)
    if to == "shift":
        # A topic in which the group has no offset has nothing to shift, and holds up no other.
        begun = {name for name, _ in current}
        shifted = [topic for topic in choices if topic.partitions or topic.name in begun]
        chosen = _keep_known(shifted or choices, current, f"group {group}")
    if to == "time":
        print_parsed_time("--to-time", value, future="the group skips what it has not read")
    moves = plan_moves(connection, chosen, to, value, current)
    if to == "time" and all(move.target == move.end for move in moves):
        warn("the range is empty: no record is that new, so the group goes to the end")
    return moves


def _preview_jobs(connection: Connection, group: str, moves: Iterable[OffsetMove]) -> dict[str, JobPreview]:
    from rivven_client.admin.job_previews import preview_jobs

    targets: dict[str, dict[int, int]] = {}
    for move in moves:
        targets.setdefault(move.topic, {})[move.partition] = move.target
    return {
        topic: preview_jobs(connection, topic, JobQuery("reset", group, own))
        for topic, own in targets.items()
    }


def _show_current(group: str, chosen: Sequence[PartitionByName], current: Offsets, output: str) -> None:
    offsets = {at: current[at] for at in chosen if at in current}
    if not offsets:
        raise CommandFailed(
            f"group {group} has no offset in these partitions", "check the names", Exit.NOT_FOUND
        )
    if lacking := len(chosen) - len(offsets):
        warn(f"warning: left out {format_count(lacking, 'partition')} in which the group has no offset")
    # An offset is saved as it is, even if the partition no longer has it.
    _show_moves(
        [OffsetMove(*at, offset, offset, offset, offset) for at, offset in offsets.items()], output, {}
    )


def _show_moves(
    moves: Sequence[OffsetMove], output: str, jobs: Mapping[OffsetMove, AffectedJobs | None]
) -> None:
    if output == "csv":
        from rivven_cli.offsets_file import format_offsets

        click.echo(format_offsets({(move.topic, move.partition): move.target for move in moves}), nl=False)
        return
    rows = [
        {"topic": move.topic, "partition": move.partition, "from": move.current, "to": move.target}
        | _format_counts(move, jobs.get(move), output)
        for move in moves
    ]
    show_rows(output, rows, _COLUMNS)


def _format_counts(move: OffsetMove, jobs: AffectedJobs | None, output: str) -> dict[str, int | str | None]:
    """Programs rely on the keys of a row, and can subtract offsets. Only a queue's row has more."""
    if jobs is None:
        return {"skips": move.skips, "repeats": move.repeats} if output == "table" else {}
    if output != "table":
        return {"lost_jobs": jobs.exact(jobs.lost), "repeated_jobs": jobs.exact(jobs.finished)}
    counts = {"skips": jobs.lost, "repeats": jobs.finished}
    if not jobs.incomplete:
        return {**counts}
    return {column: f"{count}+" if count else "unknown" for column, count in counts.items()}
