"""The page of every key and setting, made from the models and tables."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args, get_origin

from pydantic import BaseModel
from pydantic.fields import FieldInfo

from rivven.cluster.metadata.config_changes import REFUSED, TOPIC_SYNONYMS
from rivven.cluster.metadata.group_configs import GROUP_SETTINGS
from rivven.cluster.metadata.topic_settings import KNOWN
from rivven.config.broker_settings import BROKER_SETTINGS, synonyms_of
from rivven.config.documentation import as_yaml, description_with_choices, model_in_annotation
from rivven.config.listeners import ListenerConfig
from rivven.config.models import Config
from rivven.config.settings import Setting
from rivven.config.topic_settings import TOPIC_SETTINGS

_PAGE = """\
# Configuration

This page is made from the code by `python tools/write_docs.py`; a test checks that it is up to date.

The broker reads one YAML file at startup: `rivven server --config FILE`. It refuses an unknown key, a value
of the wrong type or conflicting values, and names the file, the key and the reason.
`rivven config check FILE` validates the file without starting a broker. It also reads the files that the
configuration names, unless you pass `--keys-only`. `rivven config describe FILE` prints the effective
configuration, and `rivven config defaults` prints a commented file with every key.

**Environment.** `RIVVEN_` and the key path in capitals, levels separated by two underscores, overrides the
file: `RIVVEN_LISTENERS__0__BIND=0.0.0.0:9093`. Below `broker` a single underscore stands for a dot:
`RIVVEN_BROKER__NUM_PARTITIONS=3`. Lists of names are separated by commas. A variable with two underscores
that names no key is refused. Other `RIVVEN_` variables are left alone, because Kubernetes sets some for a
service called rivven, but one that nearly names a key gets a warning. An empty path is refused.

