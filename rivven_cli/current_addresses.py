"""Brings lists of addresses up to date, so that a profile or a client file works while a node is down.

The nodes' addresses are those that the user's own listener advertises to the user's own login. A client goes
on to them after its first request, so they fit behind a proxy too, and carry a tenant's host names.
An address that no node advertises may be a load balancer or a node that is gone. It stays if it answers.

Without TLS, anybody on the way can forge the advertised addresses. `find_admin_url` then sends the password
only to the first address's host, so that address always stays, and no advertised one moves up to its place.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from urllib.parse import urlsplit

from rivven_cli.output import warn
from rivven_client.failures import ClientFailed
from rivven_client.profile import Profile

NODES_NAMED = 3
"""How many nodes a list gets. More would add little, and kcat cuts long lines."""

Endpoint = tuple[str, int]


def current_servers(profile: Profile, timeout_s: float, *, keeps_silent: bool = False) -> str:
    """Returns the profile's `bootstrap.servers`, with several of today's nodes. Raises ClientFailed.

    With `keeps_silent` no address is dropped, as is right for those that a user has just typed.
    """
    from rivven_client.admin.topics import cluster_info
    from rivven_client.kafka_realm import connect

    with closing(connect(profile, timeout_s)) as connection:
        advertised = [address for _, address in cluster_info(connection).nodes]
    own = _split(profile.servers)
    if keeps_silent:
        pinned = own
    elif profile.uses_tls:
        pinned = []
    else:
        pinned = own[:1]
    return _updated(profile.servers, advertised, _server_endpoint, pinned)


def current_admin_url(profile: Profile, timeout_s: float) -> str:
    """Returns the profile's `admin.url`, with several of today's nodes. Raises ClientFailed."""
    from rivven_client.admin.discovery import find_admin_url

    return _updated(profile.admin_url, find_admin_url(profile, timeout_s).split(","), _url_endpoint)


def with_current_servers(profile: Profile, timeout_s: float) -> Profile:
    """Returns the profile for a new client file. A failure only warns, as the old addresses may do."""
    try:
        return profile.with_servers(current_servers(profile, timeout_s))
    except ClientFailed as failure:
        warn(f"warning: the file names only {profile.servers}, as the nodes are not known: {failure.reason}")
        return profile


def with_current_addresses(profile: Profile, timeout_s: float) -> Profile:
    """As `with_current_servers`, and with the nodes' Admin APIs if there are further nodes."""
    current = with_current_servers(profile, timeout_s)
    if current.servers != profile.servers and profile.admin_url:
        with suppress(ClientFailed):  # Behind a proxy, the nodes' own URLs may lead nowhere.
            return replace(current, admin_url=current_admin_url(profile, timeout_s))
    return current


def _updated(
    own: str, announced: Sequence[str], endpoint_of: Callable[[str], Endpoint], pinned: Collection[str] = ()
) -> str:
    """Returns the list `own` with some `announced` addresses. The `pinned` ones stay even if silent."""
    from rivven_client.kafka_realm import is_listening

    # A forged name with a line break would add settings to a client file.
    nodes = {endpoint_of(address): address for address in announced if _split(address) == [address]}
    listed = _split(own)

    def stays(address: str) -> bool:
        return address in pinned or endpoint_of(address) in nodes or is_listening(endpoint_of(address))

    kept = list(filter(stays, listed))
    named = [endpoint for endpoint in map(endpoint_of, kept) if endpoint in nodes]
    others = [endpoint for endpoint in nodes if endpoint not in named]
    if kept and len(nodes) == 1:
        others = []  # A second name of the only node would be of no use.
    while others and len(named) < NODES_NAMED:
        hosts = [host for host, _ in named]
        best = min(others, key=lambda endpoint: hosts.count(endpoint[0]))  # Processes fail with their host.
        others.remove(best)
        named.append(best)
        kept.append(nodes[best])
    return own if kept == listed else ",".join(kept)


def _split(addresses: str) -> list[str]:
    return addresses.replace(",", " ").split()


def _server_endpoint(address: str) -> Endpoint:
    from rivven_client.kafka_realm import parse_addresses

    return parse_addresses(address)[0]


def _url_endpoint(url: str) -> Endpoint:
    host, port = _server_endpoint(url)
    parts = urlsplit(url)
    if parts.netloc and parts.port is None:
        return host, 80 if parts.scheme == "http" else 443
    return host, port
