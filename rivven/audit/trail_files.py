"""Sorts audit files into trails. Each node has its own, and its files may lie in several directories."""

from __future__ import annotations

import os
from collections.abc import Sequence

from rivven.audit.file_tail import read_first, read_tail
from rivven.audit.rotated_files import CLOSED_SUFFIX, open_lines
from rivven.log.files import Files


def group_files_by_trail(files: Files, paths: Sequence[str]) -> dict[str, list[str]]:
    """The files of each trail, oldest first, by the name of its log. Raises OSError.

    Files belong together if they were rotated out of one log, or if one continues the chain of the other.
    """
    # By file: the log that identifies its trail. At first that is the log which it was rotated out of.
    logs = {path: os.path.realpath(CLOSED_SUFFIX.sub("", path)) for path in paths}
    if len(set(logs.values())) == 1:
        # With only one log, no file has to be read, and the files keep the caller's order.
        return {CLOSED_SUFFIX.sub("", paths[-1]): list(paths)}
    firsts = {path: read_first(open_lines(files, path)) for path in paths}
    ends = {head.hash: path for path in paths if (head := read_tail(open_lines(files, path)).head)}
    for path, first in firsts.items():
        if first is not None and first.previous in ends:
            # The file continues another file's chain, as after a move to an archive: merge their trails.
            one, other = logs[path], logs[ends[first.previous]]
            logs = {each: one if log == other else log for each, log in logs.items()}
    trails = {}
    for log in dict.fromkeys(logs.values()):
        own = [path for path in paths if logs[path] == log]
        # A file without a valid first line has no sequence number, and goes last.
        own.sort(key=lambda path: begin.sequence if (begin := firsts[path]) else 1 << 62)
        trails[CLOSED_SUFFIX.sub("", own[-1])] = own
    return trails
