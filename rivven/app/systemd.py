"""Tells systemd the state of a service of `Type=notify`, as sd_notify(3) describes it."""

from __future__ import annotations

import logging
import socket
from collections.abc import Mapping

SEND_SECONDS_MAX = 5.0
"""The longest wait to notify systemd, whose socket's queue can be full while a machine boots."""

_log = logging.getLogger("rivven.app")


def notify(environment: Mapping[str, str], *assignments: str) -> None:
    """Send a state to systemd, if it runs this process as a notify service. A failure is only logged."""
    address = environment.get("NOTIFY_SOCKET")
    if not address:
        return
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(SEND_SECONDS_MAX)
            sender.connect("\0" + address[1:] if address.startswith("@") else address)
            sender.send("\n".join(assignments).encode())
    except OSError as error:
        _log.warning("systemd could not be notified at %s: %s", address, error)
