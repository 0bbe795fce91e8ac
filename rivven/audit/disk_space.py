"""Computes how much of its disk the audit trail may use, and whether it is about to fill the disk. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from rivven.audit.file_sink import FileRules, StoredFile
from rivven.audit.flood_guard import TrailBudget
from rivven.config.audit import TRAIL_BYTES_MIN

DAY_MS: Final = 86_400_000

WARNING_DAYS: Final = 90
"""How many days before the audit trail would fill its volume the broker begins to warn."""

COMPRESSION_RATIO: Final = 8
"""A cautious estimate of the factor by which compression shrinks audit files. Ordinary lines shrink to a
tenth.
"""


class Volume(NamedTuple):
    """The file system of the trail. `shared` if the data directory is on it too."""

    size: int
    free: int
    shared: bool


class TrailSpace(NamedTuple):
    """The disk usage and daily growth of the audit trail. `bound_bytes` is its size limit, or None. `warning`
    is empty unless the operator should act.
    """

    stored_bytes: int
    bound_bytes: int | None
    daily_bytes: int
    compressed: bool
    warning: str


def default_size_limit(volume: Volume, trails: int) -> int:
    """Returns the default size limit of an audit trail: a tenth of the volume if the data directory is on it
    too, or else half. It is divided among the `trails` of a machine's processes.
    """
    share = volume.size // 10 if volume.shared else volume.size // 2
    return max(TRAIL_BYTES_MIN, share // trails)


def trail_budget(rules: FileRules, volume: Volume, stored_bytes: int) -> TrailBudget:
    """Returns the space and retention time that `FloodGuard` divides among users. If the audit trail has no
    size limit, the space is half of the volume.
    """
    keep_ms = rules.keep_ms_max or 365 * DAY_MS
    bound = rules.keep_bytes_max or volume.size // 2
    if rules.keep_files_max is not None:
        by_files = max(TRAIL_BYTES_MIN, rules.keep_files_max * rules.bytes_max)
        if rules.age_ms_max is not None:
            keep_ms = min(keep_ms, rules.keep_files_max * rules.age_ms_max)
        if by_files < bound:  # A file is full by its plain size, so compression makes no room here.
            return TrailBudget(by_files, stored_bytes, max(1, keep_ms), removes=False)
    removes = rules.keep_bytes_max is not None
    return TrailBudget(bound, stored_bytes, max(1, keep_ms), rules.compress, removes)


def measure_trail_space(
    files: Sequence[StoredFile], rules: FileRules, volume: Volume, now_ms: int
) -> TrailSpace:
    stored = sum(file.size for file in files)
    daily = _daily_bytes(files, rules, now_ms)
    warning = _space_warning(stored, daily, rules, volume)
    return TrailSpace(stored, rules.keep_bytes_max, daily, rules.compress, warning)


def _daily_bytes(files: Sequence[StoredFile], rules: FileRules, now_ms: int) -> int:
    """Estimate the audit trail's daily growth from its newest files that together cover a day. A younger
    trail counts as one day old.
    """
    size, age_ms = 0, 0
    for file in reversed(files):
        size += file.size // COMPRESSION_RATIO if rules.compress and not file.compressed else file.size
        if file.began_ms:
            age_ms = now_ms - file.began_ms
        if age_ms >= DAY_MS:
            break
    return size * DAY_MS // max(age_ms, DAY_MS)


def _space_warning(stored: int, daily: int, rules: FileRules, volume: Volume) -> str:
    reached = [stored + daily * WARNING_DAYS]
    if rules.keep_bytes_max is not None:
        reached.append(rules.keep_bytes_max)
    if rules.keep_files_max is not None:
        reached.append((rules.keep_files_max + 1) * rules.bytes_max)
    if rules.keep_ms_max is not None:
        reached.append(daily * (rules.keep_ms_max + DAY_MS) // DAY_MS)
    if daily and min(reached) - stored > volume.free:
        days = volume.free // daily
        return (
            f"the audit trail grows by {_format_mib(daily)} a day, and would fill its volume in {days} days"
        )
    if rules.keep_bytes_max is None and volume.shared and stored > volume.size // 4:
        size = _format_mib(stored)
        return f"the audit trail takes {size}, over a quarter of the data volume, and has no bound"
    return ""


def _format_mib(size: int) -> str:
    return f"{size / (1 << 20):,.1f} MiB"
