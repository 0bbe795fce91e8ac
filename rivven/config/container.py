"""The container profile: the development profile for a broker that is reached from beyond its own loopback.

The variable RIVVEN_DEV_HOST chooses it, because the services of a CI job can set variables but no command.
The usual RIVVEN_* variables apply on top. This module only makes the configuration; `app.container` creates
the files that it names.

A Kafka client is told where to connect next, and that address depends on where the client runs. So each
place has a listener:

    listeners[0]  host        port 9092, published by the engine; advertised as 127.0.0.1:9092
    listeners[1]  containers  port 19092; advertised under the container's name
    listeners[2]  commands    port 9091, for `rivven` inside the container; always with TLS and a login

The nodes of a cluster share one volume, with the layout of `rivven cluster dev`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter, ValidationError

from rivven.config.development import DEV_ADMIN_PORT, DEV_MECHANISMS, DEV_PORT, development_settings
from rivven.config.environment import ENVIRONMENT_PREFIX, apply_environment_overrides
from rivven.config.errors import ConfigError, ConfigProblem
from rivven.config.listeners import ListenerConfig
from rivven.config.load import validate
from rivven.config.models import Config
from rivven.config.value_types import Address, check_path

HOST_VARIABLE = "RIVVEN_DEV_HOST"
NODES_VARIABLE = "RIVVEN_DEV_NODES"
ADMIN_PORTS_VARIABLE = "RIVVEN_DEV_ADMIN_PORTS"
PLAINTEXT_VARIABLE = "RIVVEN_DEV_PLAINTEXT"
CLIENTS_VARIABLE = "RIVVEN_DEV_CLIENTS"

CONTAINERS_PORT = 19092
COMMANDS_PORT = 9091
NODES_PORT = 9393
SECRET_FILE = "cluster-secret"  # noqa: S105 - the name of a file

_EVERY_ADDRESS = "0.0.0.0"  # noqa: S104 - the engine decides which ports leave the container's network
_PUBLISHED_AT = "127.0.0.1"
"""Not `localhost`: that is also ::1, where nothing is published, and kcat ends at a refused address."""


@dataclass(frozen=True, slots=True)
class ContainerProfile:
    """The configuration of a broker in a container, and where its generated files go."""

    config: Config
    nodes: tuple[str, ...]
    """The container names of all nodes, in the order of their ids. A single broker has one."""
    is_first: bool
    """Whether this node makes the first user and fills `clients`."""
    private: Path
    """The folder with the keys, which all nodes share."""
    clients: Path
    """The folder that clients may read."""
    admin_ports: tuple[int, ...] = ()
    """The port of each node's Admin API, if each has its own, so that the host can reach them all."""

    @property
    def host_listener(self) -> ListenerConfig:
        return self.config.listeners[0]

    @property
    def container_listener(self) -> ListenerConfig:
        return self.config.listeners[1]

    @property
    def command_listener(self) -> ListenerConfig:
        return self.config.listeners[2]


def container_profile(env: Mapping[str, str], data_dir: Path | None = None) -> ContainerProfile:
    """The profile that the variables in `env` describe. Raises ConfigError."""
    host = _host_name(HOST_VARIABLE, env.get(HOST_VARIABLE, ""))
    nodes = _nodes(env, host)
    node_id = nodes.index(host) + 1
    admin_ports = _admin_ports(env, len(nodes))
    clustered = len(nodes) > 1
    usual_root = "data-cluster" if clustered else "data"  # The command `rivven` finds its login in these.
    root = (data_dir or _data_root(env, usual_root)).expanduser().absolute()
    private = root / "dev"
    clients = Path(env.get(CLIENTS_VARIABLE) or "clients").resolve()
    if private.resolve().is_relative_to(clients):
        raise _variable_error(CLIENTS_VARIABLE, f"the clients' folder must not contain the keys in {private}")

    plaintext = _wants_plaintext(env)
    settings: dict[str, Any] = development_settings(root, ipv6=False)
    settings["listeners"] = _listeners(host, plaintext=plaintext, clustered=clustered)
    admin_port = admin_ports[node_id - 1] if admin_ports else DEV_ADMIN_PORT
    settings["admin"] = {"bind": f"{_EVERY_ADDRESS}:{admin_port}", "console": True}
    settings["admin"]["names"] = ["localhost", "127.0.0.1", "::1"]
    if plaintext:
        settings["insecure"] = True
        settings["authorization"]["super_users"].append("User:ANONYMOUS")
    if clustered:
        settings["node"] = {"id": node_id}
        settings["cluster"] = {
            "listener": _bind_and_advertised(host, NODES_PORT),
            "secret": f"file:{private / SECRET_FILE}",
            "join": [str(Address(node, NODES_PORT)) for node in nodes],
        }
    origins = apply_environment_overrides(env, settings)
    settings["data_dir"] = str(root / f"node-{node_id}" if clustered else root)
    config = validate(settings, "environment", origins)
    return ContainerProfile(
        config, nodes, is_first=node_id == 1, private=private, clients=clients, admin_ports=admin_ports
    )


