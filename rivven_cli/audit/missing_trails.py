"""Finds the trails of a cluster that are not among the files which a command was given."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import msgspec

from rivven.audit.cluster_trail_list import ListedTrail, TrailRoster, roster_file
from rivven.audit.file_tail import TAIL_BYTES, Numbered, parse_line_header
from rivven.audit.rotated_files import open_lines
from rivven.log.files import OsFiles
from rivven_cli.output import warn
from rivven_client.audit.missing_trails import describe_missing_trail, may_cover_period

if TYPE_CHECKING:
    from rivven_shared.admin_answers import KnownTrail

ROSTER_BYTES = 4 << 20


def read_roster(log: str) -> TrailRoster | None:
    """Returns the list of trails beside a log. A single node has none, and neither had 0.6.0."""
    path = Path(roster_file(log))
    try:
        with path.open("rb") as file:
            return msgspec.json.decode(file.read(ROSTER_BYTES), type=TrailRoster)
    except FileNotFoundError:
        return None
    except OSError, ValueError, msgspec.MsgspecError:
        warn(f"warning: {path} cannot be read, so the trails of other nodes may be missing unnoticed")
        return None


def last_line(paths: list[str]) -> tuple[Numbered, bytes] | None:
    """Returns the last whole line of a trail's files. Raises OSError."""
    for path in reversed(paths):
        file = open_lines(OsFiles(), path)
        size = file.size()
        for data in reversed(file.read(TAIL_BYTES, max(0, size - TAIL_BYTES)).split(b"\n")[:-1]):
            if (line := parse_line_header(data)) is not None:
                return line, data
    return None


def find_missing_trails(
    trails: Mapping[str, list[str]], since: str = "", until: str = ""
) -> list[dict[str, Any]]:
    """Describes what these trails lack of their cluster's events in this time."""
    rosters = {log: roster for log in trails if (roster := read_roster(log))}
    newest = {each.cluster_id: each for each in sorted(rosters.values(), key=lambda each: each.index)}
    absent = "it is not among these files"
    if len(rosters) < len(trails):
        absent += ", unless it is one of those that do not say whose they are"
    lacks = []
    for cluster_id, listing in newest.items():
        for listed in listing.trails:
            trail = cast("KnownTrail", msgspec.structs.asdict(listed))
            copies = [
                _early_end_time(trails[log], roster, listed)
                for log, roster in rosters.items()
                if (roster.cluster_id, roster.own) == (cluster_id, listed.member)
            ]
            if not copies and may_cover_period(trail, since, until):
                lacks.append(describe_missing_trail(trail, absent if listed.state == "member" else ""))
            elif copies and None not in copies:
                end = max(filter(None, copies), default="")
                if may_cover_period(trail | {"since": end}, since, until):
                    lacks.append(
                        describe_missing_trail(trail | {"saved_in": ""}, "these files end there", end)
                    )
    return lacks


def _early_end_time(paths: list[str], own: TrailRoster, listed: ListedTrail) -> str | None:
    """Returns the time at which the files end if the trail may have gone on, and otherwise None."""
    last = None
    with suppress(OSError):  # Whoever reads the files reports it.
        last = last_line(paths)
    if last is None:
        return ""
    line, _ = last
    heads = [each.sequence for each in (listed, *own.trails) if each.member == listed.member]
    # A member that had stopped when it was saved can have started again.
    goes_on = own.copy == "open" or (own.copy == "whole" and listed.state == "member")
    return line.timestamp if goes_on or line.sequence < max(heads) else None
