"""The base of the commands that a state machine decides. It only serves the type checker."""

from __future__ import annotations

from msgspec import Struct


class Command[Reply](Struct, frozen=True):
    """A command. The type in brackets is that of its reply, which `submit` returns."""
