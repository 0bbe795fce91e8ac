"""The entry point of the `rivven` command. Ctrl-C during the imports exits without a traceback."""

from __future__ import annotations

import atexit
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
        if isinstance(end.code, int):
            codes.append(end.code)
        raise


def _exit_immediately(codes: list[int]) -> None:
    """Skips the interpreter's shutdown if threads that still run could crash it."""
    if not codes:
        return
    is_flushed = _flush_output()
    # A daemon thread that wakes during the shutdown can crash Python 3.11.
    if "rivven.app.serve" in sys.modules and threading.active_count() > 1:
        os._exit(codes[0])
    # A client's thread may be in a TLS handshake while OpenSSL frees its state. If output was lost, the
    # shutdown must run all the same, because it reports that and sets the exit code.
    if "confluent_kafka" in sys.modules and is_flushed:
        os._exit(codes[0])


def _flush_output() -> bool:
    """Flushes standard output and standard error, and returns whether all was written."""
    is_flushed = True
    for stream in (sys.stdout, sys.stderr):
        try:
            if stream is not None and not stream.closed:
                stream.flush()
        except OSError:
            is_flushed = False
    return is_flushed
