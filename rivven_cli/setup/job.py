"""What a folder asks of its node: the content of `job.json`.

It names the wanted result, and never holds the node's configuration. So the node keeps its own edits, and
can tell whether it has that result already.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Literal

import msgspec
from msgspec import Struct, field

from rivven_cli.exits import CommandFailed, Exit

JOB_FILE = "job.json"


class Part(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A node refuses what it does not know, because it would otherwise do only half of a job."""


class Membership(Part, frozen=True):
    """The node is a member of a cluster."""

    bind: str
    advertised: str
    join: list[str]
    secrets: list[str]
    """The cluster's secret, and during a rotation the accepted one."""


class Backup(Part, frozen=True):
    """The node backs up to `folder` or to `bucket`. Without either, the backup is off."""

    folder: str | None = None
    same_disk: bool = False
    bucket: str | None = None
    prefix: str = ""
    region: str | None = None
    endpoint: str | None = None
    credentials: tuple[str, str] | None = None
    """An access key's id and its secret."""

    @property
    def is_on(self) -> bool:
        return bool(self.folder or self.bucket)


class Pair(Part, frozen=True):
    """The node serves this certificate, with its intermediates. Both fields are PEM."""

    certificate: str
    key: str
    is_own: bool = False
    """Whether the operator has brought it, and so has chosen its names."""


class RotationStep(Part, frozen=True):
    """The node's cluster secrets change from `before` to `after`. Those are ids, the one in use first."""

    before: list[str]
    after: list[str]
    new_secret: str | None = None


class Job(Part, frozen=True):
    """The node on `host` must get the parts that are not None."""

    host: str
    node_id: int | None
    cluster_id: str | None
    """The ids are None if no node could be asked for them."""
    written_ns: int = field(default_factory=time.time_ns)
    is_new: bool = False
    """Whether the folder is for a node without data. It has `etc`, and changes no node with data."""
    membership: Membership | None = None
    backup: Backup | None = None
    pair: Pair | None = None
    rotation: RotationStep | None = None
    keyrings: list[bytes] | None = None
    """Asks for a restore, with these saved keyrings."""
    format: Literal[1] = 1

    @property
    def purpose(self) -> str:
        """Names the job for the operator."""
        if self.is_new:
            return f"{'a new node' if self.keyrings is None else 'a restore'} on {self.host}"
        parts = {"--add": self.membership, "--renew": self.pair, "--rotate-secret": self.rotation}
        return next((flag for flag, part in parts.items() if part is not None), "--backup")

    @property
    def is_of_first_day(self) -> bool:
        return self.is_new and self.membership is None and self.keyrings is None


def encode_job(job: Job) -> bytes:
    return msgspec.json.format(msgspec.json.encode(job)) + b"\n"


def read_job(folder: Path) -> Job:
    """Raises CommandFailed and OSError."""
    try:
        return msgspec.json.decode((folder / JOB_FILE).read_bytes(), type=Job)
    except msgspec.MsgspecError as error:
        hint = "copy the folder again, or install the version of rivven that has written it"
        raise CommandFailed(f"{folder / JOB_FILE} cannot be read: {error}", hint, Exit.CONFIG) from None
