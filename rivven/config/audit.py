"""The section `audit`: which events are recorded, their outputs, and what happens when an output fails."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from pydantic import Field, field_validator, model_validator

from rivven.config.secrets import SecretReference
from rivven.config.value_types import FilePath, HostPort, PluginValue, Strict
from rivven.types import AUDITED_CHANGES

OUTPUTS_MAX = 8  # each takes a thread and a queue
"""Limit (Configuration): audit outputs. Refusal: exit code 3; the error names file and key.
Setting: audit.output."""


EVENT_NAMES = (
    "authentication",
    "authorization",
    "session",
    "lifecycle",
    "data_rule",
    "residency",
    *AUDITED_CHANGES,
)
"""The event types that the setting `audit.events` can name.

A test checks that they equal those of the audit events.
"""

FACILITIES = (
    *("kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv"),
    *("ftp", "ntp", "audit", "alert", "clock", *(f"local{number}" for number in range(8))),
)
"""The syslog facilities of RFC 5424 table 1, in the order of their codes."""

_FIELDS: dict[str, frozenset[str]] = {
    "file": frozenset({"path"}),
    "topic": frozenset({"topic"}),
    "stream": frozenset(
        {"bootstrap_servers", "topic", "security_protocol", "mechanism", "username", "password", "ca_path"}
    ),
    "syslog": frozenset({"address", "facility", "transport", "ca_path"}),
}
"""The keys that each built-in output type accepts besides `type` and `required`."""

AUDIT_TOPIC = "__rivven_audit"

TRAIL_BYTES_MIN = 16 << 20


class AuditOutput(Strict):
    """One destination of audit lines."""

    type: str = Field(description="file, topic, stream, syslog, or the name of an installed audit sink.")
    required: bool | None = Field(
        default=None,
        description="Whether this output's failure refuses changes and triggers audit.overflow; by default "
        "only for the file. Not possible for syslog, which confirms nothing.",
    )
    path: FilePath | None = Field(default=None, description="file: the file; audit.log_path by default.")
    topic: str | None = Field(
        default=None, description=f"topic, stream: the topic; {AUDIT_TOPIC} by default for topic."
    )
    bootstrap_servers: str | None = Field(default=None, description="stream: host:port of another cluster.")
    security_protocol: Literal["ssl", "sasl_ssl", "plaintext", "sasl_plaintext"] | None = Field(
        default=None, description="stream: how to connect; sasl_ssl by default."
    )
    mechanism: str | None = Field(default=None, description="stream: SASL mechanism, SCRAM-SHA-512.")
    username: str | None = Field(default=None, description="stream: the user.")
    password: SecretReference | None = Field(default=None, description="stream: the user's password.")
    ca_path: FilePath | None = Field(default=None, description="stream, syslog: the server's CAs.")
    address: HostPort | None = Field(default=None, description="syslog: host:port.")
    facility: str | None = Field(default=None, description="syslog: the facility; auth by default.")
    transport: Literal["udp", "tcp", "tls"] | None = Field(
        default=None, description="syslog: udp by default, which loses messages; tls is RFC 5425."
    )
    options: dict[str, PluginValue] = Field(
        default={}, repr=False, description="Settings of an installed audit sink."
    )

    @property
    def is_required(self) -> bool:
        """Whether a failure of this output refuses changes and holds data requests back."""
        return self.type == "file" if self.required is None else self.required

    @model_validator(mode="after")
    def _check_fields_for_type(self) -> AuditOutput:
        given = self.model_fields_set - {"type", "required"}
        allowed = _FIELDS.get(self.type, frozenset({"options"}))
        for name in sorted(given - allowed):
            raise ValueError(f"{name}: the setting does not apply to an audit output of type {self.type}")
        if self.type == "stream" and (not self.bootstrap_servers or not self.topic):
            raise ValueError("an audit output of type stream needs bootstrap_servers and topic")
        if self.type == "stream" and (self.username is None) is not (self.password is None):
            raise ValueError("an audit output of type stream needs username and password together")
        if self.type == "syslog" and not self.address:
            raise ValueError("an audit output of type syslog needs an address")
        if self.type == "syslog" and self.required:
            raise ValueError(
                "required: a syslog server acknowledges nothing, so this audit output cannot be required"
            )
        if self.facility is not None and self.facility not in FACILITIES:
            raise ValueError(f"facility: {self.facility!r} is not one of {', '.join(FACILITIES)}")
        return self


class AuditRotation(Strict):
    """When the current audit file is closed and a new one is begun."""

    max_bytes: int = Field(default=104_857_600, ge=65_536, description="Size at which the log rotates.")
    max_age_hours: float = Field(default=24.0, gt=0, le=8_760, description="Age at which the log rotates.")
    compress: bool | None = Field(
        default=None,
        description="Whether closed files are compressed. By default they are, "
        "except on a single node whose trail was created by 0.5.0 or older.",
    )


class AuditRetention(Strict):
    """When rotated audit files are removed. The current file never is."""

    max_files: int | None = Field(default=None, ge=1, le=100_000, description="Old files kept; null: all.")
    max_age_days: float | None = Field(
        default=365.0, gt=0, le=36_500, description="Retention from a file's last line; null: no limit."
    )
    max_bytes: int | Literal["auto"] | None = Field(
        default="auto",
        description="Size of all files, at least 16MiB; null: no limit. auto is a tenth of the data volume, "
        "or half of another volume; and no limit for a trail created by 0.5.0 or older.",
    )

    @field_validator("max_bytes", mode="before")
    @classmethod
    def _size_or_auto(cls, size: object) -> object:
        if size is None or size == "auto":
            return size
        if not str(size).isdecimal() or int(str(size)) < TRAIL_BYTES_MIN:
            raise ValueError(
                "the limit on the audit trail's size must be a size of at least 16MiB, auto or null"
            )
        return int(str(size))


class AuditConfig(Strict):
    """The settings of the audit trail: which events are recorded, and where they go."""

    enabled: bool = Field(default=True, description="Whether audit events are recorded.")
    log_path: FilePath | None = Field(
        default=None, description="The audit log; audit/audit.log in the data directory by default."
    )
    format: Literal["json"] = Field(default="json", description="One JSON object per line.")
    events: list[str] = Field(
        default=list(EVENT_NAMES),
        max_length=len(EVENT_NAMES),
        description="Event types recorded; starts, stops and the audit log's own events always are.",
    )
    allowed: Literal["counts", "each"] = Field(
        default="counts",
        description="How allowed requests and successful HTTP authentication are audited: first use plus"
        " later counts, or individually.",
    )
    overflow: Literal["block", "count"] = Field(
        default="count",
        description="When required outputs fall behind: block requests, or drop their audit events and "
        "record the count.",
    )
    queue_events: int = Field(
        default=10_000, ge=100, le=1_000_000, description="Events that may wait for an output."
    )
    """Pool (Connections and requests): events that wait for the audit trail. Refusal: the event is only
    counted, or the request waits (`audit.overflow`). Setting: audit.queue_events. Share: nine tenths.
    Kept in: audit.trail."""
    fsync_interval_ms: int = Field(
        default=1000,
        ge=0,
        le=60_000,
        description="The longest time authentication and authorization events stay unsynced; administrative "
        "changes always wait for fsync.",
    )
    rotation: AuditRotation = Field(default=AuditRotation(), description="When an audit file is rotated.")
    retention: AuditRetention = Field(default=AuditRetention(), description="When a rotated file is removed.")
    output: list[AuditOutput] = Field(
        default=[], max_length=OUTPUTS_MAX, description="Audit destinations; only the file if empty."
    )

    @property
    def outputs(self) -> list[AuditOutput]:
        """The configured audit outputs, or only the file if none is configured."""
        return self.output or [AuditOutput(type="file")]

    @field_validator("events")
    @classmethod
    def _check_event_names(cls, names: list[str]) -> list[str]:
        for name in names:
            if name not in EVENT_NAMES:
                raise ValueError(f"{name!r} is not an audit event; choose from {', '.join(EVENT_NAMES)}")
        return names

    @model_validator(mode="after")
    def _check_consistency(self) -> AuditConfig:
        files = [output for output in self.outputs if output.type == "file"]
        if len(files) > 1:
            raise ValueError("output: one file is enough, because every output gets the same audit lines")
        if self.log_path is not None and not files:
            raise ValueError("log_path: no output has the type file")
        if self.log_path is not None and files[0].path not in (None, self.log_path):
            raise ValueError("log_path: the audit file's path differs from the path under output")
        return self

    def file_path(self, data_dir: Path) -> Path | None:
        """Returns the path of the audit log file, or None if no output is a file."""
        for output in self.outputs:
            if output.type == "file":
                return output.path or self.log_path or data_dir / "audit" / "audit.log"
        return None
