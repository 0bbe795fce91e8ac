"""`rivven log`: verify, repair, dump - the files of a stopped broker."""

from __future__ import annotations

import json
import os
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

import click

from rivven_cli.data_directory import has_data
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.file_ownership import restore_ownership_at_exit
from rivven_cli.output import (
    confirm,
    dry_run_option,
    output_option,
    report_done,
    report_dry_run,
    show_one,
    show_rows,
    text_or_base64,
    warn,
    yes_option,
)
from rivven_cli.progress import Progress
from rivven_shared.file_owners import why_failed

if TYPE_CHECKING:
    from rivven.log.files import File, Files, OpenMode
    from rivven.log.offline.dump import DumpedBatch
    from rivven.log.offline.losses import Loss
    from rivven.log.offline.repair import Repair
    from rivven.log.offline.wal_overlay import ReplayedFiles
    from rivven.records.batch import Record


@click.group()
def log() -> None:
    """Verify, repair and dump log files of a stopped broker."""


@log.command("verify")
@click.argument("path", type=click.Path(path_type=Path, exists=True))
@output_option
def verify(path: Path, output: str) -> int:
    """Verify the checksums, offsets and indexes of a data directory, a partition or one .log file.

    Exits with code 7 if records or the metadata are damaged. Files that a broker rebuilds by itself are only
    reported. For the metadata it checks the checksums and the length. Only starting the broker shows whether
    the metadata is an older copy, or whether the keys can decrypt it.
    """
    from rivven.app.offline.metadata_check import metadata_damage
    from rivven.log.files import OsFiles
    from rivven.log.identity import DirectoryLocked, DirectoryRefused
    from rivven.log.offline.verify import process_directories
    from rivven.log.offline.verify import verify as verify_log

    try:
        with Progress("segments", wanted=output == "table") as progress:
            report = verify_log(_files_with_progress(path, progress), str(_with_data_directory(path)))
        if path.is_dir():
            for directory in (str(path), *process_directories(OsFiles(), str(path))):
                if damage := metadata_damage(OsFiles(), directory):
                    report.findings.append(damage)
    except DirectoryLocked as error:
        raise CommandFailed(str(error), "stop the broker first", Exit.DATA_DIRECTORY) from None
    except DirectoryRefused as error:
        raise CommandFailed(error.message, error.hint, Exit.DATA_DIRECTORY) from None
    except (OSError, ValueError) as error:
        raise CommandFailed(_error_reason(error, path), "", Exit.STORAGE) from None
    facts = {
        "damaged": report.damaged,
        "partitions": report.partitions,
        "segments": report.segments,
        "sealed": report.sealed_segments,
        "batches": report.batches,
        "records": report.records,
        "bytes": report.size_bytes,
    }
    findings = [asdict(finding) for finding in report.findings]
    if output == "table":
        show_one(output, facts)
        if findings:
            click.echo()
            show_rows(output, findings, ("path", "position", "reason", "damage"))
    else:
        show_one(output, {**facts, "findings": findings})
    return Exit.STORAGE if report.damaged else Exit.OK


def _with_data_directory(path: Path) -> Path:
    """Returns the path of a partition or segment, made absolute if it does not include the data directory
    above it."""
    absolute = Path(os.path.abspath(path))
    return absolute if "partitions" in absolute.parts[-3:-1] and "partitions" not in path.parts else path


def _files_with_progress(path: Path, progress: Progress) -> Files:
    """Returns a file system that reports each opened segment below `path` to `progress`."""
    from rivven.log.files import OsFiles

    segments = len(list(path.rglob("*.log")))
    opened: set[str] = set()

    class Counting(OsFiles):
        def open(self, path: str, mode: OpenMode) -> File:
            if path.endswith(".log"):
                opened.add(path)
            progress.update(min(len(opened), segments), segments)
            return super().open(path, mode)

    return Counting()