**Times and sizes** take the [same units as commands](cli.md#times-and-sizes). `6M` could mean minutes or
months, so it is refused for a time after which something is deleted. These are the retentions, compaction
lags and expirations, `delete.topic.grace.ms`, `max_age_days`, `max_age_hours`, `deletion_days` and
`removal_grace_secs`. For other keys it means minutes.

**Dynamic settings** override the file and the variables, also after a restart. They are set with
`rivven cluster alter` or Kafka's `kafka-configs.sh`. The log and `rivven doctor` name each value that is
hidden this way, and each variable that nearly names a key. So do `rivven config check` and `describe`, which
learn the dynamic settings from the data directory if they may read it.

**Secrets** are never written in the file. Their keys take a reference: `file:PATH` or `env:NAME`.

## Keys of the file

| key | default | meaning |
|---|---|---|
{keys}

Only `insecure: true` allows a listener without authentication (`plaintext`, `ssl`), or `sasl_plaintext` or
metrics on an address other than loopback. Clients of a listener without authentication may then do
everything, and the broker warns at every start.

## Broker settings

Broker settings go under `broker:`, by their Kafka names. If the column "set by" names a configuration key,
set that key; the Kafka name only reports the value. With a `cluster` section, the default of
`min.insync.replicas` is 2.

`rivven cluster alter` and IncrementalAlterConfigs change the defaults of topics at run time, and these:
{dynamic}.
All others need a restart. A dynamic value overrides the file, also after a restart. A dynamic limit on
connections is at least 5, and closes no open connection.

| setting | type | default | accepts | set by | meaning |
|---|---|---|---|---|---|
{broker_settings}

## Topic settings

Set topic settings with CreateTopics, IncrementalAlterConfigs or
`rivven topic alter NAME --set SETTING=VALUE`. Every listed setting is enforced, and others are refused.

| setting | type | default | accepts | default from | meaning |
|---|---|---|---|---|---|
{topic_settings}

## Group settings

Set group settings with IncrementalAlterConfigs or `rivven group alter NAME --set SETTING=VALUE`, also before
the group exists. The broker's `group.TYPE.min.*` and `group.TYPE.max.*` settings bound them.

| setting | type | default | accepts | default from | meaning |
|---|---|---|---|---|---|
{group_settings}

## Refused settings

The tables above have every public topic and group setting of Kafka 4.4. Its internal ones get INVALID_CONFIG:

| setting | of a | reason |
|---|---|---|
{refused}

## A full disk

When free space falls below `log.dir.reserve.bytes`, producers get KAFKA_STORAGE_ERROR; other requests still
work. In case another program fills the disk completely, the broker preallocates the file `disk-reserve` in
the data directory: 1 MiB plus twice the size of `log-checkpoint`. Only audit lines and these operations,
which free space, may use that reserve:

- `rivven topic delete NAME`;
- DeleteRecords, as `kafka-delete-records.sh` sends it;
- `rivven topic alter NAME --set retention.ms=3600000`, or a smaller `retention.bytes`: retention then runs
  every two seconds, and deletes files without waiting for `file.delete.delay.ms`.

If the audit trail has filled the disk, set [`audit.retention.max_bytes`](audit-size.md#the-bound) and
restart. The broker records the removal, and removes the oldest files without compressing them first. To keep
them, copy the files `audit.log.0*` elsewhere beforehand.

On a completely full disk, consumers can still fetch, but new topics, new partitions and offset commits are
refused. The audit log records the first 500 authentication and authorization events, and only counts later
ones. With `audit.overflow: block` it records all of them, until the space in `disk-reserve` is used up.

After a full disk, Produce works again once the broker has refilled `disk-reserve` and another 1 MiB is free.
A restart is unnecessary but harmless. A full disk alone does not make `/readyz` fail. A failed fsync does,
and takes the data directory offline until a restart. So does a lack of space that only the fsync reports, as
on thin volumes and NFS, because written data may be lost by then.

`disk-reserve` does not cover an audit log on a separate disk: while that disk is full, administrative changes
are refused. A data directory without `disk-reserve` needs a few MiB free for the first start.
"""


def configuration_page() -> str:
    """The text of docs/reference/configuration.md."""
    broker = [_setting_row(setting, setting.file_key or "") for setting in BROKER_SETTINGS.values()]
    topic = [_setting_row(setting, ", ".join(synonyms_of(name))) for name, setting in TOPIC_SETTINGS.items()]
    topic += [_setting_row(setting, "") for name, setting in KNOWN.items() if name not in TOPIC_SETTINGS]
    group = [
        _setting_row(setting, f"group.{name}" if f"group.{name}" in BROKER_SETTINGS else "")
        for name, setting in sorted(GROUP_SETTINGS.items())
    ]
    dynamic = [name for name, each in BROKER_SETTINGS.items() if each.mutable and name not in TOPIC_SYNONYMS]
    refused = [f"| `{name}` | {noun} | {why} |" for noun in REFUSED for name, why in REFUSED[noun].items()]
    return _PAGE.format(
        keys="\n".join(_key_rows()),
        broker_settings="\n".join(broker),
        topic_settings="\n".join(topic),
        group_settings="\n".join(group),
        dynamic=", ".join(f"`{name}`" for name in dynamic),
        refused="\n".join(refused),
    )


def _key_rows() -> Iterator[str]:
    for name, info in Config.model_fields.items():
        if info.exclude:
            continue
        key = info.alias or name
        model = ListenerConfig if key == "listeners" else model_in_annotation(info.annotation)
        if model is None:
            yield _key_row(key, info)
        else:
            yield from _rows_below(model, "listeners[]" if key == "listeners" else key)


def _rows_below(model: type[BaseModel], path: str) -> Iterator[str]:
    for name, info in model.model_fields.items():
        inner, where = model_in_annotation(info.annotation), f"{path}.{info.alias or name}"
        if inner is None or path == "listeners[]":
            yield _key_row(where, info)
        else:
            yield from _rows_below(inner, where)
        entry = _entry_of(info.annotation)
        if entry is not None:
            yield from _rows_below(entry, f"{where}.NAME" if _by_name(info.annotation) else f"{where}[]")


def _key_row(key: str, info: FieldInfo) -> str:
    default = "required" if info.is_required() else f"`{as_yaml(info.get_default())}`"
    if key == "broker":
        default = "none"
    return f"| `{key}` | {default} | {description_with_choices(info)} |"


def _setting_row(setting: Setting, place: str) -> str:
    default = setting.format(setting.default)
    shown = f"`{default}`" if default is not None else "not set"
    origin = ", ".join(f"`{name}`" for name in place.split(", ")) if place else ""
    kind = setting.type.name.lower()
    return f"| `{setting.name}` | {kind} | {shown} | {setting.bounds} | {origin} | {setting.doc} |"


def _entry_of(annotation: Any) -> type[BaseModel] | None:
    """The model of the entries of a list, or of a mapping by names; None for what has no such entries."""
    if _by_name(annotation):
        return model_in_annotation(get_args(annotation)[1])
    return model_in_annotation(get_args(annotation)[0]) if get_origin(annotation) is list else None


def _by_name(annotation: Any) -> bool:
    return get_origin(annotation) is dict
