"""Finds the ports with `tls_ends_at_proxy` that tell clients their own address, where they refuse them. Pure.

This only warns, because such a port still serves whoever is given the proxy's address by other means.
"""

from __future__ import annotations

from collections.abc import Iterator

from rivven.config.models import Config

_REFUSES = "which refuses every peer outside trusted_proxies"


def refusing_address_warnings(config: Config) -> Iterator[str]:
    """Yields a warning for each listener, and for the Admin API, that should name its proxy and does not."""
    for index, listener in enumerate(config.listeners):
        if listener.tls_ends_at_proxy and listener.advertised_address == listener.address:
            yield (
                f"listeners[{index}].tls_ends_at_proxy ({listener.name}): clients are sent on to the"
                f" listener's own address, {_REFUSES}; set `advertised` to this node's address at the proxy"
            )
    admin = config.admin
    if admin is None or not admin.enabled or not admin.tls_ends_at_proxy or admin.advertised_url:
        return
    if admin.public_url is None:
        yield (
            f"admin.tls_ends_at_proxy: profiles are told the Admin API's own port, {_REFUSES};"
            " set admin.public_url to its URL at the proxy"
        )
    if config.cluster is not None:
        yield (
            f"admin.tls_ends_at_proxy: commands that ask every node are sent to this node's own port,"
            f" {_REFUSES}; set admin.advertised_url to this node's URL at the proxy"
        )
