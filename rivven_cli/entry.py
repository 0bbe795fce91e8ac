"""The entry point of the `rivven` command. Ctrl-C during the imports exits without a traceback."""

from __future__ import annotations

import atexit
import contextlib
import os
import signal
import sys
import threading

from rivven import NEEDS_WSL  # This import also selects the broker's own copy of the client.


def main() -> None:
    """Run the command and exit with its code."""
    if sys.platform == "win32":  # The imports below need POSIX.
        sys.exit(f"rivven: {NEEDS_WSL}")
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    codes: list[int] = []
    atexit.register(_exit_immediately, codes)  # What is registered first runs last.
    from rivven_cli.main import main as run

    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        run()
    except SystemExit as end:
        if "rivven.app.serve" in sys.modules and isinstance(end.code, int):
            codes.append(end.code)
        raise


def _exit_immediately(codes: list[int]) -> None:
    """Exits a broker before interpreter shutdown, in which a waking daemon thread can crash Python 3.11."""
    if codes and threading.active_count() > 1:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError, AttributeError):
                stream.flush()
        os._exit(codes[0])
