"""The commented configuration file, made from the models and tables. Pure text."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args, get_origin

from pydantic import BaseModel
from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined

from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.listeners import ListenerConfig
from rivven.config.models import Config
from rivven.config.topic_settings import TOPIC_SETTINGS

_HEAD = (
    "Rivven: every key with its default. `rivven server --config FILE` refuses unknown keys; "
    "`rivven config check FILE` says what is wrong. A variable overrides a key: "
    "RIVVEN_LISTENERS__0__BIND is listeners[0].bind, RIVVEN_BROKER__NUM_PARTITIONS is "
    "broker.num.partitions. Paths are relative to the directory the broker is started in."
)
_EXAMPLES: dict[str, str] = {
    "storage.remote": "{bucket: ...}",
    "node.cluster_id_file": "/etc/rivven/cluster-id",
    "listeners.name": "main",
    "listeners.bind": "127.0.0.1:9092",
    "listeners.protocol": "sasl_ssl",
    "listeners.advertised": "broker.example.com:9092",
    "listeners.namespace": "acme/prod",
    "listeners.sasl": "[SCRAM-SHA-256, SCRAM-SHA-512]",
    "cluster.region": "eu-central-1",
    "cluster.former_region": "eu-centrl-1",
    "cluster.listener.bind": "127.0.0.1:9393",
    "cluster.listener.advertised": "broker-2.example.com:9393",
    "cluster.accepted_secret": "file:/etc/rivven/next-cluster-secret",
    "cluster.join": "[broker-1.example.com:9393]",
    "server.tls.cert_path": "/etc/rivven/tls/server.crt",
    "server.tls.key_path": "/etc/rivven/tls/server.key",
    "server.tls.key_password": "file:/etc/rivven/tls/key-password",
    "auth.users_file": "/etc/rivven/users.yaml",
    "authorization.super_users": "[User:admin]",
    "rate_limiting.global": "{requests_per_second: 100000, burst: 10000}",
    "rate_limiting.per_client": "{requests_per_second: 10000, burst: 1000}",
    "rate_limiting.per_topic": "{requests_per_second: 50000, burst: 5000}",
}
"""Example values for keys that have no useful default."""

_COMMENT_WIDTH = 100


def default_file() -> str:
    """A commented configuration file with every key, its meaning and its default; it can be started once
    the files it names exist."""
    lines = [*_comment_lines(_HEAD, ""), ""]
    for name, info in Config.model_fields.items():
        if info.exclude:
            continue
        key = info.alias or name
        lines += _comment_lines(f"{info.description}", "")
        lines += _section_lines(key, info)
        lines.append("")
    return "\n".join(lines)


def default_values() -> dict[str, Any]:
    """The defaults as data: the keys of the file, the broker settings and the topic settings."""
    file = {
        info.alias or name: _to_plain_data(info.get_default(call_default_factory=True))
        for name, info in Config.model_fields.items()
        if not info.exclude and not info.is_required() and info.alias != "broker"
    }
    return {
        "file": file,
        "broker": {name: setting.format(setting.default) for name, setting in BROKER_SETTINGS.items()},
        "topic": {name: setting.format(setting.default) for name, setting in TOPIC_SETTINGS.items()},
    }


def _section_lines(key: str, info: FieldInfo) -> list[str]:
    if key == "listeners":
        return ["listeners:", *_field_lines(ListenerConfig, "listeners", 4, first="  - ")]
    if key == "broker":
        return ["broker:", *_broker_lines()]
    model = model_in_annotation(info.annotation)
    if model is None:
        return [f"{key}: {as_yaml(info.get_default())}"]
    lines = [f"{key}:", *_field_lines(model, key, 2)]
    # The presence of this section alone makes a cluster.
    return [f"# {line}" for line in lines] if key == "cluster" else lines


def _field_lines(model: type[BaseModel], path: str, indent: int, first: str = "") -> list[str]:
    lines: list[str] = []
    margin = " " * indent
    for field_name, info in model.model_fields.items():
        name = info.alias or field_name
        where = f"{path}.{name}"
        inner = model_in_annotation(info.annotation)
        if inner is not None and _is_commented_out(inner, info, where):
            example = _EXAMPLES.get(where) or _required_keys_yaml(inner)
            lines += [*_comment_lines(str(info.description), margin), f"{margin}# {name}: {example}"]
            continue
        lines += _comment_lines(description_with_choices(info), margin)
        if inner is not None:
            lines += [f"{margin}{name}:", *_field_lines(inner, where, indent + 2)]
            continue
        value = _EXAMPLES.get(where, as_yaml(info.get_default()))
        off = "" if info.is_required() or where not in _EXAMPLES else "# "
        lines.append(f"{margin}{off}{name}: {value}")
    if first:  # The list dash goes on the first key, after its comments.
        index = next(i for i, line in enumerate(lines) if not line.lstrip().startswith("#"))
        lines[index] = first + lines[index].lstrip()
    return lines


def _is_commented_out(model: type[BaseModel], info: FieldInfo, where: str) -> bool:
    """Whether to comment a section out: it is absent by default, and needs keys that have no examples."""
    if info.is_required() or info.get_default(call_default_factory=True) is not None:
        return False
    if any(example.startswith(f"{where}.") for example in _EXAMPLES):
        return False
    return where in _EXAMPLES or any(inside.is_required() for inside in model.model_fields.values())


def _required_keys_yaml(model: type[BaseModel]) -> str:
    """Returns a section's required keys as a one-line YAML mapping with placeholder values."""
    needed = [info.alias or name for name, info in model.model_fields.items() if info.is_required()]
    return "{" + ", ".join(f"{name}: ..." for name in needed) + "}"