@log.command("repair")
@click.argument("path", type=click.Path(path_type=Path, exists=True))
@click.option(
    "--position",
    type=click.IntRange(min=0),
    help="Mark the batch that begins at this position of a .log file as lost.",
)
@click.option(
    "--log-start",
    type=click.IntRange(min=0),
    help="The partition's log start offset, if both its checkpoint and its partition-notes file are lost.",
)
@click.option("--remove-cut", is_flag=True, help="Delete the data that recovery has truncated and set aside.")
@yes_option
@dry_run_option
@output_option
def repair(
    path: Path,
    position: int | None,
    log_start: int | None,
    remove_cut: bool,
    yes: bool,
    dry_run: bool,
    output: str,
) -> int:
    """Mark damaged or missing data as lost, so that the rest is served again.

    PATH is a data directory, a partition's directory in it, or one .log file. A file is marked entirely, or
    only one batch with --position. The command shows what is lost, and asks for confirmation. No record is
    deleted: from its next start the broker skips the marked data, and a segment that does not belong to the
    log is renamed. A write-ahead log left by a crash is replayed. If it is damaged, PATH must be the data
    directory.
    """
    from rivven.errors import RivvenError
    from rivven.log.files import OsFiles
    from rivven.log.identity import DirectoryLocked
    from rivven.log.offline.repair import Repair
    from rivven.log.segment_scan import BatchDamaged

    _warn_of_other_processes(path)
    restore_ownership_at_exit(next(filter(has_data, (path, *path.resolve().parents[:3])), path))
    if position is not None and path.suffix != ".log":
        raise click.UsageError("--position can only be used with a .log file.")
    try:
        with Repair(OsFiles(), str(path.absolute())) as found:
            if log_start is not None:
                found.set_log_start(log_start)
            facts = _losses(found, found.losses(position))
            facts |= {"removed_bytes": found.truncated_bytes if remove_cut else 0, "log_start": log_start}
            risky = _risky_steps(facts)
            # Only the risky steps need a confirmation: a start would replay the write-ahead log as well.
            steps = [*_harmless_steps(found), *risky]
            remaining = _unrepairable_damage(found, path)
            if not steps:
                if remaining:
                    _fail_with(remaining)
                report_done(output, "Nothing is damaged or missing.", facts)
                return Exit.OK
            _show_losses(output, found, facts, remaining)
            if dry_run:
                report_dry_run(output, ", ".join(steps), facts)
                return Exit.OK
            if risky:
                confirm(f"{', '.join(steps).capitalize()}?", yes)
            found.declare_lost()
            if remove_cut:
                found.remove_cut_files()
            only_replayed = not risky and not found.to_recover
            report_done(
                output, _describe_outcome(facts, only_replayed=only_replayed, complete=not remaining), facts
            )
            return Exit.STORAGE if found.still_refused else Exit.OK
    except DirectoryLocked as error:
        raise CommandFailed(str(error), "stop the broker first", Exit.DATA_DIRECTORY) from None
    except BatchDamaged as error:
        raise CommandFailed(
            f"{path}: {error}", "rivven log dump shows where batches begin", Exit.STORAGE
        ) from None
    except (OSError, ValueError, RivvenError) as error:
        reason = error.message if isinstance(error, RivvenError) else _error_reason(error, path)
        raise CommandFailed(reason, "", Exit.STORAGE) from None


def _show_losses(output: str, found: Repair, facts: dict[str, Any], remaining: list[_Remaining]) -> None:
    """Prints what a repair would give up, and warns of the damage that it passes over or cannot mend."""
    if output == "table" and (rows := [*facts["given_up"], *facts["may_be_lost"], *facts["set_aside"]]):
        show_rows(output, rows, ("path", "position", "first_offset", "last_offset", "reason"))
    for reason in facts["replayed_despite"]:
        warn(reason)
    _warn_of(remaining)
    if facts["given_up"] and not found.fenced and found.is_member:
        warn("in a cluster, give up only what no other replica has: a start copies a damaged one anew")


def _warn_of_other_processes(path: Path) -> None:
    from rivven.log.files import OsFiles
    from rivven.log.offline.verify import process_directories

    if not path.is_dir():
        return
    for directory in process_directories(OsFiles(), str(path)):
        click.echo(
            f"{directory} belongs to another process, and is not looked at: name it to repair it.", err=True
        )


class _Remaining(NamedTuple):
    """Damage to a log that `rivven log repair` cannot mend by discarding data, and what the operator can
    do about it."""

    problem: str
    hint: str


def _unrepairable_damage(found: Repair, path: Path) -> list[_Remaining]:
    from rivven.app.offline.metadata_check import metadata_damage
    from rivven.log.files import OsFiles

    if found.is_member:
        way_on = "start the node, which copies it from another replica. Without one, make the empty folder"
    else:
        way_on = "make the empty folder"
    hint = (
        f"mount its volume, or move it back. If it is gone for good, {way_on} and repair again, or delete the"
        " topic. If the topic is deleted already, just start the broker"
    )
    remaining = [_Remaining(f"{folder}: the folder is missing", hint) for folder in found.missing_folders()]
    hint = "a start would still take this partition offline: restore it, or delete the topic"
    if path.suffix == ".log":
        hint = "a start would still take this partition offline: repair its directory too"
    remaining += [_Remaining(refusal.message, hint) for refusal in found.still_refused]
    if path.is_dir() and (damage := metadata_damage(OsFiles(), str(path))):
        hint = "a repair cannot fix the metadata: see docs/reference/restoring-files.md"
        remaining.append(_Remaining(f"{damage.path}: {damage.reason}", hint))
    return remaining


