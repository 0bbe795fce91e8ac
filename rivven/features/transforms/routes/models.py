"""The request and response models of the routes of transforms."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import BaseModel, Field

from rivven.http.admin.routes import Input

OUTPUTS_MAX = 8
"""Limit (Deployments of transforms): outputs of a transform. Refusal: 422."""

LOG_LINES_MAX = 200
"""Limit (Deployments of transforms): lines in the logs of one transform. Refusal: the oldest line is
dropped."""

LOG_CHARACTERS_MAX = 1_000
"""Limit (Deployments of transforms): one log line of a transform, in characters. Refusal: the runner
truncates it."""

TopicName = Annotated[str, Field(pattern=r"^[A-Za-z0-9._-]{1,249}$")]


class DeploymentRequest(Input):
    """A transform to deploy: its Wasm module, its topics and its resource limits."""

    module: str | None = Field(default=None, max_length=100, description="By default the transform's name.")
    version: int | None = Field(default=None, ge=1, description="By default the highest.")
    input: TopicName
    outputs: list[TopicName] = Field(min_length=1, max_length=OUTPUTS_MAX)
    on_error: Literal["stop", "dead_letter"] = "stop"
    dead_letter: TopicName | None = Field(default=None, description="It goes with on_error dead_letter.")
    start: Literal["earliest", "latest"] = Field(
        default="earliest", description="Without committed offsets; latest is the moment of this request."
    )
    partitioner: Literal["murmur2", "crc32"] | None = Field(
        default=None, description="By default the one that the transform has, and murmur2 for a new name."
    )
    fuel: int = Field(default=20_000_000, ge=1, le=10**12, description="For each record.")
    memory_bytes: int = Field(default=64 << 20, ge=64 << 10, le=1 << 30)
    output_bytes: int = Field(default=32 << 20, ge=1, le=256 << 20, description="For each batch.")
    timeout_ms: int = Field(default=10_000, ge=1, le=30_000, description="For each batch.")


class TransformInfo(BaseModel):
    """A transform's current deployment, with its state and lag."""

    name: str
    serial: int
    state: str = Field(description="pending, running, waiting or stopped.")
    reason: str = Field(description="Why it waits, has stopped or was rolled back, and what it skipped.")
    changed_at_ms: int
    restores: int | None = Field(description="After a rollback, the serial number that was copied.")
    lag: int | None = Field(description="Input that is left; null if that is unknown or not yours to see.")
    skipped: int = Field(description="Input records that were deleted before it read them.")
    newly_skipped: int = Field(description="The part of `skipped` that is new since the last deployment.")
    offsets_lost: bool = Field(description="Whether its group lacks offsets that it had. Then it waits.")
    module: str
    version: int
    sha256: str
    input: str
    outputs: list[str]
    on_error: str
    dead_letter: str | None
    start: str
    partitioner: str
    fuel: int
    memory_bytes: int
    output_bytes: int
    timeout_ms: int
    deployer: str


class TransformLogLine(BaseModel):
    at_ms: int
    serial: int
    runner: str
    text: str


class TransformLogs(BaseModel):
    """A transform's most recent log lines, oldest first."""

    items: list[TransformLogLine]
    withheld: int = Field(description="Lines of earlier deployments that you may not read.")
    missing_nodes: list[int] = Field(description="Nodes that did not answer.")


class FromRunner(Input):
    runner: str = Field(pattern=r"^[A-Za-z0-9._-]{1,64}$", description="An id that no other process has.")


class AboutDeployment(FromRunner):
    serial: int = Field(ge=1, lt=2**63)


class RunnerReport(AboutDeployment):
    """A runner's report on a deployment. It has no free text, so no record reaches listings or audits."""

    event: Literal["started", "committed", "waiting", "failed", "dead_letter", "positioned", "skipped"]
    reason: Literal[
        "", "signature", "module", "start", "trap", "fuel", "memory", "output", "time", "exit", "record",
        "withheld", "rights", "transaction", "crash", "offsets",
    ] = ""  # fmt: skip
    partition: int | None = Field(default=None, ge=0, lt=2**31)
    offset: int | None = Field(default=None, ge=0, lt=2**63)
    regression: bool = Field(default=False, description="The previous deployment handles this record.")
    input_id: str | None = Field(default=None, pattern=r"^[0-9a-f]{32}$", description="The input's topic id.")
    partitions: int | None = Field(
        default=None,
        ge=1,
        lt=2**31,
        description="With positioned: the first so many partitions have offsets.",
    )
    end_offset: int | None = Field(
        default=None, ge=1, lt=2**63, description="With skipped: from `offset` up to here, input was deleted."
    )


class RunnerLogs(AboutDeployment):
    lines: list[Annotated[str, Field(max_length=LOG_CHARACTERS_MAX)]] = Field(max_length=LOG_LINES_MAX)


class AssignedDeployment(BaseModel):
    name: str
    serial: int
    statement: str = Field(description="The deployment, signed by the cluster in the domain `deployment`.")


class RunnerAssignments(BaseModel):
    """The deployments that a runner should run now."""

    items: list[AssignedDeployment]


class TransformCredential(BaseModel):
    """The deployer's API token for a transform, for Kafka only. Renewed while its runner polls."""

    token_id: str
    token: str = Field(repr=False)
    kafka_user: str = Field(description="For SCRAM; PLAIN takes any name with the token.")
    kafka_password: str = Field(repr=False, description="For SCRAM.")
