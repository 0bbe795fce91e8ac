"""Makes the files of a new node from those of another one.

The new node gets the configuration with its comments, and the files that it names. It never gets a private
key or a keyring. A value that belongs to one machine is changed if the right one is known. Otherwise it is
refused if the node would run wrongly with it, and named if the node would only fail to start.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from rivven.config.listeners import WILDCARD_HOSTS
from rivven.config.models import Config
from rivven.config.value_types import BOTH_FAMILIES, Address, parse_bind
from rivven_cli.exits import CommandFailed, Exit
from rivven_cli.setup.node_files import CERTIFICATE_NAME, CLUSTER_ID_NAME, CONFIG_NAME, ETC, KEY_NAME
from rivven_cli.setup.source import Source, name_in_etc
from rivven_cli.setup.yaml_edit import edit_yaml

_KEY_SETTINGS = {"kms": "kms.key_id", "vault": "vault.key", "pkcs11": "pkcs11.key"}
"""Where each key provider is told which of its keys is this node's."""

_MADE_BY_THE_NODE = {
    "data_dir",
    "audit.log_path",
    "storage.encryption.key_directory",
    "storage.encryption.file.path",
    "storage.remote.folder",
}
_WRITTEN_ANEW = {
    "node.cluster_id_file",
    "server.tls.cert_path",
    "server.tls.key_path",
    "server.tls.key_password",
    "cluster.secret",
    "cluster.accepted_secret",
}
_BY_HAND = "remove it from a copy of the directory, and set it on the new node afterwards"


class NewNode(NamedTuple):
    id: int
    host: str
    rack: str | None
    provider_key: str | None


def inherit_files(source: Source, node: NewNode) -> dict[str, bytes]:
    """Returns the new node's files, without its certificate and its membership. Raises CommandFailed."""
    _refuse_further_certificates(source)
    settings = {
        "node.id": node.id,
        "server.tls.cert_path": str(ETC / CERTIFICATE_NAME),
        "server.tls.key_path": str(ETC / KEY_NAME),
        "server.tls.key_password": None,
        **_rack_setting(source, node),
        **_provider_key_setting(source, node),
        **_address_settings(source, node.host),
        **_admin_settings(source, node.host),
    }
    content = edit_yaml(source.files[CONFIG_NAME], settings)
    content = re.sub(rb"\A# Node \d+ on \S+,", f"# Node {node.id} on {node.host},".encode(), content)
    return {name: source.files[name] for name in _inherited_names(source)} | {CONFIG_NAME: content}


def describe_omissions(source: Source) -> Iterator[str]:
    """Yields a warning for each thing of the source that a new node will lack, or may have to change."""
    yield from describe_outside_files(source)
    for key, value in _texts(source.values):
        if _is_address_key(key) and not _is_general(bind := parse_bind(value)) and bind.host != source.host:
            yield f"{key} is {value}: unless the new node has that address, change it in its folder"
    used = {CONFIG_NAME, CLUSTER_ID_NAME, *_inherited_names(source), *_names_of(source, _WRITTEN_ANEW)}
    if left := [name for name in source.files if name not in used and not Path(name).name.startswith(".")]:
        yield f"these files are not inherited, as keys or because no setting names them: {', '.join(left)}"


def describe_outside_files(source: Source) -> Iterator[str]:
    for key, value in _texts(source.values):
        path = _path_in(value)
        is_outside = value.startswith("env:") or (path is not None and name_in_etc(path) is None)
        if is_outside and key not in _MADE_BY_THE_NODE | _WRITTEN_ANEW:
            yield f"{key} is {value}, which is not in {ETC}: provide it on the new node before install.sh"


def _is_address_key(key: str) -> bool:
    return bool(re.fullmatch(r"(listeners\.\d+|admin|metrics|schema_registry|rest)\.(bind|advertised)", key))


def _inherited_names(source: Source) -> list[str]:
    """The files that the configuration names, and those that they name in turn."""
    own = _names_of(source, _MADE_BY_THE_NODE | _WRITTEN_ANEW) | {CONFIG_NAME}
    paths = [path for _, value in _texts(source.values) if (path := _path_in(value))]
    found: list[str] = []
    while paths:
        path = paths.pop()
        for name, content in source.files.items():
            is_named = (ETC / name).is_relative_to(path) and name_in_etc(path) is not None
            if is_named and name not in (*own, *found) and b"PRIVATE KEY-----" not in content:
                found.append(name)
                text = content.decode(errors="replace")
                paths += map(Path, re.findall(rf"{re.escape(str(ETC))}/[\w./@+-]+", text))
    return found


