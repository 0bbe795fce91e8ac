"""The section `processes`: several broker processes on one machine. Values only."""

from __future__ import annotations

from pydantic import Field

from rivven.config.storage import Text
from rivven.config.value_types import Strict

PROCESSES_MAX = 64  # each is a node, and a cluster has at most 100
"""Limit (Between nodes): processes of a machine. Refusal: exit code 3; the error names file and key.
Setting: processes.count."""

ID_STEP = 1000
"""The difference between the node ids of a machine's consecutive processes."""

PROCESSES_NAME = "processes"
"""The folder in which each further process has a directory, named by its node id."""


class ProcessesConfig(Strict):
    """How many broker processes run on this machine, and where the additional ones listen."""

    count: int | None = Field(
        default=None,
        ge=1,
        le=PROCESSES_MAX,
        description="Broker processes on this machine; one by default. Lowering it moves the removed "
        "processes' partitions to the rest.",
    )
    port_step: int | None = Field(
        default=None,
        ge=1,
        le=65_535,
        description="Offset between the ports of consecutive processes, bound and advertised. Needed for "
        "more than one process; 10 with --dev.",
    )
    peer_port: int | None = Field(
        default=None,
        ge=1,
        le=65_535,
        description="Without a cluster section: the port on 127.0.0.1 where the first process listens for "
        "the others. Default: 9393, or with --dev the client port plus 1.",
    )
    keys: list[Text] = Field(
        default=[],
        max_length=PROCESSES_MAX - 1,
        description="With key_source kms, vault or pkcs11: one provider key per additional process.",
    )
    previous_keys: list[Text] = Field(
        default=[],
        max_length=PROCESSES_MAX - 1,
        description="The previous value of `keys`, while storage.encryption.previous names kms, vault or "
        "pkcs11.",
    )
