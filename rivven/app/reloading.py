"""Lets `rivven server reload` learn the result of a reload.

SIGHUP alone cannot say that a file was refused.

The command listens on an abstract socket that is named after the process, and sends the signal. Each
process that gets it connects once, and sends a `ReloadAnswer`. So no file, port or login is needed.
"""

from __future__ import annotations

import os
import signal
import socket
import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct, json

ANSWER_BYTES: Final = 60_000
"""The size limit of a reload's result. It fits the socket's buffer, so the broker never waits to send it."""
_LINES, _LINE_CHARACTERS = 10, 900


class ReloadAnswer(Struct, frozen=True):
    refused: list[str]
    further: int = 0
    """The number of broker processes to which a supervisor passes on the reload signal.

    Each of them answers too.
    """


def answer(pid: int, refused: Sequence[str], further: int = 0) -> None:
    """Sends a reload's result to the `rivven server reload` command that has signalled the process `pid`, if
    one is waiting.

    It never blocks.
    """
    lines = [line[:_LINE_CHARACTERS].encode(errors="replace").decode() for line in refused[:_LINES]]
    with suppress(OSError, AttributeError), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
        link.setblocking(False)
        link.connect(_address(pid))
        if _is_trusted(link, os.geteuid()):
            link.send(json.encode(ReloadAnswer(lines, further)))


def ask(pid: int, seconds: float) -> list[str]:
    """Signal a broker to reload, and return what it refused.

    Raises OSError, also after `seconds` without answer.
    """
    owner = os.stat(f"/proc/{pid}").st_uid
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.settimeout(seconds)
        try:
            listener.bind(_address(pid))
            listener.listen(128)
        finally:
            os.kill(pid, signal.SIGHUP)  # Whoever holds the address must not delay a revocation.
        refused, awaited = [], 1
        while awaited:
            with listener.accept()[0] as link:
                link.settimeout(seconds)
                if _is_trusted(link, owner) and (content := link.recv(ANSWER_BYTES)):
                    found = json.decode(content, type=ReloadAnswer)
                    refused += found.refused
                    awaited += found.further - 1
    return list(dict.fromkeys(refused))


def _address(pid: int) -> str:
    return f"\0rivven-reload-{pid}"


def _is_trusted(link: socket.socket, user: int) -> bool:
    """Whether the peer may use the socket. Every user of the machine can connect to an abstract one."""
    _, peer, _ = struct.unpack("3I", link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return peer in (0, user, os.geteuid())
