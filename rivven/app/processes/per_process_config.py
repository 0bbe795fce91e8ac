"""Derives the configuration of each process from the machine's: its id, ports, directories and keys."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from rivven.app.processes.process_role import node_ids, process_index
from rivven.app.storage import QUORUM_JOURNAL, file_exists
from rivven.audit.unsent_file import UNSENT_NAME
from rivven.config.admin import NODE_PLACEHOLDER
from rivven.config.cluster import SECRET_VARIABLE
from rivven.config.load import ConfigError, validate
from rivven.config.models import Config
from rivven.config.processes import PROCESSES_MAX, PROCESSES_NAME
from rivven.config.value_types import Address, parse_bind
from rivven.core.start_failures import ExitCode, StartFailed
from rivven.keys.keyring_file import keyring_path
from rivven.log.directory import PARTITIONS_NAME
from rivven.log.files import OsFiles
from rivven.peers.secret import new_secret
from rivven_keys.files import path_exists

PEER_PORT = 9393
DEV_PORT_STEP = 10


def config_as_plain_data(config: Config) -> dict[str, Any]:
    """Returns a configuration as the plain data that its file would hold.

    Secrets remain references (`file:` or `env:`).
    """
    return config.model_dump(mode="json", by_alias=True, exclude_unset=True, exclude={"processes"})


def use_new_secret() -> None:
    """Put a new cluster secret into the environment. One machine's processes need none on disk."""
    os.environ[SECRET_VARIABLE] = new_secret()


def as_only_process(config: Config) -> Config:
    """Returns the configuration for one process. A directory that had several stays a one-node cluster."""
    had_several = all(file_exists(config.data_dir / name) for name in (PROCESSES_NAME, QUORUM_JOURNAL))
    if config.cluster is not None or not had_several:
        return config
    settings = config_as_plain_data(config) | {"cluster": {"listener": {"bind": "127.0.0.1:0"}}}
    return validate(settings, "processes", dev=config.dev)


def needs_supervisor(config: Config) -> bool:
    """Whether a start runs several processes. Raises StartFailed."""
    stored, count = stored_node_ids(config), config.processes.count
    if stored and count is None:
        count = process_index(config.node.id, stored[-1]) + 1
        raise StartFailed(
            f"{config.data_dir} holds the partitions of {count} processes",
            f"give --processes {count}; --processes 1 moves all partitions to the first",
            ExitCode.DATA_DIRECTORY,
        )
    return bool(stored) or count not in (None, 1)


def config_at_index(config: Config, index: int) -> Config:
    """The configuration of the process at a position on its machine. Raises StartFailed."""
    if index == 0 and not needs_supervisor(config):
        return as_only_process(config)
    return config_of_node(config, node_ids(config.node.id, index + 1)[index])


def listen_addresses(config: Config) -> Iterator[tuple[str, str]]:
    """The name and the address of everything that a broker listens on."""
    yield from ((listener.name, listener.bind) for listener in config.listeners)
    if config.admin is not None and config.admin.enabled:
        yield "admin", config.admin.bind
    if config.schema_registry.bind is not None:
        yield "schema_registry", config.schema_registry.bind
    if config.rest.served_bind is not None:
        yield "rest", config.rest.served_bind
    if config.cluster is not None:
        yield "cluster", config.cluster.listener.bind


def _process_directory(directory: Path, node_id: int) -> Path:
    return directory / PROCESSES_NAME / str(node_id)


def _config_failure(reason: str, hint: str = "see docs/operate/processes.md") -> StartFailed:
    return StartFailed(reason, hint, ExitCode.CONFIG)


def stored_node_ids(config: Config) -> list[int]:
    """Returns the node ids of the additional processes that have a data directory. Raises StartFailed."""
    ids = node_ids(config.node.id, PROCESSES_MAX)[1:]
    return [node_id for node_id in ids if file_exists(_process_directory(config.data_dir, node_id))]


class ProcessPaths(NamedTuple):
    """Where one process keeps its data and its keyring."""

    node_id: int
    data_dir: Path
    keyring: Path


def stored_process_paths(config: Config) -> list[ProcessPaths]:
    """Returns the paths of the first process, and of the others that have data. Raises StartFailed."""
    encryption = config.storage.encryption
    keyring = keyring_path(encryption, encryption.key_directory_of(config.data_dir))
    further = (
        ProcessPaths(
            node_id,
            _process_directory(config.data_dir, node_id),
            _process_directory(keyring.parent, node_id) / keyring.name,
        )
        for node_id in stored_node_ids(config)
    )
    return [ProcessPaths(config.node.id, config.data_dir, keyring), *further]


def has_partitions(config: Config, node_id: int) -> bool:
    """Whether a process has anything in its folder of partitions. Raises OSError if that cannot be seen."""
    folder = _process_directory(config.data_dir, node_id) / PARTITIONS_NAME
    return path_exists(folder) and bool(os.listdir(folder))


def has_unsent_audit(config: Config, node_id: int) -> bool:
    """Whether a process still owes tenants' trails the events of its last stop. Raises OSError."""
    return path_exists(_process_directory(config.data_dir, node_id) / UNSENT_NAME)


def archive_directories(config: Config, node_id: int, now_ms: int) -> list[str]:
    """Rename the directories of a removed process, so that its node id can be used again. Raises OSError.

    Its data directory goes last, because that makes the next start finish the work after a crash.
    """
    encryption, data = config.storage.encryption, _process_directory(config.data_dir, node_id)
    if has_partitions(config, node_id):
        raise OSError(f"{data} has partitions, but node {node_id} is not a member of the cluster")
    files = (encryption.file.path, config.audit.file_path(config.data_dir))
    parents = [encryption.key_directory_of(config.data_dir), *(file.parent for file in files if file)]
    kept = []
    for path in (_process_directory(parent, node_id) for parent in (*parents, config.data_dir)):
        if path_exists(path):
            kept.append(str(path.rename(path.with_name(f"{node_id}.removed-{now_ms}"))))
            OsFiles().sync_directory(str(path.parent))
    return kept


