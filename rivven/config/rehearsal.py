"""Turns production's configuration into that of a rehearsal, a restored copy that runs beside production.

A rehearsal has production's cluster id, users and certificates, so nobody else could tell the two apart. It
must therefore keep away from production by itself, whatever file it is started with. `load.validate` calls
`isolate` for every data directory that has the file `MARK_NAME`, so no start and no command sees the
configuration in any other form.

All that decides who may do what stays as it is. `app.outgoing_work` holds back the work that comes from the
restored metadata instead of the configuration.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Final

from rivven.config.listeners import NAMESPACE_LABEL, ListenerConfig
from rivven.config.models import Config
from rivven.config.regions import RegionConfig
from rivven.config.value_types import Address, parse_bind

MARK_NAME: Final = "rehearsal.json"
"""The file that marks a data directory as a rehearsal."""

_LOCAL_AUDIT_OUTPUTS: Final = ("file", "topic")

Settings = dict[str, Any]


def is_rehearsal(data_dir: Path) -> bool:
    return os.path.lexists(data_dir / MARK_NAME)


def key_store_of(data_dir: Path) -> Path:
    """Returns the key store of a rehearsal, which also has its keyring.

    No ordinary start looks there. So a version that does not know the mark finds no keys, and does not start.
    """
    whole = Path(os.path.realpath(data_dir))
    return whole.parent / f"{whole.name}-rehearsal-keys"


def isolate(config: Config, *, keeps_ports: bool) -> Config:
    """Returns the configuration of a rehearsal in `config.data_dir`. Without `keeps_ports` it takes free
    ones.
    """
    settings = config.model_dump(mode="json", by_alias=True, exclude_unset=True)
    _run_alone(settings)
    _listen_on_loopback(config, settings, keeps_ports)
    _use_own_keys(config, settings)
    _send_nothing(config, settings)
    return Config.model_validate(settings | {"dev": config.dev, "rehearsal": True})


def _run_alone(settings: Settings) -> None:
    """A single node has no listener for peers, and dials none. The limits on regions still hold."""
    cluster = settings.pop("cluster", None) or {}
    if regions := {key: cluster[key] for key in RegionConfig.model_fields if key in cluster}:
        settings["cluster"] = regions
    settings.pop("processes", None)
    settings.get("node", {}).pop("cluster_id_file", None)  # It is the record of production's node.
    settings.get("broker", {}).pop("default.replication.factor", None)


def _listen_on_loopback(config: Config, settings: Settings, keeps_ports: bool) -> None:
    """Keeps production's clients from reaching the rehearsal, and the rehearsal's from being sent on to
    production.
    """

    def local(bind: str) -> str:
        address = parse_bind(bind)
        host = address.host if address.loopback else "127.0.0.1"
        return str(Address(host, address.port if keeps_ports else 0))

    for listener, section in zip(config.listeners, settings["listeners"], strict=True):
        section |= {"bind": local(listener.bind), "advertised": _advertised_name(listener)}
    if config.admin is not None:
        settings["admin"] |= {
            "bind": local(config.admin.bind),
            "console": config.admin.serves_console,  # Its default depends on the address.
            "public_url": None,
            "advertised_url": None,
            "sso": None,  # The provider would send the browser back to production's console.
        }
    if config.schema_registry.bind is not None:
        settings["schema_registry"]["bind"] = local(config.schema_registry.bind)
    rest = settings.setdefault("rest", {})
    rest["enabled"] = config.serves_rest  # Its default depends on the address.
    if config.rest.bind is not None:
        rest["bind"] = local(config.rest.bind)
    settings.setdefault("metrics", {})["bind"] = local(config.metrics.bind)


def _advertised_name(listener: ListenerConfig) -> str | None:
    """Returns what a listener advertises, or None for its bound address. Port 0 stands for the bound port."""
    if listener.by_server_name:
        return f"{NAMESPACE_LABEL}localhost:0"
    return "localhost:0" if listener.advertised_address.host == "localhost" else None


def _use_own_keys(config: Config, settings: Settings) -> None:
    """A key service stays, so that its guards hold for the copy too. The previous one has wrapped nothing."""
    encryption = settings.setdefault("storage", {}).setdefault("encryption", {})
    encryption["key_directory"] = str(key_store_of(config.data_dir))
    encryption.get("file", {}).pop("path", None)
    encryption.pop("previous", None)


def _send_nothing(config: Config, settings: Settings) -> None:
    settings.pop("tracing", None)
    settings.pop("client_metrics", None)
    if config.storage.remote is not None:
        settings["storage"]["remote"]["backup"] = False
    audit = settings.setdefault("audit", {})
    audit.pop("log_path", None)
    outputs = [each for each in audit.get("output", ()) if each["type"] in _LOCAL_AUDIT_OUTPUTS]
    for output in outputs:
        output.pop("path", None)
    if all(output["type"] != "file" for output in outputs):
        outputs.append({"type": "file"})
    audit["output"] = outputs
