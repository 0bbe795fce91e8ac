"""The table of the settings that name a certificate, an authority or a revocation list.

The list of expiries and `rivven tls verify-config` both go by it. A test walks the configuration's models,
and fails for such a setting that is missing here.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from pydantic import BaseModel

from rivven.config.issuers_file import read_issuers
from rivven.config.models import Config
from rivven.core.credential_expiries import ExpiryKind


class FileUse(NamedTuple):
    """What a file holds, and what happens once that has ended."""

    kind: ExpiryKind
    effect: str


class NamedFile(NamedTuple):
    key: str
    path: Path
    use: FileUse


SERVER: Final = FileUse("certificate", "clients refuse new connections")
CLIENTS: Final = FileUse("authority", "the client certificates that it issued are refused")
REVOKED: Final = FileUse("crl", "the client certificates of its authority are refused")
NODE: Final = FileUse("certificate", "this node gets no new connection to another node, and does not start")
NODES: Final = FileUse("authority", "the nodes whose certificates it issued get no new connections")

_KEYS: Final = FileUse("authority", "the key provider is not trusted, so no key can be opened or made")
_ISSUER: Final = FileUse("authority", "the identity provider is not trusted, so its logins fail")
_DIRECTORY: Final = FileUse("authority", "the directory is not trusted, so its users cannot log in")

_OF_A_SECTION: Final = {
    "cert_path": SERVER,
    "certificates[].cert_path": SERVER,
    "sni[].cert_path": SERVER,
    "ca_path": CLIENTS,
    "crl_path": REVOKED,
}

HELD: Final = {
    **{
        f"{section}.{setting}": use
        for section in ("server.tls", "listeners[].tls", "admin.tls")
        for setting, use in _OF_A_SECTION.items()
    },
    "cluster.tls.cert_path": NODE,
    "cluster.tls.ca_path": NODES,
}
"""Files whose last valid content the broker holds in memory. That content is listed, not the file."""

OUTGOING: Final = {
    "storage.encryption.kms.ca_path": _KEYS,
    "storage.encryption.vault.ca_path": _KEYS,
    "storage.encryption.previous.kms.ca_path": _KEYS,
    "storage.encryption.previous.vault.ca_path": _KEYS,
    "storage.remote.ca_path": FileUse(
        "authority", "the bucket is not trusted, so uploads and reads of it fail"
    ),
    "audit.output[].ca_path": FileUse("authority", "this output of the audit trail takes no lines"),
    "auth.oidc.issuers[].ca_path": _ISSUER,
    "auth.oidc.kubernetes.ca_path": _ISSUER,
    "client_metrics.ca_path": FileUse("authority", "the metrics of clients are dropped"),
}
"""Files that are read for new connections to other servers. `[]` stands for each entry of a list."""

_TRACING: Final = {
    "CERTIFICATE": FileUse("authority", "traces are dropped"),
    "CLIENT_CERTIFICATE": FileUse("certificate", "traces are dropped"),
}
"""OpenTelemetry's exporter takes its files from variables whose names end like this."""


def outgoing_files(config: Config) -> list[NamedFile]:
    """The files of outgoing connections that the configuration, or for tracing the environment, names."""
    found = [
        NamedFile(key, path, use)
        for setting, use in OUTGOING.items()
        for key, path in _paths_at_key(config, "", setting.split("."))
    ]
    provider = config.auth.password_provider
    if provider and provider.name == "ldap" and isinstance(ca := provider.settings.get("ca_path"), str):
        found.append(NamedFile("auth.password_provider.settings.ca_path", Path(ca), _DIRECTORY))
    if config.tracing.endpoint is not None:
        found += _tracing_files(os.environ)
    return found


def files_of_issuers(issuers_file: Path) -> list[NamedFile]:
    """The authorities that `auth.oidc.issuers_file` names. It blocks. Raises ConfigError."""
    return [
        NamedFile(f"auth.oidc.issuers_file[{number}].ca_path", issuer.ca_path, _ISSUER)
        for number, issuer in enumerate(read_issuers(issuers_file))
        if issuer.ca_path is not None
    ]


def _paths_at_key(model: BaseModel, where: str, steps: list[str]) -> Iterator[tuple[str, Path]]:
    step, *rest = steps
    name = step.removesuffix("[]")
    value, key = getattr(model, name), where + name
    if value is None:
        return
    if not rest:
        yield key, value
    elif step == name:
        yield from _paths_at_key(value, f"{key}.", rest)
    else:
        for number, item in enumerate(value):
            yield from _paths_at_key(item, f"{key}[{number}].", rest)


def _tracing_files(environment: Mapping[str, str]) -> Iterator[NamedFile]:
    for ending, use in _TRACING.items():
        for name in (f"OTEL_EXPORTER_OTLP_TRACES_{ending}", f"OTEL_EXPORTER_OTLP_{ending}"):
            if environment.get(name):
                yield NamedFile(name, Path(environment[name]), use)
                break