def _warn_of(remaining: list[_Remaining]) -> None:
    for each in remaining:
        warn(f"{each.problem}; {each.hint}")


def _fail_with(remaining: list[_Remaining]) -> NoReturn:
    *others, last = remaining
    _warn_of(others)
    raise CommandFailed(last.problem, last.hint, Exit.STORAGE)


def _losses(found: Repair, losses: list[Loss]) -> dict[str, Any]:
    """Describes the data that a log repair would discard, including what damage to the write-ahead log may
    have lost."""
    frames = [] if found.wal is None else found.wal.frames
    damage = [] if found.wal is None else found.wal.damage
    empty = dict.fromkeys(("path", "position", "bytes", "first_offset", "last_offset", "reason"))
    lost = [
        {
            "path": loss.path,
            "position": loss.part.start if loss.part.end else None,
            "bytes": loss.part.end - loss.part.start,
            "first_offset": loss.part.first_offset,
            "last_offset": loss.part.next_offset - 1,
            "reason": loss.reason,
        }
        for loss in losses
        if not loss.set_aside
    ]
    set_aside = [
        empty | {"path": loss.path, "bytes": loss.part.end, "reason": loss.reason}
        for loss in losses
        if loss.set_aside and loss.path.rpartition("/")[0] not in found.fenced
    ]
    of_wal = [
        empty | {"path": finding.path, "position": finding.position or None, "reason": finding.reason}
        for finding in damage
        if finding.costs_records
    ]
    unproven = [f"{finding.path}: {finding.reason}" for finding in damage if not finding.costs_records]
    reason = "may have had acknowledged records from this offset on"
    doubts = [
        empty | {"path": doubt.path, "first_offset": doubt.first_offset, "reason": reason}
        for doubt in found.doubts
    ]
    return {
        "given_up": of_wal if found.fenced else of_wal + lost,
        "may_be_lost": lost + doubts if found.fenced else doubts,
        "set_aside": set_aside,
        "offline_replicas": list(found.fenced),
        "replayed_frames": len(frames),
        "replayed_despite": unproven,
    }


def _harmless_steps(found: Repair) -> list[str]:
    """Describes the steps of a log repair that lose nothing."""
    steps = []
    if found.wal is not None:
        steps.append("replay the write-ahead log")
    if found.to_recover:
        steps.append("have the next start check the logs as after a crash")
    return steps


def _risky_steps(facts: dict[str, Any]) -> list[str]:
    """Describes the steps of a log repair that the operator must confirm."""
    steps = []
    if facts["replayed_despite"]:
        steps.append("trust that it belongs here, because it fits the segments")
    if facts["log_start"] is not None:
        steps.append(f"let the log start at offset {facts['log_start']}")
    if parts := len(facts["given_up"]):
        steps.append(f"give up {parts} part{'s' if parts != 1 else ''} for ever")
    if segments := len(facts["set_aside"]):
        steps.append(f"take {segments} outdated segment{'s' if segments != 1 else ''} out of the log")
    if replicas := len(facts["offline_replicas"]):
        steps.append(f"have {replicas} replica{'s' if replicas != 1 else ''} copied anew")
    if facts["removed_bytes"]:
        steps.append(f"remove {facts['removed_bytes']} bytes that recoveries have put aside")
    return steps


def _describe_outcome(facts: dict[str, Any], *, only_replayed: bool, complete: bool) -> str:
    if not complete and not facts["offline_replicas"]:
        return "Done, except for what the warnings name."
    if only_replayed:
        return "The write-ahead log is replayed. Nothing is lost."
    if not facts["offline_replicas"]:
        return "Done: the next start of the broker serves the rest."
    return (
        "Done: start the node, which copies these replicas from their leaders. One that is the only in-sync"
        " replica stays offline: start all other nodes, and see what this node's log then advises."
    )


