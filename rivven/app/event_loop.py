"""Which event loop runs the broker: uvloop where it is installed, else asyncio's own.

RIVVEN_EVENT_LOOP overrides the choice. Only this driver knows which loop is used.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final

from rivven.core.plugin_lookup import how_to_install
from rivven.core.start_failures import ExitCode, StartFailed

VARIABLE: Final = "RIVVEN_EVENT_LOOP"
NAMES: Final = ("asyncio", "uvloop")


def loop_factory(environment: Mapping[str, str]) -> Callable[[], asyncio.AbstractEventLoop]:
    """The factory of the event loop. Raises StartFailed if the requested loop is not available."""
    asked = environment.get(VARIABLE, "")
    name = asked.strip().lower()
    if name not in ("", *NAMES):
        hint = f"set {VARIABLE} to {' or '.join(NAMES)}, or unset it"
        raise StartFailed(f"{VARIABLE}: there is no event loop {asked!r}", hint, ExitCode.CONFIG)
    if name == "asyncio":
        return asyncio.new_event_loop
    try:
        import uvloop
    except ImportError as error:
        if not name:
            return asyncio.new_event_loop
        hint = f"{how_to_install('uvloop')}, or unset {VARIABLE}"
        raise StartFailed(f"{VARIABLE}: uvloop cannot be imported: {error}", hint, ExitCode.CONFIG) from None

    def new_uvloop() -> asyncio.AbstractEventLoop:
        loop: asyncio.AbstractEventLoop = uvloop.new_event_loop()
        loop.set_exception_handler(_log_unless_closed)
        return loop

    return new_uvloop


def _log_unless_closed(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log a loop error, unless uvloop's TLS client only wrote to a connection that had just closed.

    The connection's owner still gets the usual notice that the connection was lost.
    """
    in_tls = context["message"] == "Fatal error on SSL protocol"
    if not (in_tls and "the handler is closed" in str(context.get("exception"))):
        loop.default_exception_handler(context)
