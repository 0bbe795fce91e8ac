"""The section `tenants`: what the operator decides for all tenants."""

from __future__ import annotations

from pydantic import Field, field_validator

from rivven.config.quotas import NETWORKS_MAX, Cidr
from rivven.config.settings import SettingKind
from rivven.config.topic_settings import TOPIC_SETTINGS
from rivven.config.value_types import FilePath, Strict


class TopicBounds(Strict):
    """The values that tenants may give one setting of their topics."""

    min: int | float | None = Field(default=None, ge=0, description="The smallest value tenants may set.")
    max: int | float | None = Field(
        default=None, ge=0, description="The largest value tenants may set; also forbids -1."
    )


class TenantsConfig(Strict):
    """The operator's settings that apply to every tenant."""

    policy_dir: FilePath | None = Field(
        default=None,
        description="Directory with *.cedar files whose `forbid` policies apply to every tenant; reloaded "
        "when it changes.",
    )
    issuer_networks: list[Cidr] = Field(
        default=[],
        max_length=NETWORKS_MAX,
        description="Non-public networks from which tenants' OIDC signing keys may be fetched. Every tenant "
        "can make the broker send requests there.",
    )
    topic_limits: dict[str, TopicBounds] = Field(
        default={},
        description="Bounds on tenants' numeric topic settings, by name, such as `segment.bytes: {min: "
        "1048576}`. The broker's defaults and existing topics are not checked.",
    )

    @field_validator("topic_limits")
    @classmethod
    def _check_topic_limits(cls, limits: dict[str, TopicBounds]) -> dict[str, TopicBounds]:
        numbers = SettingKind.INT, SettingKind.LONG, SettingKind.DOUBLE
        for name, bounds in limits.items():
            if name not in TOPIC_SETTINGS or TOPIC_SETTINGS[name].type not in numbers:
                raise ValueError(f"{name} is not a numeric topic setting, so it cannot have limits")
            if bounds.max is not None and bounds.max < (bounds.min or 0):
                raise ValueError(f"{name}: the limit's max is below its min")
        return limits