def wanted_configs(config: Config) -> list[Config]:
    """The configurations of the processes that should serve. Raises StartFailed."""
    configs = [config_of_node(config, each) for each in node_ids(config.node.id, config.processes.count or 1)]
    users = {parse_bind(config.metrics.bind): "metrics"} if config.metrics.enabled else {}
    for own in configs:
        for name, bind in listen_addresses(own):
            address, user = parse_bind(bind), f"{name} of node {own.node.id}"
            if address.port and users.setdefault(address, user) != user:
                raise _config_failure(f"processes.port_step: {users[address]} and {user} would share {bind}")
    return configs


def config_of_node(config: Config, node_id: int) -> Config:
    """The configuration of one process. Raises StartFailed."""
    first = node_id == config.node.id
    settings: dict[str, Any] = config_as_plain_data(config) | {"metrics": {"enabled": False}}
    if config.cluster is None:
        clients = config.listeners[0].address.port
        port = config.processes.peer_port or ((clients and clients + 1) if config.dev else PEER_PORT)
        settings["cluster"] = (settings.get("cluster") or {}) | {"listener": {"bind": f"127.0.0.1:{port}"}}
    elif config.processes.peer_port is not None:
        raise _config_failure(
            "processes.peer_port: the setting has no effect when cluster.listener is set", "remove it"
        )
    peers = settings["cluster"]["listener"]
    host, port = parse_bind(peers.get("advertised") or peers["bind"])
    if not (port := port or parse_bind(peers["bind"]).port):
        raise _config_failure("processes: the processes cannot find each other on port 0", "name a port")
    if not first:
        settings["node"] = {"id": node_id, "rack": config.node.rack}
        settings["cluster"]["join"] = [str(Address(host, port))]
        _shift_ports(config, settings, process_index(config.node.id, node_id))
        _assign_own_paths(config, settings, node_id)
        _assign_own_keys(config, settings, node_id)
    try:
        return validate(settings, f"the process with node id {node_id}", dev=config.dev and first)
    except ConfigError as error:
        raise _config_failure(str(error.problems[0])) from None


def _shift_ports(config: Config, settings: dict[str, Any], steps: int) -> None:
    step = config.processes.port_step or (DEV_PORT_STEP if config.dev else 0)
    if not step:
        raise _config_failure(
            "processes.port_step: the setting is needed, because clients connect to each process at ports"
            " of its own",
            "with `processes: {port_step: 10}`, port 9093 is 9103 for the second process, and so on",
        )
    sections = [*settings["listeners"], settings["cluster"]["listener"]]
    if config.admin is not None:
        if NODE_PLACEHOLDER not in (config.admin.advertised_url or NODE_PLACEHOLDER):
            raise _config_failure(
                "admin.advertised_url: each process needs a URL of its own",
                f"put {NODE_PLACEHOLDER} into it, which stands for the process's node id",
            )
        settings["admin"]["bind"] = config.admin.bind
        sections.append(settings["admin"])
    if config.schema_registry.bind is not None:
        sections.append(settings["schema_registry"])
    if config.rest.bind is not None:
        sections.append(settings["rest"])
    for section in sections:
        for key in filter(section.get, ("bind", "advertised")):
            host, port = parse_bind(section[key])
            section[key] = str(Address(host, port and port + steps * step))


def _assign_own_paths(config: Config, settings: dict[str, Any], node_id: int) -> None:
    settings["data_dir"] = str(_process_directory(config.data_dir, node_id))
    audit = settings.get("audit", {})
    encryption = settings.get("storage", {}).get("encryption", {})
    keyrings = (provider.get("file", {}) for provider in (encryption, encryption.get("previous") or {}))
    for section in (audit, *audit.get("output", ()), *keyrings):
        for key in filter(section.get, ("path", "log_path")):
            path = Path(section[key])
            section[key] = str(_process_directory(path.parent, node_id) / path.name)


_KEY_SETTINGS = {"kms": "key_id", "vault": "key", "pkcs11": "key"}
"""The setting that names the default key, by key source."""


def _assign_own_keys(config: Config, settings: dict[str, Any], node_id: int) -> None:
    """Gives a broker process its own key store and key-encryption key, because a node could destroy a key
    that it shared with another.
    """
    encryption, keys = config.storage.encryption, config.processes.keys
    own = settings.setdefault("storage", {}).setdefault("encryption", {})
    own["key_directory"] = str(_process_directory(encryption.key_directory_of(config.data_dir), node_id))
    source, number = encryption.key_source, process_index(config.node.id, node_id)
    before = None if encryption.previous is None else encryption.previous.key_source
    if before in _KEY_SETTINGS:
        if number > len(config.processes.previous_keys):
            raise _config_failure(
                f"processes.previous_keys: the key of node {node_id} at the previous provider is missing",
                "give it the former value of processes.keys",
            )
        own["previous"][before][_KEY_SETTINGS[before]] = config.processes.previous_keys[number - 1]
    if source in _KEY_SETTINGS:
        field = _KEY_SETTINGS[source]
        first = getattr(getattr(encryption, source), field)
        if number > len(keys) or keys[number - 1] in (first, *keys[: number - 1]):
            raise _config_failure(f"processes.keys: node {node_id} needs a key of its own at the provider")
        own[source][field] = keys[number - 1]
    elif source != "file":
        raise _config_failure(f"processes: several processes cannot share the key provider {source}")
    elif keys:
        raise _config_failure("processes.keys: the setting does not apply to key_source file", "remove it")
