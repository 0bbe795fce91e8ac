"""A node's report on whether it runs what the operator gave it.

`http.admin.cluster.config_check` compares them.

The report holds no secret. Only keys of `config.node_consistency` are in it, and none of those is a secret or
names a secret's file. Lists and the content of files travel as digests, which no route passes on.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from pathlib import Path
from typing import Final

from rivven.app.config_changes import changed_static_keys
from rivven.app.dynamic_settings import hidden_values
from rivven.app.services import Services
from rivven.cluster.node_reports import NodeReport
from rivven.config.ignored_variables import ignored_variable_warnings
from rivven.config.load import ConfigError
from rivven.config.node_consistency import provider_values, shared_values
from rivven.core.watched_files import FILE_BYTES_MAX, Signature, check_all, refused_changes, signature_of
from rivven.errors import ErrorCode, RivvenError
from rivven.http.admin.cluster.config_problems import DIGEST
from rivven.telemetry.redaction import redact_text
from rivven.text import truncate_text
from rivven_shared.listing import first_lines

LINES_SENT: Final = 20
CHARACTERS_SENT: Final = 1000
_WORD_CHARACTERS: Final = 64

_UNCOMPARED: Final = (
    *("cluster.join", "cluster.found", "cluster.lost_disk"),
    *(
        f"storage.encryption.{name}"
        for name in ("key_source", "file", "kms", "vault", "pkcs11", "options", "key_names", "previous")
    ),
)
"""Keys for which the running value says nothing. The first count only while a node joins. The others are
taken over by `rivven keys move` and `keys passphrase`, and the restart check judges them.
"""


class ConfigReporter:
    """Makes one report at a time. Whoever asks meanwhile gets the same one."""

    def __init__(self, s: Services) -> None:
        self._s = s
        self._values = shared_values(s.config)
        self._ignored = ignored_variable_warnings(s.config, os.environ)
        self._making: asyncio.Task[NodeReport] | None = None
        self._compared: tuple[Signature, list[str]] | None = None
        """The state of the configuration file when it was last parsed, and the keys that waited then."""

    async def report(self) -> NodeReport:
        """Raises RivvenError."""
        if not self._s.accepting:
            raise RivvenError("the node is starting or stopping", ErrorCode.BROKER_NOT_AVAILABLE)
        if self._making is None or self._making.done():
            self._making = self._s.tasks.spawn(self._build_report(), "report on the configuration")
        return await asyncio.shield(self._making)  # A caller that gives up must not interrupt a reload.

    async def _build_report(self) -> NodeReport:
        await check_all()  # From here on, each file is either in force or refused.
        refused, waiting = refused_changes(), []
        try:
            waiting = await self._keys_needing_restart()
        except ConfigError as error:
            refused += map(str, error.problems)
        config = self._s.config
        return NodeReport(
            refused=_redact_and_truncate(refused),
            stale=_redact_and_truncate(self._s.oidc.key_fetch_problems()),
            waiting=_redact_and_truncate(waiting),
            settings=await asyncio.to_thread(self._settings) if self._s.cluster else {},
            secret_ids=list(self._s.cluster.links.secret_ids) if self._s.cluster else [],
            hidden=_redact_and_truncate(hidden_values(config, self._s.metadata.image.broker_configs)),
            ignored=_redact_and_truncate(self._ignored),
        )

    async def _keys_needing_restart(self) -> list[str]:
        """Raises ConfigError."""
        if (source := self._s.config_source) is None:
            return []
        signature = await asyncio.to_thread(signature_of, Path(source.path))
        if self._compared is not None and self._compared[0] == signature:
            return self._compared[1]
        changed = changed_static_keys(self._s.config, await self._s.read_config())
        keys = [key for key in changed if not any(f"{key}.".startswith(f"{each}.") for each in _UNCOMPARED)]
        self._compared = None if signature is None else (signature, keys)
        return keys

    def _settings(self) -> dict[str, str]:
        """Blocks."""
        values = self._values | provider_values(self._s.provider_settings)
        return {key: _value_or_digest(value) for key, value in values.items()}


def _value_or_digest(value: object) -> str:
    """Returns a number or a word as it is, and the digest of anything else. Blocks."""
    if value is None:
        return "unset"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float):
        return str(value).removesuffix(".0")
    if isinstance(value, Path):
        return DIGEST + _content_digest(value)
    text = redact_text(value) if isinstance(value, str) else repr(value)
    if isinstance(value, str) and 0 < len(text) <= _WORD_CHARACTERS:
        return text
    return DIGEST + hashlib.sha256(text.encode(errors="replace")).hexdigest()


def _content_digest(path: Path) -> str:
    """The digest of a file, or of the Cedar policies in a directory. Blocks."""
    if not os.path.isdir(path):
        return _file_digest(path)
    from rivven.rights.cedar.policies import policy_files  # Only Cedar needs these.
    from rivven.rights.cedar.validated_policies import PoliciesRefused

    try:
        digests = sorted(map(_file_digest, policy_files(path)))
    except PoliciesRefused:
        return "unreadable"
    return hashlib.sha256(" ".join(digests).encode()).hexdigest()


def _file_digest(path: Path) -> str:
    if not os.path.isfile(path):  # Opening a pipe would block.
        return "unreadable"
    try:
        with path.open("rb") as file:
            return hashlib.sha256(file.read(FILE_BYTES_MAX)).hexdigest()
    except OSError:
        return "unreadable"


def _redact_and_truncate(lines: list[str]) -> list[str]:
    unique = list(dict.fromkeys(lines))
    kept = [truncate_text(redact_text(line), CHARACTERS_SENT) for line in unique[:LINES_SENT]]
    kept = first_lines(kept, LINES_SENT, total=len(unique))
    return [line.encode(errors="replace").decode() for line in kept]  # A file's name need not be UTF-8.
