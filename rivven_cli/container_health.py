"""The image's health check, which has to pass whatever the broker's configuration says.

A configuration may have no metrics, no Admin API, and only listeners that demand a certificate or refuse
loopback. So the check reads no configuration and logs in nowhere. Instead the broker copies its ready line
to the file that RIVVEN_HEALTH_FILE names. If that line has a metrics address, /livez must answer there too.

It asks /livez and not /readyz, because some engines replace an unhealthy container, and a restart does not
help a node that has lost its quorum.
"""

from __future__ import annotations

import http.client
import json
import os
from contextlib import closing
from pathlib import Path

from rivven_cli.exits import CommandFailed

ANSWER_SECONDS = 5

_BROKER_COMMANDS = {"server", "join"}
_LOOPBACK_OF = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - looked up, never bound


def check_health(health_file: Path, first_process: int) -> str:
    """Returns why the container counts as healthy. Raises CommandFailed if it does not."""
    try:
        facts = json.loads(health_file.read_bytes())
    except FileNotFoundError:
        if not _runs_a_broker(first_process):
            return "This container runs no broker, so there is nothing to check."
        if not os.access(health_file.parent, os.W_OK):
            return f"The broker cannot write to {health_file.parent}, so there is nothing to check."
        raise CommandFailed("the broker is not ready yet", "see its log") from None
    except (OSError, ValueError) as error:
        raise CommandFailed(f"{health_file} cannot be read: {error}", "") from None
    if not Path(f"/proc/{facts['pid']}").exists():
        raise CommandFailed("the broker has ended", "see its log")
    if facts["metrics"]:
        _require_live(facts["metrics"])
    return "The broker is up."


def _runs_a_broker(pid: int) -> bool:
    """Whether a process starts a broker, also through an init or a shell. The image has other commands."""
    try:
        command = Path(f"/proc/{pid}/cmdline").read_text(errors="replace")
    except OSError:
        return True
    return not _BROKER_COMMANDS.isdisjoint(command.replace("\0", " ").split())


def _require_live(address: str) -> None:
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    connection = http.client.HTTPConnection(_LOOPBACK_OF.get(host, host), int(port), timeout=ANSWER_SECONDS)
    try:
        with closing(connection):
            connection.request("GET", "/livez")
            status = connection.getresponse().status
    except (OSError, http.client.HTTPException) as error:
        raise CommandFailed(f"the broker does not answer at {address}: {error}", "see its log") from None
    if status != http.client.OK:
        raise CommandFailed(f"/livez at {address} answers with status {status}", "see the broker's log")
