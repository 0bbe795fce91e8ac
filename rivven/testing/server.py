"""`rivven server` as `rivven.testing.Broker` starts it: the same command, with faults on demand.

Three classes of the broker are replaced by those of `controlled_broker` and `fault_injection`. This program
imports the broker and forks one process for each (`processes`). A broker whose test is gone removes its own
directory.
"""

from __future__ import annotations

import gc
import shutil
import site
import socket
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from rivven.api.connection_session import ListenerFacts
    from rivven.config.models import Config
    from rivven.server.listener import Listener
    from rivven.testing.controlled_broker import SteeredBroker


def main() -> int | str:
    """Serve until the end; returns the exit code of `rivven server`, or why this does not start."""
    try:
        requests = socket.socket(fileno=0)
    except OSError:
        return "rivven.testing.server is for rivven.testing.Broker to start; `rivven server` is for everybody"
    gc.disable()  # As in `rivven server`, because imported objects are never freed.
    from rivven.app import network, serve, storage
    from rivven.server.listener import Listener
    from rivven.testing.active_faults import FaultsInForce
    from rivven.testing.controlled_broker import CLIENTS, SteeredBroker
    from rivven.testing.fault_injection import FaultyListener, FillableFiles
    from rivven.testing.given_plugins import SITE_NAME
    from rivven.testing.processes import fork_on_request
    from rivven_cli.main import run

    directory, orders = fork_on_request(requests)
    if (directory / SITE_NAME).exists():
        site.addsitedir(str(directory / SITE_NAME))
    faults = FaultsInForce()
    brokers: list[SteeredBroker] = []

    def broker(config: Config, *, config_path: Path | None) -> SteeredBroker:
        brokers.append(SteeredBroker(config, config_path=config_path, faults=faults, orders=orders))
        return brokers[0]

    def listener(info: ListenerFacts, sockets: list[socket.socket], **given: Any) -> Listener:
        if info.name != CLIENTS:
            return Listener(info, sockets, **given)
        return FaultyListener(info, sockets, faults=faults, **given)

    for module, name, kin in (
        (serve, "Broker", broker),
        (network, "Listener", listener),
        (storage, "OsFiles", partial(FillableFiles, faults)),
    ):
        setattr(module, name, kin)
    files = directory / "rivven.json", directory / "ready.json"
    code = run(["server", "--config", str(files[0]), "--ready-file", str(files[1])])
    if any(broker.orphaned for broker in brokers):
        shutil.rmtree(directory, ignore_errors=True)
    return code


if __name__ == "__main__":
    sys.exit(main())
