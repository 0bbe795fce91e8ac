"""Buffers that are not zeroed first. They may hold old data, so only their filled part may be handed on."""

try:
    from rivven.records.native import uncleared
except ImportError:  # The package was installed without a C compiler.
    uncleared = bytearray

__all__ = ["uncleared"]
