"""The config file of `rivven connect`. Unknown keys are refused. Errors never quote a (secret) value."""

from __future__ import annotations

import re
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct

from rivven.config.errors import ConfigError, ConfigProblem
from rivven.config.load import read_yaml
from rivven.config.validation_messages import from_msgspec
from rivven.core.plugin_lookup import how_to_install
from rivven_connect.masking import Masking, token_keys
from rivven_connect.postgres.settings import PostgresSettings
from rivven_keys.secret_reference import SecretReference

_NAME = re.compile(r"[A-Za-z0-9_-]{1,50}")


class SourceEntry(Struct, forbid_unknown_fields=True, frozen=True):
    connector: Literal["postgres-cdc"]
    config: PostgresSettings
    transforms: list[dict[str, Any]] = []

    def __post_init__(self) -> None:
        Masking(self.transforms)


class TransformTrust(Struct, forbid_unknown_fields=True, frozen=True):
    """The runner's `transforms` section: the cluster and signing key whose deployments it trusts."""

    cluster_id: str
    cluster_key: str
    namespace: str | None = None
    state_dir: str = "connect-state"
    servers: str | None = None
    compile_timeout_secs: Annotated[float, Meta(gt=0, le=3600)] = 60


class RunnerLogging(Struct, forbid_unknown_fields=True, frozen=True):
    format: Literal["human", "json"] = "human"
    level: Literal["debug", "info", "warning", "error"] = "info"


class ConnectConfig(Struct, forbid_unknown_fields=True, frozen=True):
    transforms: TransformTrust | None = None
    sources: dict[str, Any] = {}
    """The raw config of each source, by name. The source's child process parses it into a `SourceEntry`."""
    logging: RunnerLogging = RunnerLogging()


def load_connect(path: Path) -> ConnectConfig:
    """Reads and validates the config file of `rivven connect`. Raises ConfigError."""
    content = {key: value for key, value in read_yaml(path).items() if value is not None}
    config = section(content, ConnectConfig, str(path))
    if config.transforms is None and not config.sources:
        raise ConfigError.of(
            str(path), "there is nothing to run: give the configuration `transforms`, `sources` or both"
        )
    for name, written in config.sources.items():
        if not _NAME.fullmatch(name):
            raise ConfigError.of(str(path), f"sources: {name!r} must be 1 to 50 letters, digits, _ and -")
        for secret in secrets_of(section(written, SourceEntry, str(path), f"sources.{name}")):
            try:
                secret.reveal()
            except ValueError as error:
                raise ConfigError.of(str(path), f"sources.{name}: {error}") from None
    for key, library, extra in (("transforms", "wasmtime", "wasm"), ("sources", "psycopg2", "postgres")):
        if getattr(config, key) and find_spec(library) is None:
            raise ConfigError.of(str(path), f"{key} need the extra {extra}: {how_to_install(extra)}")
    if (trust := config.transforms) is None:
        return config
    beside = {
        key: str(path.parent / Path(getattr(trust, key)).expanduser()) for key in ("cluster_key", "state_dir")
    }
    return msgspec.structs.replace(config, transforms=msgspec.structs.replace(trust, **beside))


def section[Section](written: object, kind: type[Section], file: str = "", key: str = "") -> Section:
    """Converts a raw config section to `kind`. Raises ConfigError with the path of the invalid key."""
    try:
        return msgspec.convert(written, kind, strict=False, dec_hook=_reference)
    except msgspec.ValidationError as error:
        path, reason = from_msgspec(error)
        where = key + "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in path)
        raise ConfigError([ConfigProblem(file, where.lstrip("."), reason)]) from None


def secrets_of(source: SourceEntry) -> list[SecretReference]:
    return [*filter(None, [source.config.password]), *token_keys(source.transforms)]


def _reference(kind: type, written: object) -> object:
    return kind(str(written))
