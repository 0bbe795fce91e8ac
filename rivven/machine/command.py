"""The base of the commands that a state machine decides. It only serves the type checker."""

from __future__ import annotations

from typing import Generic, TypeVar

from msgspec import Struct

Reply = TypeVar("Reply")
_Reply_co = TypeVar("_Reply_co", covariant=True)


class Command(Struct, Generic[_Reply_co], frozen=True):
    """A command. The type in brackets is that of its reply, which `submit` returns."""
