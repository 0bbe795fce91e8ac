"""Finds advertised addresses at which another cluster answers, as when two advertise `localhost:9092`.

A client believes whichever broker has answered last. So the doctor's own metadata may already be that of the
other cluster, and then only librdkafka's log tells of the change. Otherwise each address is asked by itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing

from rivven_cli.doctor.codes import ADVERTISED_UNUSABLE
from rivven_cli.doctor.network import ServerAddress, parse_servers
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_shared.findings import Finding

_CURE = (
    "clients connect to the advertised address, and use the cluster that answers there: set the advertised"
    " listeners (Rivven's listeners[].advertised) to a host and port that lead to that specific broker, and"
    " list only one cluster's brokers as bootstrap servers"
)
_REFUSES_LOGIN = "it refuses the login that the bootstrap server accepts, so it may belong to another cluster"


def refused_login_findings(connection: Connection, failure: ClientFailed) -> list[Finding]:
    """Returns failures if a login was refused at advertised addresses, which only a login has revealed."""
    if failure.kind is not FailureKind.AUTHENTICATION:
        return []
    named = {server for address in connection.unreached for server in parse_servers(address)}
    return [
        ADVERTISED_UNUSABLE.finding(_REFUSES_LOGIN, subject=str(server), remedy=_CURE)
        for server in sorted(named.difference(parse_servers(connection.profile.servers)))
    ]


def other_cluster_findings(
    connection: Connection, cluster_id: str | None, advertised: Iterable[ServerAddress]
) -> Iterator[Finding]:
    """Yields a failure for each advertised address that leads out of the bootstrap server's cluster.

    `cluster_id` and `advertised` are from the metadata that `connection` has fetched.
    """
    connection.admin().poll(0)  # This delivers librdkafka's log.
    bootstrap = parse_servers(connection.profile.servers)
    for server in advertised:
        if connection.other_cluster_seen:
            found = "this broker and the bootstrap server belong to different clusters"
        elif [server] == bootstrap:
            continue
        else:
            found = _sign_of_another_cluster(connection, cluster_id, server)
        if found:
            yield ADVERTISED_UNUSABLE.finding(found, subject=str(server), remedy=_CURE)


def _sign_of_another_cluster(connection: Connection, cluster_id: str | None, server: ServerAddress) -> str:
    """Logs in at an address. Returns why it seems to be another cluster's, or "" if it does not."""
    profile = connection.profile.with_servers(str(server))
    with closing(Connection(profile, connection.timeout_s, connection.program)) as there:
        try:
            found = there.read(lambda admin: admin.describe_cluster()).cluster_id
        except ClientFailed as failure:
            if failure.kind is FailureKind.AUTHENTICATION:
                return _REFUSES_LOGIN
            return ""  # The test record shows whether this lasts.
    if cluster_id and found and found != cluster_id:
        return f"this broker and the bootstrap server belong to different clusters, {found} and {cluster_id}"
    return ""
