"""Finds out beside a running broker whether the next start could bind its addresses."""

from __future__ import annotations

import errno
import ipaddress
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress

from rivven.app.processes.per_process_config import listen_addresses, wanted_configs
from rivven.config.models import Config
from rivven.core.start_failures import address_failure
from rivven.server.listener import bind_sockets, resolve_bind_addresses


def require_free_addresses(machine: Config, held: Iterable[str]) -> None:
    """Raises StartFailed for an address that is not free once the broker has given up `held`. Blocks."""
    configs = wanted_configs(machine) if (machine.processes.count or 1) > 1 else [machine]
    wanted = [each for config in configs for each in listen_addresses(config)]
    if machine.metrics.enabled:
        wanted.append(("metrics", machine.metrics.bind))
    ours: list[tuple[str, int]] = []
    for bind in held:
        with suppress(OSError):  # A name that no longer resolves is reported below, if it is still wanted.
            ours += _socket_addresses(bind)
    taken: list[tuple[str, int]] = []
    for name, bind in wanted:
        try:
            addresses = _socket_addresses(bind)
            if _addresses_collide(addresses, taken):
                raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
            taken += addresses
            _try_bind(bind, is_ours=_addresses_collide(addresses, ours))
        except OSError as error:
            raise address_failure(name, bind, error) from None


def _try_bind(bind: str, *, is_ours: bool) -> None:
    try:
        for sock in bind_sockets(bind):
            sock.close()
    except OSError as error:
        if error.errno != errno.EADDRINUSE or not is_ours:
            raise


def _socket_addresses(bind: str) -> list[tuple[str, int]]:
    return [(address[0], address[1]) for *_, address in resolve_bind_addresses(bind)]


def _addresses_collide(some: Sequence[tuple[str, int]], others: Sequence[tuple[str, int]]) -> bool:
    return any(
        port != 0 and port == other_port and _hosts_overlap(host, other_host)
        for host, port in some
        for other_host, other_port in others
    )


def _hosts_overlap(host: str, other_host: str) -> bool:
    one, other = ipaddress.ip_address(host), ipaddress.ip_address(other_host)
    return one.version == other.version and (one == other or one.is_unspecified or other.is_unspecified)
