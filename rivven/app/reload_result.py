"""Lets `rivven server reload` learn the result of a reload.

SIGHUP alone cannot say that a file was refused.

The command listens on an abstract socket that is named after the process, and sends the signal. Each
process that gets it sends a `ReloadAnswer` about its watched files, and the signalled one another about the
configuration (`config_changes`). Each has its own connection. So no file, port or login is needed.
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

ANSWER_BYTES: Final = 120_000
"""The size limit of a reload's result. It fits the socket's buffer, so the broker never waits to send it."""
_LINES, _LINE_CHARACTERS = 10, 900
_KEYS, _KEY_CHARACTERS = 80, 120


class ReloadAnswer(Struct, frozen=True):
    refused: list[str]
    further: int = 0
    """How many more answers this one announces: of a supervisor's processes, and about the configuration."""
    restart: list[str] | None = None
    """The changed keys that need a restart, or None if the configuration was not looked at."""


def send_reload_result(
    refused: Sequence[str], further: int = 0, restart: Sequence[str] | None = None
) -> None:
    """Sends a reload's result to the `rivven server reload` command, if one waits. It never blocks."""
    lines = _truncate_texts(refused, _LINES, _LINE_CHARACTERS)
    keys = None if restart is None else _truncate_texts(restart, _KEYS, _KEY_CHARACTERS)
    for pid in (os.getpid(), os.getppid()):  # The command may have signalled a supervisor.
        with suppress(OSError, AttributeError), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
            link.setblocking(False)
            link.connect(_reload_socket_address(pid))
            if _is_trusted(link, os.geteuid()):
                link.send(json.encode(ReloadAnswer(lines, further, keys)))


def _truncate_texts(texts: Sequence[str], count: int, characters: int) -> list[str]:
    kept = [text[:characters].encode(errors="replace").decode() for text in texts[:count]]
    if len(texts) > count:
        kept.append(f"{len(texts) - count} more in the broker's log")
    return kept


def request_reload(pid: int, seconds: float) -> ReloadAnswer:
    """Signal a broker to reload, and return the sum of its answers.

    Raises OSError, also after `seconds` without answer.
    """
    owner = _owner_of(pid)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.settimeout(seconds)
        try:
            listener.bind(_reload_socket_address(pid))
            listener.listen(128)
        finally:
            os.kill(pid, signal.SIGHUP)  # Whoever holds the address must not delay a revocation.
        refused, restart, awaited = [], None, 1
        while awaited:
            with listener.accept()[0] as link:
                link.settimeout(seconds)
                if _is_trusted(link, owner) and (content := link.recv(ANSWER_BYTES)):
                    found = json.decode(content, type=ReloadAnswer)
                    refused += found.refused
                    if found.restart is not None:
                        restart = found.restart
                    awaited += found.further - 1
    return ReloadAnswer(list(dict.fromkeys(refused)), restart=restart)


def _owner_of(pid: int) -> int:
    try:
        return os.stat(f"/proc/{pid}").st_uid
    except FileNotFoundError:
        # With ProtectProc, systemd hides the broker even from its own unit's ExecReload, which has its user.
        # The signal shows whether the process exists.
        return os.geteuid()


def _reload_socket_address(pid: int) -> str:
    return f"\0rivven-reload-{pid}"


def _is_trusted(link: socket.socket, user: int) -> bool:
    """Whether the peer may use the socket. Every user of the machine can connect to an abstract one."""
    _, peer, _ = struct.unpack("3I", link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return peer in (0, user, os.geteuid())