def _broker_lines() -> Iterator[str]:
    for setting in BROKER_SETTINGS.values():
        if setting.file_key:
            continue
        bounds = f" Accepts: {setting.bounds}." if setting.bounds else ""
        yield from _comment_lines(setting.doc + bounds, "  ")
        value = setting.format(setting.default)
        yield f"  # {setting.name}: {value if value is not None else ''}".rstrip()


def description_with_choices(info: FieldInfo) -> str:
    choices = [str(argument) for argument in get_args(info.annotation) if isinstance(argument, str)]
    return f"{info.description} One of: {', '.join(choices)}." if len(choices) > 1 else str(info.description)


def model_in_annotation(annotation: Any) -> type[BaseModel] | None:
    if get_origin(annotation) in (list, dict):  # written in one line, as a value
        return None
    for candidate in (annotation, *get_args(annotation)):
        if isinstance(candidate, type) and issubclass(candidate, BaseModel):
            return candidate
    return None


def _to_plain_data(value: Any) -> Any:
    return (
        value.model_dump(mode="json")
        if isinstance(value, BaseModel)
        else [_to_plain_data(item) for item in value]
        if isinstance(value, list)
        else value
        if _is_plain_data(value)
        else str(value)
    )


def _is_plain_data(value: Any) -> bool:
    return isinstance(value, bool | int | float | str | list | dict)


def as_yaml(value: Any) -> str:
    if value is PydanticUndefined or value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, BaseModel):
        return "{" + ", ".join(f"{key}: {as_yaml(item)}" for key, item in value) + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(as_yaml, value))}]"
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    if isinstance(value, str) and value.replace(".", "").isdigit():
        return f'"{value}"'  # "1.2" is a text
    return '""' if value == "" else str(value)


def _comment_lines(text: str, margin: str) -> list[str]:
    lines, line = [], ""
    for word in text.split():
        if line and len(line) + len(word) + 1 > _COMMENT_WIDTH:
            lines.append(line)
            line = word
        else:
            line = f"{line} {word}" if line else word
    return [f"{margin}# {wrapped}" for wrapped in [*lines, line]]
