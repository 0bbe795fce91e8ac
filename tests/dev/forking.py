"""A `rivven` for shell lines that has the tests' launcher fork the real one, which saves its imports."""

from __future__ import annotations

import marshal
import socket
import sys
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.shipped.command import LAUNCHER, RIVVEN

# It hands over its arguments and streams, and gets the exit code.
_RELAY = """
import _socket, marshal, os, struct, sys
test = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
test.connect(sys.argv[0] + ".socket")
streams = _socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack("3i", 0, 1, 2)
test.sendmsg([marshal.dumps((sys.argv[1:], os.getcwd(), dict(os.environ)))], [streams])
sys.exit(int(test.recv(16)))
"""


@contextmanager
def forking_rivven() -> Iterator[list[Path]]:
    """The folders to put first on the path. The command gets neither the shell's signals nor its umask."""
    if not LAUNCHER.accepts([RIVVEN], {}):
        yield []
        return
    with (
        tempfile.TemporaryDirectory() as folder,
        socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener,
        ThreadPoolExecutor(16) as threads,
    ):
        relay, ended = Path(folder, "rivven"), threading.Event()
        relay.write_text(f"#!{sys.executable} -IS{_RELAY}")
        relay.chmod(0o700)
        listener.bind(f"{relay}.socket")
        listener.listen()

        def accept() -> None:
            with suppress(OSError):  # The block has ended.
                while True:
                    threads.submit(_serve, listener.accept()[0], ended)

        threads.submit(accept)
        try:
            yield [relay.parent]
        finally:
            ended.set()
            listener.shutdown(socket.SHUT_RDWR)


def _serve(relay: socket.socket, ended: threading.Event) -> None:
    with relay:
        request, descriptors, _, _ = socket.recv_fds(relay, 1 << 20, 3)
        arguments, directory, environment = marshal.loads(request)
        with ExitStack() as files:
            streams = [files.enter_context(open(each, "rb", buffering=0)) for each in descriptors]
            process = LAUNCHER.fork([RIVVEN, *arguments], streams, Path(directory), environment)
        while (code := process.poll()) is None:
            if ended.wait(0.005):
                process.kill()
        relay.send(b"%d" % code)