@log.command("dump")
@click.argument(
    "paths", nargs=-1, required=True, type=click.Path(path_type=Path, exists=True, dir_okay=False)
)
@click.option("--records", is_flag=True, help="Also print the records of every batch.")
@output_option
def dump(paths: tuple[Path, ...], records: bool, output: str) -> int:
    """Print the batches of segment files (.log) in order, up to the first unreadable one.

    Batches that exist only in the data directory's write-ahead log are printed too.
    """
    from rivven.log.files import OsFiles
    from rivven.log.offline.dump import BatchDamaged, dump_segment

    if records:
        click.echo("rivven: records are shown as they are stored; masks on read do not apply", err=True)
    damaged = False
    # The write-ahead log is replayed in memory, once for all segments of a data directory.
    views: dict[Path, ReplayedFiles | None] = {}
    for path in paths:
        try:
            segment = Path(os.path.abspath(path))
            if (partitions := segment.parent.parent) not in views:
                views[partitions] = _files_after_replay(segment)
            if (view := views[partitions]) is not None and view.wal is not None:
                damaged = damaged or bool(view.wal.damage)
                if lacking := view.wal_only_bytes(str(segment)):
                    warn(f"{path}: {lacking} bytes are only in the write-ahead log, and are shown from there")
            for batch in dump_segment(view or OsFiles(), str(segment if view else path), records=records):
                damaged = damaged or not batch.crc_matches
                _print(output, {"file": str(path), **_batch_fields(batch, records)})
        except BatchDamaged as error:  # The remaining files are still printed.
            damaged = True
            click.echo(f"rivven: {path}: position {error.position}: {error.reason}", err=True)
        except OSError as error:
            raise CommandFailed(_error_reason(error, path), "", Exit.STORAGE) from None
    return Exit.STORAGE if damaged else Exit.OK


def _files_after_replay(segment: Path) -> ReplayedFiles | None:
    """Returns the segment's data directory as it would be after replaying its write-ahead log, or None."""
    from rivven.log.files import OsFiles
    from rivven.log.framed_file import FormatTooNew
    from rivven.log.offline.wal_overlay import replayed_view

    try:
        view = replayed_view(OsFiles(), str(segment.parent))
    except (FormatTooNew, OSError) as error:
        warn(f"records that only a write-ahead log has are not shown: {error}")
        return None
    if view is not None and view.wal is not None:
        warn(f"{view.root} has a write-ahead log; segments are shown as its replay will leave them")
        for finding in view.wal.damage:
            warn(f"{finding.path}: position {finding.position}: {finding.reason}")
    return view


def _print(output: str, facts: dict[str, Any]) -> None:
    """Prints one batch. Batches are streamed, because a segment may hold millions."""
    if output == "json":
        click.echo(json.dumps(facts, ensure_ascii=False))
        return
    if output == "yaml":
        import yaml

        click.echo("---\n" + yaml.safe_dump(facts, sort_keys=False, allow_unicode=True), nl=False)
        return
    shown = {
        name: value for name, value in facts.items() if name not in ("file", "record_list", "unreadable")
    }
    click.echo("  ".join(f"{name}={value}" for name, value in shown.items()))
    if facts.get("unreadable"):
        click.echo(f"    the records cannot be shown: {facts['unreadable']}")
    for record in facts.get("record_list", ()):
        click.echo("    " + "  ".join(f"{name}={value!r}" for name, value in record.items()))


def _batch_fields(batch: DumpedBatch, records: bool) -> dict[str, Any]:
    header = batch.header
    facts: dict[str, Any] = {
        "position": batch.position,
        "base_offset": header.base_offset,
        "last_offset": header.last_offset,
        "epoch": header.leader_epoch,
        "records": header.record_count,
        "size": header.size_bytes,
        "codec": _codec(header.codec),
        "max_timestamp_ms": header.max_timestamp,
        "log_append_time": header.log_append_time,
        "producer": header.producer_id,
        "producer_epoch": header.producer_epoch,
        "base_sequence": header.base_sequence,
        "transactional": header.is_transactional,
        "control": header.is_control,
        "crc": "ok" if batch.crc_matches else "wrong",
        "sealed": batch.sealed,
    }
    if batch.marker is not None:
        facts["marker"] = "commit" if batch.marker.commit else "abort"
        facts["coordinator_epoch"] = batch.marker.coordinator_epoch
    if records:
        facts["record_list"] = [_record_fields(record) for record in batch.records]
        facts["unreadable"] = batch.unreadable
    return facts


def _record_fields(record: Record) -> dict[str, Any]:
    return {
        "offset": record.offset,
        "timestamp_ms": record.timestamp,
        **text_or_base64("key", record.key),
        **text_or_base64("value", record.value),
        "headers": [{"name": str(name), **text_or_base64("value", value)} for name, value in record.headers],
    }


def _codec(codec: int) -> str:
    names = ("none", "gzip", "snappy", "lz4", "zstd")
    return names[codec] if codec < len(names) else f"unknown ({codec})"


def _error_reason(error: OSError | ValueError, path: Path) -> str:
    return (
        f"{error.filename or path}: {why_failed(error)}"
        if isinstance(error, OSError) and error.strerror
        else str(error)
    )
