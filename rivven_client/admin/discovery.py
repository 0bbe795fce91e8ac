"""Asks a broker where its Admin API is, and where a login acts."""

from __future__ import annotations

import socket
from dataclasses import replace
from urllib.parse import urlsplit

from rivven_client.admin import rest
from rivven_client.admin.http import NEEDS_ADMIN_SECTION, AdminApi
from rivven_client.admin.topics import cluster_info, topic_settings
from rivven_client.broker_probe import KAFKA_PORT
from rivven_client.connection import Connection
from rivven_client.failures import ClientFailed, FailureKind
from rivven_client.profile import Profile

ADMIN_RESOURCE = "rivven:admin"
CONNECT_SECONDS = 2.0

_LOGIN_FAILURES = (
    FailureKind.UNREACHABLE,
    FailureKind.TIMEOUT,
    FailureKind.AUTHENTICATION,
    FailureKind.TLS,
    FailureKind.CERTIFICATE,
    FailureKind.SETTINGS,
)


def read_announcement(connection: Connection) -> dict[str, str]:
    """Returns the settings that a broker tells every authenticated client, such as `admin.url`."""
    try:
        return topic_settings(connection, ADMIN_RESOURCE)[1]
    except ClientFailed as failure:
        if failure.kind not in (FailureKind.DENIED, FailureKind.INVALID, FailureKind.NOT_FOUND):
            raise
        return {}  # The broker is Kafka, or an earlier version.


def read_realm(connection: Connection) -> str | None:
    """Returns the namespace in which a Kafka login acts, "" for the root, or None if the broker does not say.

    Raises ClientFailed if the login fails.
    """
    from confluent_kafka.admin import ConfigResource

    resource = ConfigResource(ConfigResource.Type.TOPIC, ADMIN_RESOURCE)
    try:
        entries = connection.read(lambda admin: admin.describe_configs([resource])[resource])
    except ClientFailed as failure:
        if failure.kind in _LOGIN_FAILURES:
            raise
        return None
    return (entries["realm"].value or "") if "realm" in entries else None


def find_admin_url(profile: Profile, timeout_s: float) -> str:
    """Discovers the Admin API's URL from a broker, and checks the login there. Raises ClientFailed."""
    servers = _addresses(profile.servers)
    found = read_announcement(connect(profile, timeout_s)).get("admin.url")
    if not found:
        reason = f"the broker does not announce the address of its Admin API; {NEEDS_ADMIN_SECTION}"
        raise ClientFailed(reason, FailureKind.NOT_FOUND)
    if not profile.settings.get("security.protocol", "").upper().endswith("SSL"):
        # Anybody on the way could have forged the answer, so the password goes only to a host that was typed.
        found = _url_with_host(found.split(",")[0], servers[0][0])
    rest.whoami(AdminApi(replace(profile, admin_url=found), timeout_s))
    return found


def with_admin_url(profile: Profile, timeout_s: float) -> Profile:
    """Returns the profile with the Admin API's URL, discovered if it has none. Raises ClientFailed."""
    return profile if profile.admin_url else replace(profile, admin_url=find_admin_url(profile, timeout_s))


def find_cluster_id(profile: Profile, timeout_s: float) -> str:
    """Returns the id of the cluster that the profile's brokers belong to. Raises ClientFailed."""
    return cluster_info(connect(profile, timeout_s)).cluster_id


def connect(profile: Profile, timeout_s: float) -> Connection:
    """Returns a connection for a side question. Raises ClientFailed at once if no broker listens."""
    if not any(map(_is_listening, _addresses(profile.servers))):  # librdkafka would try for seconds.
        raise ClientFailed(f"cannot connect to {profile.servers}", FailureKind.UNREACHABLE)
    return Connection(profile, timeout_s)


def _url_with_host(url: str, host: str) -> str:
    _addresses(url)  # Raises ClientFailed for a malformed port.
    parts = urlsplit(url if "://" in url else f"//{url}")
    scheme = "http" if parts.scheme == "http" else "https"
    authority = f"[{host}]" if ":" in host else host
    port = f":{parts.port}" if parts.port else ""
    return f"{scheme}://{authority}{port}{parts.path}"


def _addresses(servers: str) -> list[tuple[str, int]]:
    try:
        urls = [
            urlsplit(each if "://" in each else f"//{each}") for each in servers.replace(",", " ").split()
        ]
        return [(url.hostname or "localhost", url.port or KAFKA_PORT) for url in urls]
    except ValueError:
        raise ClientFailed(f"{servers} is not HOST:PORT", FailureKind.SETTINGS) from None


def _is_listening(address: tuple[str, int]) -> bool:
    try:
        socket.create_connection(address, CONNECT_SECONDS).close()
    except (OSError, UnicodeError):
        return False
    return True
