"""Buffers that are not zeroed first. They may hold old data, so only their filled part may be handed on."""

try:
    from rivven.records.native import uncleared
except ImportError:  # there was no compiler
    uncleared = bytearray

__all__ = ["uncleared"]
