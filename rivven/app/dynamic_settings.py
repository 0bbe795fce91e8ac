"""Reports the values of the configuration that dynamic broker settings override.

The dynamic settings are in the metadata, which only a running broker can read. So a node that has any keeps
them in a file too, from which `rivven config check` and `describe` learn of them before a restart. The broker
itself never takes a value from that file.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from rivven.cluster.metadata.effective_broker_configs import CLUSTER_SCOPE, hidden_value_warnings
from rivven.config.broker_settings import BROKER_SETTINGS
from rivven.config.models import Config
from rivven.core.private_files import PrivateFileError, read_bounded, write_private

if TYPE_CHECKING:
    from rivven.app.services import Services

FILE_NAME: Final = "dynamic-settings.json"
VERSION: Final = 1
RETRY_SECONDS: Final = 60.0

Scopes = Mapping[str, Mapping[str, str]]

_log = logging.getLogger("rivven")


def hidden_values(config: Config, dynamic: Scopes) -> list[str]:
    """Returns a line for each value of `config` that is not in force."""
    return list(hidden_value_warnings(config.node.id, config.broker, config.broker_explicit, dynamic))


def hidden_values_on_disk(config: Config) -> list[str]:
    """Like `hidden_values`, with the dynamic settings that the data directory's broker has last seen."""
    path = config.data_dir / FILE_NAME
    unknown = "it is not known whether dynamic settings override this configuration"
    try:
        content = read_bounded(path)
    except PrivateFileError:
        return []  # The caller may not enter the data directory, which most often has no such file.
    if content is None:
        return []
    try:
        saved = json.loads(content)
        if saved["version"] != VERSION:
            return [f"{unknown}: a later version has written {path}"]
        return hidden_values(config, saved["scopes"])
    except ValueError, KeyError, TypeError, AttributeError:
        return [f"{unknown}: {path} is damaged, until the next start writes it again"]


def follow_dynamic_settings(s: Services) -> None:
    """Logs each value that is hidden now or becomes so, and keeps the file up to date."""
    changed = asyncio.Event()
    scopes: Scopes | None = None
    logged: list[str] = []

    def on_commit(_events: object = ()) -> None:
        nonlocal scopes, logged
        present = _own_scopes(s.metadata.image.broker_configs, s.config.node.id)
        if present == scopes:
            return
        scopes, hidden = present, hidden_values(s.config, present)
        for line in hidden:
            if line not in logged:
                _log.warning("%s", line)
        logged = hidden
        changed.set()

    async def keep_saved() -> None:
        path = s.config.data_dir / FILE_NAME
        while await changed.wait():
            changed.clear()
            try:
                await asyncio.to_thread(_save, path, scopes or {})
            except OSError as error:
                _log.warning("%s is not up to date, so `rivven config` may be wrong: %s", path, error)
                await asyncio.sleep(RETRY_SECONDS)
                changed.set()

    on_commit()
    s.metadata.on_commit(on_commit)
    s.tasks.spawn(keep_saved(), "dynamic settings")


def _own_scopes(dynamic: Scopes, node_id: int) -> Scopes:
    """Returns those of the dynamic settings that could hide a value of this node's configuration."""
    found = {
        scope: {name: text for name, text in dynamic.get(scope, {}).items() if name in BROKER_SETTINGS}
        for scope in (CLUSTER_SCOPE, str(node_id))
    }
    return {scope: settings for scope, settings in found.items() if settings}


def _save(path: Path, scopes: Scopes) -> None:
    if scopes:
        write_private(path, json.dumps({"version": VERSION, "scopes": scopes}).encode())
    elif path.exists():
        path.unlink()