def _names_of(source: Source, keys: set[str]) -> set[str]:
    """The files at or below the paths of these keys."""
    paths = [path for key, value in _texts(source.values) if key in keys and (path := _path_in(value))]
    return {name for name in source.files if any(map((ETC / name).is_relative_to, paths))}


def _texts(value: Any, key: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(value, str):
        yield key, value
    elif isinstance(value, dict | list):
        for name, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _texts(inner, f"{key}.{name}".lstrip("."))


def _path_in(value: str) -> Path | None:
    value = value.removeprefix("file:")
    return Path(value) if value.startswith("/") else None


def further_certificates(config: Config) -> list[str]:
    """Returns the keys of a node's own certificates, other than that of `server.tls`."""
    sections = {
        "server.tls.certificates": config.server.tls and config.server.tls.certificates,
        "server.tls.sni": config.server.tls and config.server.tls.sni,
        "admin.tls": config.admin and config.admin.tls,
        "cluster.tls": config.cluster and config.cluster.tls,
        **{f"listeners.{each.name}.tls": each.tls for each in config.listeners},
    }
    return [key for key, section in sections.items() if section]


def _refuse_further_certificates(source: Source) -> None:
    for key in further_certificates(source.config):
        raise _not_inherited(source, key, "it needs a certificate of the new node's own", _BY_HAND)


def _rack_setting(source: Source, node: NewNode) -> dict[str, Any]:
    if source.config.node.rack is not None and node.rack is None:
        raise _not_inherited(source, "node.rack", "the new node may be in another rack", "give --rack")
    return {"node.rack": node.rack}


def _provider_key_setting(source: Source, node: NewNode) -> dict[str, Any]:
    encryption, why = source.config.storage.encryption, "each node needs keys of its own"
    for key, value in (
        ("storage.encryption.key_names", encryption.key_names),
        ("storage.encryption.previous", encryption.previous),
        ("processes.keys", source.config.processes.keys),
    ):
        if value:
            raise _not_inherited(source, key, why, _BY_HAND)
    if encryption.key_source == "file":
        if node.provider_key is not None:
            raise CommandFailed(f"{source.name} has no key service", "leave out --provider-key", Exit.USAGE)
        return {}
    if encryption.key_source not in _KEY_SETTINGS:
        raise _not_inherited(source, "storage.encryption.key_source", why, _BY_HAND)
    key = f"storage.encryption.{_KEY_SETTINGS[encryption.key_source]}"
    if node.provider_key is None:
        raise _not_inherited(source, key, why, "create one for the new node, and give --provider-key")
    return {key: node.provider_key}


def _address_settings(source: Source, host: str) -> dict[str, Any]:
    settings = {}
    for key, value in _texts(source.values):
        if not _is_address_key(key):
            continue
        address = parse_bind(value)
        if address.host == source.host and not (key.endswith("bind") and address.loopback):
            settings[key] = str(Address(host, address.port))
        elif key.endswith("bind"):
            settings[key] = bind_for(host, address)
        elif not address.loopback:
            raise _not_inherited(source, key, f"the new node's name in place of {value} is unknown", _BY_HAND)
    return settings


def bind_for(host: str, bind: Address) -> str:
    """A node whose host is an IPv6 address must listen on that family too."""
    is_all_ipv4 = bind.host in WILDCARD_HOSTS and ":" not in bind.host
    return str(Address(BOTH_FAMILIES, bind.port) if ":" in host and is_all_ipv4 else bind)


def _is_general(bind: Address) -> bool:
    return bind.host in (*WILDCARD_HOSTS, BOTH_FAMILIES) or bind.loopback


def _admin_settings(source: Source, host: str) -> dict[str, Any]:
    admin = source.config.admin
    settings: dict[str, Any] = {}
    if admin is None:
        return settings
    if source.host in admin.names:
        settings["admin.names"] = [host if name == source.host else name for name in admin.names]
    if (url := admin.advertised_url) and admin.url_of_node(1) == url:
        if urlsplit(url).hostname != source.host or ":" in host + source.host:
            raise _not_inherited(source, "admin.advertised_url", "it leads to that node", "use {node} in it")
        settings["admin.advertised_url"] = url.replace(source.host, host, 1)
    return settings


def _not_inherited(source: Source, key: str, why: str, hint: str) -> CommandFailed:
    return CommandFailed(f"{key} of {source.name} cannot be inherited: {why}", hint, Exit.REFUSED)