def _data_root(env: Mapping[str, str], usual: str) -> Path:
    variable = f"{ENVIRONMENT_PREFIX}DATA_DIR"
    try:
        return Path(str(check_path(env.get(variable, usual))))
    except ValueError as error:
        raise _variable_error(variable, str(error)) from None


def _wants_plaintext(env: Mapping[str, str]) -> bool:
    try:
        return TypeAdapter(bool).validate_python(env.get(PLAINTEXT_VARIABLE) or "false")
    except ValidationError:
        raise _variable_error(PLAINTEXT_VARIABLE, "must be true or false") from None


def _listeners(host: str, *, plaintext: bool, clustered: bool) -> list[dict[str, object]]:
    secure: dict[str, object] = {"protocol": "sasl_ssl", "sasl": DEV_MECHANISMS}
    chosen: dict[str, object] = {"protocol": "plaintext"} if plaintext else secure
    # A single broker's commands work even where the container cannot resolve its own name.
    commands = (
        _bind_and_advertised(host, COMMANDS_PORT) if clustered else {"bind": f"127.0.0.1:{COMMANDS_PORT}"}
    )
    return [
        {"name": "host", **_bind_and_advertised(_PUBLISHED_AT, DEV_PORT), **chosen},
        {"name": "containers", **_bind_and_advertised(host, CONTAINERS_PORT), **chosen},
        {"name": "commands", **commands, **secure},
    ]


def _bind_and_advertised(host: str, port: int) -> dict[str, str]:
    return {"bind": f"{_EVERY_ADDRESS}:{port}", "advertised": str(Address(host, port))}


def _nodes(env: Mapping[str, str], host: str) -> tuple[str, ...]:
    listed = env.get(NODES_VARIABLE) or host
    nodes = tuple(_host_name(NODES_VARIABLE, name) for name in listed.split(","))
    if host not in nodes or len(set(nodes)) < len(nodes):
        raise _variable_error(NODES_VARIABLE, f"must name each node once, also this one: {host}")
    return nodes


def _admin_ports(env: Mapping[str, str], count: int) -> tuple[int, ...]:
    listed = env.get(ADMIN_PORTS_VARIABLE)
    if not listed:
        return ()
    refusal = _variable_error(
        ADMIN_PORTS_VARIABLE, f"needs a different port for each name in {NODES_VARIABLE}"
    )
    try:
        ports = tuple(map(int, listed.split(",")))
    except ValueError:
        raise refusal from None
    if len(ports) != count or len({port for port in ports if 0 < port < 65536}) != count:
        raise refusal
    return ports


def _host_name(variable: str, text: str) -> str:
    name = text.strip().lower()
    if not name or not name.isascii() or not all(each.isalnum() or each in "._-" for each in name):
        raise _variable_error(variable, "needs the container's name, without a port, for example rivven")
    return name


def _variable_error(variable: str, reason: str) -> ConfigError:
    return ConfigError([ConfigProblem(f"environment variable {variable}", "", reason)])
