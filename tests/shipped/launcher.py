"""The program behind `tests.shipped.command`: it imports Rivven once and forks one `rivven` for each request.

Its standard input is a socket. A request holds the arguments, the directory, the environment and the three
standard streams. The answer is the id of the new process.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import json
import os
import runpy
import socket
import sys
from contextlib import suppress

REQUEST_BYTES_MAX = 1 << 20

# What commands import late. A module that is missing here only costs time.
MODULES = (
    "confluent_kafka.admin",
    "cryptography.hazmat.backends.openssl",
    "encodings.idna",
    "pkgutil",
    "rivven.app.first_start",
    "rivven.app.serve",
    "rivven.features.tenants.runtime",
    "rivven.config.load",
    "rivven.config.strict_yaml",
    "rivven.groups.consumer.groups",
    "rivven.http.admin.application",
    "rivven.app.routes",
    "rivven.http.console.application",
    "rivven.http.console.route_table",
    "rivven.http.metrics_exposition",
    "rivven.features.registry.application",
    "rivven.tls.engines",
    "rivven_cli.applying.run",
    "rivven_client.java_settings",
    "urllib3",
    "watchfiles",
)


def import_rivven() -> None:
    gc.disable()
    from rivven.cluster.metadata.forwarding import known_types
    from rivven.config.models import Config
    from rivven_cli.main import COMMANDS

    for name in (*MODULES, *(entry.module for entry in COMMANDS.values())):
        importlib.import_module(name)
    for optional in ("uvloop", "rivven.app.cluster"):
        with suppress(ImportError):
            importlib.import_module(optional)
    Config.model_rebuild()
    known_types()
    gc.freeze()
    gc.enable()


def fork_on_request() -> tuple[bytes, list[int]]:
    """Returns only in a new process. Its parent ends at once, so that the test can adopt it."""
    with socket.socket(fileno=os.dup(0)) as requests:
        while True:
            request, streams, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
            if not request:
                os._exit(0)
            if os.fork() == 0:
                if (pid := os.fork()) == 0:
                    return request, streams
                requests.send(b"%d" % pid)
                os._exit(0)
            for stream in streams:
                os.close(stream)
            os.wait()
            requests.send(b"adopted")


def leave(codes: list[int]) -> None:
    """Skip the interpreter's shutdown. Freeing the launcher's modules would double the time of a command."""
    if codes:
        with suppress(OSError, ValueError, AttributeError):  # The shutdown reports it.
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(codes[0])


def main() -> None:
    codes: list[int] = []
    atexit.register(leave, codes)  # What is registered first runs last.
    import_rivven()
    request, streams = fork_on_request()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    sys.argv, directory, environment = json.loads(request)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    try:
        runpy.run_path(sys.argv[0], run_name="__main__")
    except SystemExit as end:
        if isinstance(end.code, int | None):
            codes.append(end.code or 0)
        raise


if __name__ == "__main__":
    main()
