"""Keeps Ctrl-C or `sys.exit` inside a callback of librdkafka from becoming a SystemError.

A signal's handler often runs there, because a callback is the first Python code after a wait.
confluent-kafka needs the instance of a callback's exception. Python 3.11 makes that at once only while
another exception is being handled.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, TypeVar

Result = TypeVar("Result")


class _Polling(Exception):
    """No error: it is the exception that is being handled during a poll."""


def serve_callbacks(poll: Callable[..., Result], *arguments: Any) -> Result:
    """Calls `poll`, and raises what one of its callbacks has raised."""
    if sys.version_info >= (3, 12):
        return poll(*arguments)
    try:
        raise _Polling
    except _Polling as polling:
        try:
            return poll(*arguments)
        except BaseException as error:
            if error.__context__ is polling:
                error.__context__ = polling.__context__
            raise
