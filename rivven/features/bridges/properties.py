"""Parses the connection settings of a bridge's source from librdkafka-style properties. No I/O.

Certificates and keys are inline, so that every node has them and no property makes a node read a file.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from rivven.config.oidc import url_problem
from rivven.config.value_types import Address, parse_address

KAFKA_PORT = 9092
BOOTSTRAP_SERVERS_MAX = 100
"""The most addresses that `bootstrap.servers` may list.

Limit (Settings of bridges): `bootstrap.servers` of a source. Refusal: 422.
"""

_PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
_MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
_OAUTH = "sasl.oauthbearer."


@dataclass(frozen=True, slots=True)
class SourceSettings:
    """The parsed connection settings of a source. `mechanism` is empty without SASL."""

    servers: tuple[Address, ...]
    tls: bool
    mechanism: str
    given: Mapping[str, str] = field(repr=False)

    def __getitem__(self, name: str) -> str:
        return self.given.get(name, "")

    def oauth(self, name: str) -> str:
        return self[_OAUTH + name]

    @property
    def fixed_token(self) -> str:
        words = self.oauth("config").split()
        return next((word.removeprefix("token=") for word in words if word.startswith("token=")), "")


def source_settings(properties: Mapping[str, str]) -> SourceSettings:
    """Parses and validates connection properties. Raises ValueError, whose message holds no secret."""
    protocol = properties.get("security.protocol", "PLAINTEXT").upper()
    if protocol not in _PROTOCOLS:
        raise ValueError(f"security.protocol must be one of {', '.join(_PROTOCOLS)}")
    mechanism = properties.get("sasl.mechanism") or properties.get("sasl.mechanisms", "")
    settings = SourceSettings(
        _parse_bootstrap_servers(properties.get("bootstrap.servers", "")),
        protocol.endswith("SSL"),
        (mechanism.upper() or "GSSAPI") if protocol.startswith("SASL") else "",
        properties,
    )
    if settings.tls:
        _check_tls(settings)
    if settings.mechanism:
        _check_login(settings)
    return settings


def _parse_bootstrap_servers(text: str) -> tuple[Address, ...]:
    addresses = [each.rpartition("://")[2] for each in text.replace(",", " ").split()]
    if not 0 < len(addresses) <= BOOTSTRAP_SERVERS_MAX:
        raise ValueError(f"bootstrap.servers must name 1 to {BOOTSTRAP_SERVERS_MAX} nodes of the source")
    try:
        return tuple(parse_address(each if ":" in each else f"{each}:{KAFKA_PORT}") for each in addresses)
    except ValueError as error:
        raise ValueError(f"bootstrap.servers: {error}") from None


def _check_tls(settings: SourceSettings) -> None:
    if settings["enable.ssl.certificate.verification"].lower() in ("false", "0"):
        raise ValueError(
            "enable.ssl.certificate.verification cannot be false:"
            " a bridge always verifies the source's certificate; give its authority in ssl.ca.pem instead"
        )
    for name, value in settings.given.items():
        if value and name.startswith(("ssl.", "https.")) and name.endswith(".location"):
            raise ValueError(f"{name}: nodes read no files for a bridge: give the content as PEM")
    if bool(settings["ssl.certificate.pem"]) != bool(settings["ssl.key.pem"]):
        raise ValueError("ssl.certificate.pem and ssl.key.pem go together: give both")


def _check_login(settings: SourceSettings) -> None:
    if settings.mechanism not in _MECHANISMS:
        raise ValueError(f"sasl.mechanism must be one of {', '.join(_MECHANISMS)}")
    if settings.mechanism != "OAUTHBEARER":
        name, password = settings["sasl.username"], settings["sasl.password"]
        if not name or not password or "\0" in name + password:
            raise ValueError(f"{settings.mechanism} needs sasl.username and sasl.password")
    elif not settings.fixed_token:
        if not all(map(settings.oauth, ("token.endpoint.url", "client.id", "client.secret"))):
            raise ValueError(f"OAUTHBEARER needs {_OAUTH}token.endpoint.url, client.id and client.secret")
        if problem := url_problem(settings.oauth("token.endpoint.url"), insecure=True):
            raise ValueError(f"{_OAUTH}token.endpoint.url {problem.partition(' (')[0]}")
